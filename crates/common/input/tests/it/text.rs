//! Examples of abbreviated and decoded text.

use input::abbreviate;
use input::file::decode;

#[test]
fn a_long_text_keeps_both_ends() {
    assert_eq!(abbreviate("short", 5), "short");
    assert_eq!(abbreviate("aéééééz", 4), "a[10 bytes omitted]z");
}

#[test]
fn a_file_may_have_a_byte_order_mark_and_comments_in_any_encoding() {
    assert_eq!(decode(b"\xef\xbb\xbfa = 1\r\n").as_deref(), Ok("a = 1\r\n"));
    assert_eq!(decode(b"\xff\xfea\0\xe9\0").as_deref(), Ok("aé"));
    assert_eq!(decode(b" # caf\xe9\na = 1").as_deref(), Ok("\na = 1"));
    assert!(decode(b"\nhost all caf\xe9 all reject").is_err_and(|why| why.contains("line 2")));
    assert!(decode(b"\xff\xfea").is_err());
}

#[test]
fn carriage_returns_end_lines_and_no_break_spaces_matter_only_in_quotes() {
    assert_eq!(decode(b"# note\ra = 1\r").as_deref(), Ok("# note\na = 1\n"));
    assert_eq!(decode("a\u{a0}=\u{a0}'b\u{a0}c'".as_bytes()).as_deref(), Ok("a = 'b\u{a0}c'"));
}
