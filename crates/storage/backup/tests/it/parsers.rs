//! Times and locations as users write them.

use backup::{Location, Time};
use proptest::prelude::*;

#[test]
fn ordinary_spellings_name_the_same_moment() {
    for text in [
        "2026-03-01T14:02:00Z",
        "2026-03-01t14:02:00.000z",
        "2026-03-01 14:02:00+00",
        "2026-03-01 15:02:00+01",
        "2026-03-01 19:32:00+05:30",
        "2026-03-01 06:02:00 -0800",
        "2026-03-01 14:02:00.000 UTC",
        " 2026-03-01 14:02Z ",
    ] {
        assert_eq!(text.parse(), Ok(Time(1_772_373_720_000_000)), "{text}");
    }
}

#[test]
fn a_time_without_a_zone_is_refused_with_the_reason() {
    for text in ["2026-03-01 14:02:00", "2026-03-01T14:02", "2026-03-01"] {
        assert!(text.parse::<Time>().expect_err(text).contains("has no time zone"), "{text}");
    }
    for text in ["", "14:03", "2026-03-01 14:02:00 CET", "2026-02-30 14:02:00Z"] {
        assert!(text.parse::<Time>().expect_err(text).contains("is not a time"), "{text}");
    }
}

proptest! {
    #![proptest_config(crate::seeded())]

    #[test]
    fn a_printed_time_parses_back(micros in 0..1i64 << 55, noise in "[0-9TZ:+. é-]{0,32}") {
        prop_assert_eq!(Time(micros).to_string().parse(), Ok(Time(micros)));
        noise.parse::<Time>().ok();
    }
}

#[test]
fn ordinary_spellings_are_accepted_and_others_explained() {
    for (given, shown) in [
        ("s3://bucket", "s3://bucket"),
        ("S3://bucket/a/b c/", "s3://bucket/a/b c"),
        ("file:///var/my backups/", "file:///var/my backups"),
        ("file://localhost/var/b", "file:///var/b"),
        ("/var/b", "file:///var/b"),
    ] {
        assert_eq!(given.parse::<Location>().map(|at| at.to_string()).as_deref(), Ok(shown));
    }
    for given in ["", "s3://", "s3://key:secret@host/x", "s3://b/a/../c", "gs://b", "file://"] {
        assert!(given.parse::<Location>().expect_err(given).contains("use s3://"), "{given}");
    }
}

proptest! {
    #![proptest_config(crate::seeded())]

    #[test]
    fn a_printed_location_parses_back(text in "(s3://|file://)?[a-c/.% é:]{0,12}") {
        if let Ok(location) = text.parse::<Location>() {
            prop_assert_eq!(location.to_string().parse(), Ok(location));
        }
    }
}
