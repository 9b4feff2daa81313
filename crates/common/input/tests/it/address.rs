//! Examples of addresses.

use input::address::{join, parse, parse_servers, split};

#[test]
fn addresses_are_brought_into_one_spelling() {
    for (text, address) in [
        ("10.0.0.1:7300", "10.0.0.1:7300"),
        (" db1:7300 ", "db1:7300"),
        ("HTTP://db1:7300/", "db1:7300"),
        ("http://[::1]:7300", "[::1]:7300"),
        ("::1:7300", "[::1]:7300"),
        ("[::]:0", "[::]:0"),
        (":5432", "0.0.0.0:5432"),
        ("*:5432", "0.0.0.0:5432"),
    ] {
        assert_eq!(parse(text).as_deref(), Ok(address), "{text}");
    }
    for text in ["", "db1", "db1:99999", "::1", "[::1]", "tcp://db1:1", "a:1,b:2", "a b:1"] {
        assert!(parse(text).is_err_and(|why| why.contains("[::1]:7300")), "{text}");
    }
}

#[test]
fn servers_may_be_urls() {
    let servers = parse_servers("http://db1:7300/, [::1]:7300,db2,");
    assert_eq!(servers.as_deref(), Ok("db1:7300,[::1]:7300,db2:80"));
    assert!(parse_servers("https://db1:7300").is_err_and(|why| why.contains("TLS")));
    assert!(parse_servers(" , ").is_err() && parse_servers("db1:7300/status").is_err());
}

#[test]
fn an_ipv6_host_has_brackets_only_beside_a_port() {
    assert_eq!(join("::1", 5432), "[::1]:5432");
    assert_eq!(join("[::1]", 5432), "[::1]:5432");
    assert_eq!(split("[::1]:5432"), Some(("::1", 5432)));
    assert_eq!(split("db1:5432"), Some(("db1", 5432)));
}
