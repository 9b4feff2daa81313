//! The lexer and the classifier, on examples and on generated text.

use forward::sql::{Effect, Kind, Lexer, Target, classify};
use proptest::prelude::*;
use proptest::test_runner::{Config, RngSeed};

#[test]
fn statements_get_the_least_server_that_can_run_them() {
    let cases: &[(Target, &[&str])] = &[
        (
            Target::Anywhere,
            &["", " ; -- insert", "show all", "COMMIT", "set sixfold.route to auto"],
        ),
        (
            Target::Read,
            &["((select 1))", "table t", "select 'insert', \"update\", $a$ $$ delete $a$"],
        ),
        (
            Target::Read,
            &["select E'\\' delete' /* /* */ delete */", "begin read only", "set x = 1"],
        ),
        (
            Target::Read,
            &["copy (select 1) to stdout", "explain select a$b$ from t", "select $1, $2"],
        ),
        (Target::Begin, &["begin", "start transaction isolation level repeatable read; select 1"]),
        (
            Target::Writer,
            &["select 1; delete from t", "with d as (delete from t) select 1", "nonsense"],
        ),
        (
            Target::Writer,
            &["select * from t for key share", "select 1 into t", "select pg_catalog.NEXTVAL('s')"],
        ),
        (Target::Writer, &["begin read only, isolation level serializable", "commit prepared 'x'"]),
        (Target::Writer, &["copy t from stdin", "copy t to '/file'", "select '\\'; delete from t"]),
    ];
    for &(target, texts) in cases {
        for text in texts {
            let class = classify(text.as_bytes(), true);
            assert_eq!((class.target, class.pins), (target, false), "{text}");
        }
    }
    assert_eq!(classify(b"select '\\'; delete from t'", false).target, Target::Read);
}

#[test]
fn state_that_cannot_be_copied_pins_and_look_alikes_do_not() {
    let pins = |text: &&str| classify(text.as_bytes(), true).pins;
    let pinning = ["listen x", "select 1 into temp t", "create table pg_temp.t ()", "set seed = 0"];
    assert_eq!(pinning.into_iter().find(|text| !pins(text)), None);
    let harmless = [
        "select temp from readings",
        "insert into temp values (1)",
        "select set_config($1, f(1, 2), true)",
        "set search_path = a, pg_temp",
        "do $$ begin update t set n = 1; set local x = 1; end $$",
        "select pg_advisory_xact_lock(1)",
    ];
    assert_eq!(harmless.into_iter().find(pins), None);
}

#[test]
fn effects_come_in_the_order_of_their_command_tags() {
    let text = "set local a = 1; set constraints all deferred; SET SESSION \"My\".Value TO 2; reset all; \
                set session authorization x; deallocate prepare \"A\"\"b\"";
    let set = |names: &[&str]| Effect::Set(names.iter().map(ToString::to_string).collect());
    let wanted = [
        Effect::Transient,
        set(&["my.value"]),
        set(&[]),
        set(&["session_authorization"]),
        Effect::Deallocate(b"A\"b".to_vec()),
    ];
    assert_eq!(classify(text.as_bytes(), true).effects, wanted);
}

fn fragments() -> impl Strategy<Value = String> {
    const PARTS: &[&str] = &[
        "'",
        "\"",
        "$",
        "$a$",
        "\\",
        "e'",
        "/*",
        "*/",
        "--",
        "\n",
        ";",
        "(",
        ")",
        ",",
        ".",
        " ",
        "=",
        "é",
        "set ",
        "do ",
        "delete ",
        "set_config(",
        "true",
        "sixfold.route ",
        "local ",
        "deallocate ",
    ];
    prop::collection::vec(prop::sample::select(PARTS), 0..24).prop_map(|parts| parts.concat())
}

#[test]
fn a_prefix_decides_the_escapes_of_a_string_and_of_its_continuation() {
    let last = |text: &'static str, standard| {
        Lexer::new(text.as_bytes(), standard).last().map(|token| token.text)
    };
    assert_eq!(last("E'a' -- b\n 'c\\' d'", true), Some(&b"c\\' d"[..]));
    for text in ["E'a' 'c\\' d", "E'a' /**/\n'c\\' d"] {
        assert_eq!(last(text, true), Some(&b"d"[..]), "{text}");
    }
    for text in ["x'\\' d", "U&'a'\n'\\' d"] {
        assert_eq!(last(text, false), Some(&b"d"[..]), "{text}");
    }
}

proptest! {
    #![proptest_config(Config { cases: 2000, rng_seed: RngSeed::Fixed(26), failure_persistence: None, ..Config::default() })]

    #[test]
    fn tokens_are_in_order_and_any_text_has_a_class(text in fragments(), standard: bool) {
        let mut end = 0;
        for token in Lexer::new(text.as_bytes(), standard) {
            prop_assert!(end <= token.span.start && token.span.start < token.span.end);
            end = token.span.end;
        }
        prop_assert!(end <= text.len());
        let class = classify(text.as_bytes(), standard);
        prop_assert!(class.invalid.is_none_or(|(span, _)| text.get(span).is_some()));
    }

    #[test]
    fn quoted_text_is_one_token_and_never_changes_the_class(text in fragments()) {
        let doubled = text.replace('\'', "''");
        for (quoted, kind) in [
            (format!("'{doubled}'"), Kind::String),
            (format!("E'{}'", doubled.replace('\\', "\\\\")), Kind::String),
            (format!("$tag${text} $tag$"), Kind::String),
            (format!("\"x{}\"", text.replace('"', "\"\"")), Kind::Quoted),
        ] {
            let tokens: Vec<_> = Lexer::new(quoted.as_bytes(), true).map(|it| (it.kind, it.span)).collect();
            prop_assert_eq!(tokens, [(kind, 0..quoted.len())]);
            let class = classify(format!("select {quoted}, 1").as_bytes(), true);
            prop_assert_eq!(class, classify(b"select 1", true));
        }
    }
}
