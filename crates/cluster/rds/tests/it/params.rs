//! Reading parameters.

use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use proptest::prelude::*;
use proptest::test_runner::{Config, RngSeed};
use rds::protocol::params::pairs;
use rds::protocol::xml::is_allowed;
use rds::{Params, Result};

fn parse(form: &str) -> Result<Params> {
    Params::new(pairs(form.as_bytes())?)
}

pub(crate) fn seeded() -> Config {
    Config { rng_seed: RngSeed::Fixed(6), failure_persistence: None, ..Config::default() }
}

#[test]
fn lists_are_in_the_order_of_their_numbers_whatever_their_items_are_called() {
    let params = parse("A.member.10=c&A.member.2=b+%2B&A.Value.1=a&Empty=").expect("valid");
    assert_eq!(params.texts("A"), Ok(vec!["a", "b +", "c"]));
    assert_eq!((params.texts("Empty"), params.texts("Absent")), (Ok(vec![]), Ok(vec![])));
    for form in ["A=x", "A.member=x", "A.member.x=1", "A.a.1=x&A.b.1=y", "A.member.1.Key=x"] {
        let error = parse(form).expect(form).texts("A").expect_err(form);
        assert!(error.message.starts_with("A must be a list"), "{form}: {error}");
    }
}

#[test]
fn bad_forms_are_refused_with_their_cause() {
    for (form, cause) in [
        ("A=1&A=2".to_owned(), "given twice"),
        ("A=%FF".to_owned(), "not UTF-8"),
        ("A=%00".to_owned(), "control character"),
        (format!("A={}", "x".repeat(5000)), "longer than"),
        (format!("{}=1", "a.".repeat(100_000)), "nested too deeply"),
        ("a&".repeat(1001), "at most 1000"),
    ] {
        let error = parse(&form).expect_err(cause);
        assert!(error.message.contains(cause) && error.message.len() < 300, "{error}");
    }
    let params = parse("N=16&B=yes&T=2026-03-01&F=NaN").expect("valid");
    assert!(params.number("N", 0..=15).is_err() && params.number("F", 0.0..=1.0).is_err());
    assert!(params.flag("B").is_err() && params.time("T").is_err());
}

proptest! {
    #![proptest_config(seeded())]

    #[test]
    fn any_text_that_xml_can_carry_arrives_unchanged(text in any::<String>()) {
        let form = format!("A={}", utf8_percent_encode(&text, NON_ALPHANUMERIC));
        match parse(&form) {
            Ok(params) => prop_assert_eq!(params.text("A").unwrap_or_default(), text),
            Err(_) => prop_assert!(!text.chars().all(is_allowed)),
        }
    }

    #[test]
    fn no_form_panics(form in "[Aa1.&=%+é]{0,40}") {
        if let Ok(params) = parse(&form) {
            drop((params.texts("A"), params.list("a"), params.time("A")));
        }
    }
}
