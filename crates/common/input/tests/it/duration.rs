//! Examples of durations.

use std::time::Duration;

use input::duration::{LONGEST, in_days, milliseconds, seconds};

#[test]
fn a_bare_number_is_in_the_options_unit() {
    assert_eq!(seconds("300"), Ok(Duration::from_secs(300)));
    assert_eq!(milliseconds("300"), Ok(Duration::from_millis(300)));
    assert_eq!(seconds("1.5"), Ok(Duration::from_millis(1500)));
    assert_eq!(milliseconds("0.5"), Ok(Duration::from_micros(500)));
    assert_eq!(seconds("0"), Ok(Duration::ZERO));
    assert_eq!(seconds("18446744073709551615"), Ok(LONGEST));
}

#[test]
fn a_unit_means_the_same_in_every_option() {
    for (text, millis) in [
        ("500ms", 500),
        ("500 milliseconds", 500),
        ("30S", 30_000),
        (".5s", 500),
        ("5m", 300_000),
        (" 5 min ", 300_000),
        ("1.5h", 5_400_000),
        ("1h30m", 5_400_000),
        ("7 days", 604_800_000),
    ] {
        let expected = Ok(Duration::from_millis(millis));
        assert_eq!((seconds(text), milliseconds(text)), (expected.clone(), expected), "{text}");
    }
}

#[test]
fn what_could_be_misread_is_refused() {
    for text in ["", "s", "-1", "1 5s", "1,5s", "5m30", "1:30", "5MB", "soon"] {
        assert!(seconds(text).is_err_and(|why| why.contains("500ms")), "{text}");
    }
    assert!(seconds("5M").is_err_and(|why| why.contains("ambiguous")));
    assert!(seconds("18446744073709551615s 1000ms").is_err());
}

#[test]
fn a_retention_is_shown_as_it_is_typed() {
    for text in ["0s", "12h", "1d", "35d", "400d"] {
        assert_eq!(seconds(text).map(in_days).as_deref(), Ok(text));
    }
}
