//! `--groups`: which of a volume's protection groups a command lists.

use std::ops::RangeInclusive;

use clap::Args;

/// The copies of more groups than this are summed up by node, unless they are asked for.
pub(crate) const LISTED_MAX: usize = 10;

/// See the module's description.
#[derive(Debug, Default, Args)]
pub(crate) struct GroupPage {
    /// List only these protection groups: a number, FIRST-LAST or `all` [default: a summary if there are more than 10; all
    /// in JSON].
    #[arg(long, value_name = "RANGE", value_parser = parse)]
    groups: Option<RangeInclusive<u32>>,
}

impl GroupPage {
    /// Keeps the groups that were asked for.
    pub(crate) fn select<T>(&self, all: &mut Vec<T>, id: impl Fn(&T) -> u32) -> anyhow::Result<()> {
        let Some((range, last)) = self.groups.as_ref().zip(all.last().map(&id)) else {
            return Ok(());
        };
        let first = *range.start();
        anyhow::ensure!(first <= last, "there is no group {first}; the volume has groups 0-{last}");
        all.retain(|group| range.contains(&id(group)));
        Ok(())
    }

    pub(crate) fn is_given(&self) -> bool {
        self.groups.is_some()
    }

    /// Whether so many groups are listed one by one.
    pub(crate) fn lists(&self, groups: usize) -> bool {
        self.is_given() || groups <= LISTED_MAX
    }
}

fn parse(text: &str) -> Result<RangeInclusive<u32>, String> {
    if text.trim().eq_ignore_ascii_case("all") {
        return Ok(0..=u32::MAX);
    }
    let (first, last) = text.split_once('-').unwrap_or((text, text));
    match [first, last].map(|number| number.trim().parse::<u32>()) {
        [Ok(first), Ok(last)] if first <= last => Ok(first..=last),
        _ => Err("expected a group's number, a range such as 200-219, or `all`".to_owned()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_range_selects_the_groups_that_exist_in_it() {
        let selected = |text: &str| {
            let (page, mut all) = (GroupPage { groups: Some(parse(text)?) }, Vec::from_iter(0..5));
            page.select(&mut all, |id| *id).map(|()| all).map_err(|error| error.to_string())
        };
        assert_eq!(selected("3"), Ok(vec![3]));
        assert_eq!(selected("3 - 900"), Ok(vec![3, 4]));
        assert_eq!(selected("ALL"), Ok(vec![0, 1, 2, 3, 4]));
        assert_eq!(selected("5"), Err("there is no group 5; the volume has groups 0-4".to_owned()));
        for wrong in ["", "-", "2-1", "-1", "1-", "1-2-3", "x", "4294967296"] {
            assert!(parse(wrong).is_err(), "{wrong}");
        }
    }
}
