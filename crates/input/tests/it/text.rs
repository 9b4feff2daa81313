//! Examples of abbreviated text.

use input::abbreviate;

#[test]
fn a_long_text_keeps_both_ends() {
    assert_eq!(abbreviate("short", 5), "short");
    assert_eq!(abbreviate("aéééééz", 4), "a[10 bytes omitted]z");
}
