//! Examples of sizes.

use input::size::{format, parse};

#[test]
fn sizes_are_shown_in_a_unit_that_fits() {
    let shown = [0, 1023, 1024, 1536 << 10, 70 << 20, 10 << 30, 128 << 40].map(format);
    assert_eq!(shown, ["0B", "1023B", "1.0kB", "1.5MB", "70MB", "10GB", "128TB"]);
}

#[test]
fn ordinary_spellings_are_powers_of_1024() {
    for (text, bytes) in [
        ("8388608", 8 << 20),
        ("8_388_608", 8 << 20),
        ("512 bytes", 512),
        ("32MB", 32 << 20),
        ("10GiB", 10 << 30),
        (" 1 k", 1024),
        ("1.5GB", 3 << 29),
        (".5 gb", 1 << 29),
        ("8Gi", 8 << 30),
        ("2T", 2 << 40),
        ("18446744073709551615", u64::MAX),
    ] {
        assert_eq!(parse(text), Ok(bytes), "{text}");
    }
}

#[test]
fn what_could_be_misread_is_refused() {
    let bad = ["", "MB", "-1", "1.5", "1,5GB", "1 5GB", "1.2.3GB", "1XB", "1i", "1e3", "50%"];
    for text in bad {
        assert!(parse(text).is_err_and(|why| why.contains("1.5GB")), "{text}");
    }
    assert!(parse("184467440737095516155").is_err_and(|why| why.contains("too many digits")));
    assert!(parse("99999999999TB").is_err_and(|why| why.contains("too large")));
}
