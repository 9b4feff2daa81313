//! `postmaster.opts`: what a server was started with is read back, and other text does no harm.

use migrate::conf::{format_line, parse_line};
use migrate::postmaster_opts::CommandLine;
use proptest::collection::{btree_map, vec};
use proptest::prelude::*;
use proptest::test_runner::RngSeed;

fn recorded<T: AsRef<str>>(arguments: &[T]) -> String {
    let quoted = arguments.iter().map(|argument| format!(" \"{}\"", argument.as_ref()));
    format!("/opt/my programs/postgres{}\n", String::from_iter(quoted))
}

fn settings(arguments: &[&str]) -> Option<Vec<String>> {
    let parsed = CommandLine::parse(&recorded(arguments))?;
    Some(parsed.settings.iter().map(|(name, value)| format!("{name}={value}")).collect())
}

#[test]
fn every_form_of_option_gives_its_settings() {
    let cases: &[(&[&str], &[&str])] = &[
        (&[], &[]),
        (&["--"], &[]),
        (&["-c", "TimeZone=Asia/Tokyo", "--"], &["timezone=Asia/Tokyo"]),
        (&["-cwork_mem=8MB", "--lock-timeout=1s"], &["work_mem=8MB", "lock_timeout=1s"]),
        (&["-c", "app.my-key=a-b=c", "-c", "a.b="], &["app.my_key=a-b=c", "a.b="]),
        (&["-B", "64", "-N50", "-p", "1"], &["shared_buffers=64", "max_connections=50", "port=1"]),
        (
            &["-eFS", "100", "-i"],
            &["datestyle=euro", "fsync=off", "work_mem=100", "listen_addresses=*"],
        ),
        (&["-h", "", "-k", "-e"], &["listen_addresses=", "unix_socket_directories=-e"]),
        (&["-S", "1", "--sort-mem=2"], &["work_mem=2"]),
        (&["-fs", "-t", "planner"], &["enable_seqscan=off", "log_planner_stats=on"]),
        (&["-d0", "-r", "log", "-j"], &["log_min_messages=notice"]),
        (
            &["-d", "2"],
            &[
                "log_min_messages=debug2",
                "log_connections=on",
                "log_disconnections=on",
                "log_statement=all",
            ],
        ),
        (
            &["-c", r#"search_path="$user", "a b""#, "-l"],
            &[r#"search_path="$user", "a b""#, "ssl=on"],
        ),
        (
            &["-c", r#"archive_command=rsync "%p" "--archive" "-z" "/wal/%f""#, "-p1"],
            &[r#"archive_command=rsync "%p" "--archive" "-z" "/wal/%f""#, "port=1"],
        ),
        (&["--log-line-prefix=\"%u\" ", "-p1"], &["log_line_prefix=\"%u\" ", "port=1"]),
        (&["-c", "a.b=two\nlines\n"], &["a.b=two\nlines\n"]),
    ];
    for (arguments, expected) in cases {
        assert_eq!(settings(arguments).as_deref().expect("valid"), *expected, "{arguments:?}");
    }
}

#[test]
fn the_directory_and_a_start_by_pg_upgrade_are_noticed() {
    let parsed = CommandLine::parse(&recorded(&["-D/old", "-D", "/my data", "-b"])).expect("valid");
    assert_eq!(parsed.directory.as_deref(), Some("/my data"));
    assert!(parsed.is_binary_upgrade && parsed.settings.is_empty());
}

#[test]
fn what_no_server_writes_is_refused() {
    let wrong: [&[&str]; 8] = [
        &["data"],
        &["-"],
        &["-z"],
        &["-p"],
        &["-c", "work_mem"],
        &["-c", "include=/etc/passwd"],
        &["-c", "a b=1"],
        &["-e", "data"],
    ];
    for arguments in wrong {
        assert_eq!(settings(arguments), None, "{arguments:?}");
    }
    for cut in ["", "postgres \"-e\"", "postgres \"-e\n", "postgres \"\n"] {
        assert_eq!(CommandLine::parse(cut), None, "{cut:?}");
    }
}

proptest! {
    #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(31), failure_persistence: None, ..ProptestConfig::with_cases(1024) })]

    /// A value with a separator and then a hyphen can be ambiguous.
    #[test]
    fn settings_come_back_in_any_form(
        given in btree_map("[a-z]{1,4}\\.[a-z_]{1,4}", ("[\" \" =a'\\\\\né-]{0,12}", 0..3u8), 0..6)
    ) {
        prop_assume!(given.values().all(|(value, _)| !value.contains(" \"-")));
        let arguments = given.iter().flat_map(|(name, (value, form))| match form {
            0 => vec!["-c".to_owned(), format!("{name}={value}")],
            1 => vec![format!("-jc{}={value}", name.to_uppercase())],
            _ => vec![format!("--{}={value}", name.replace('_', "-"))],
        });
        let parsed = CommandLine::parse(&recorded(&Vec::from_iter(arguments)));
        let expected = given.into_iter().map(|(name, (value, _))| (name, value)).collect();
        prop_assert_eq!(parsed.map(|parsed| parsed.settings), Some(expected));
    }

    #[test]
    fn any_text_gives_only_settings_that_a_file_can_hold(arguments in vec("-{0,2}[cdeftDp]{0,2}[\"a-c.$=é \n1]{0,6}", 0..5)) {
        let parsed = CommandLine::parse(&recorded(&arguments)).unwrap_or_default();
        for (name, value) in parsed.settings {
            prop_assert_eq!(parse_line(&format_line(&name, &value)), Some((name, value)));
        }
    }
}
