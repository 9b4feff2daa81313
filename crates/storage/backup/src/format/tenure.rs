//! The history of names in the bucket: one empty object for the start of each tenure, and one for its end. The keys
//! say everything, so one listing reads it all, and no object ever changes.

use registry::Tenure;

/// The tenure's entry in the folder of names.
pub(crate) fn entry(tenure: &Tenure) -> String {
    let Tenure { name, from_us, volume, .. } = tenure;
    let how = match (tenure.ended_by_deletion, tenure.ended_by_failover) {
        (true, _) => "deleted",
        (_, true) => "superseded",
        _ => "moved",
    };
    let end = tenure.until_us.map(|until| format!(".{until}.{how}"));
    format!("{name}.{from_us}.{volume}{}", end.unwrap_or_default())
}

/// Reverses [`entry`]; `None` for anything else.
pub(crate) fn parse(text: &str) -> Option<Tenure> {
    let mut fields = text.split('.');
    let (name, from) = (fields.next()?.to_owned(), fields.next()?.parse().ok()?);
    let mut tenure = Tenure::new(name, fields.next()?.parse().ok()?, from);
    if let Some(until) = fields.next() {
        tenure.until_us = Some(until.parse().ok().filter(|until| *until >= from)?);
        let how = fields.next()?;
        (tenure.ended_by_deletion, tenure.ended_by_failover) =
            (how == "deleted", how == "superseded");
    }
    (entry(&tenure) == text).then_some(tenure)
}

#[cfg(test)]
mod tests {
    use types::VolumeId;

    use super::*;

    #[test]
    fn an_entry_parses_back_and_a_changed_one_never_means_the_same() {
        let mut tenure = Tenure::new("a-1".to_owned(), VolumeId(0xab), 17);
        for end in [
            (None, false, false),
            (Some(17), false, false),
            (Some(i64::MAX), true, false),
            (Some(18), false, true),
        ] {
            (tenure.until_us, tenure.ended_by_deletion, tenure.ended_by_failover) = end;
            let text = entry(&tenure);
            assert_eq!(parse(&text).as_ref(), Some(&tenure));
            for at in 0..text.len() {
                for inserted in ["", ".", "+", "-", "00", "é", "99999999999999999999"] {
                    let changed = format!("{}{inserted}{}", &text[..at], &text[at + 1..]);
                    assert!(changed == text || parse(&changed).as_ref() != Some(&tenure));
                }
            }
        }
    }
}
