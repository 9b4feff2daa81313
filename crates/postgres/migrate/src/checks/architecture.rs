//! A source of another processor architecture, whose trigram indexes would miss rows here (`compute` D410).

use pgwal::Version;

use super::facts::Facts;
use super::{Check, judge, warn};
use crate::programs::Programs;

pub(crate) fn check(facts: &Facts, programs: &Programs<'_>) -> anyhow::Result<()> {
    let (context, indexes) = (programs.context, &facts.trigram_indexes);
    match are_indexes_usable(facts, programs.version) {
        Some(true) => Ok(()),
        Some(false) => {
            let problem = format!(
                "the source has another processor architecture, so these indexes would give wrong results here: {}; \
                 import with --logical, or REINDEX them before any use",
                indexes.join(", ")
            );
            judge(context, &[(Check::Collations, problem)])
        }
        None => {
            let advice =
                "if the source ran on another processor architecture, REINDEX these before any use";
            warn(context, advice, indexes);
            Ok(())
        }
    }
}

/// `None` if that cannot be known.
fn are_indexes_usable(facts: &Facts, version: Version) -> Option<bool> {
    if version >= Version::V18 || facts.trigram_indexes.is_empty() {
        return Some(true);
    }
    Some(facts.is_char_signed? == (std::ffi::c_char::MIN != 0))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_trigram_indexes_before_18_depend_on_the_architecture() {
        let here = cfg!(target_arch = "x86_64");
        for (is_char_signed, indexes, version, expected) in [
            (Some(!here), 1, Version::V17, Some(false)),
            (Some(!here), 1, Version::V18, Some(true)),
            (Some(!here), 0, Version::V15, Some(true)),
            (Some(here), 1, Version::V15, Some(true)),
            (None, 1, Version::V15, None),
        ] {
            let trigram_indexes = vec!["shop.names".to_owned(); indexes];
            let facts = Facts { trigram_indexes, is_char_signed, ..Facts::default() };
            assert_eq!(are_indexes_usable(&facts, version), expected, "{version} {facts:?}");
        }
    }
}
