//! The text of a configuration file, however an editor has saved it.

/// Decodes UTF-8, with or without a byte order mark, or UTF-16 with one. A comment line (`# ...`) in another
/// encoding becomes empty; anywhere else, guessing the encoding could change a name or a path.
///
/// # Errors
/// When the encoding is none of these.
pub fn decode(bytes: &[u8]) -> Result<String, String> {
    let text = match bytes {
        [0xff, 0xfe, rest @ ..] => utf16(rest, u16::from_le_bytes),
        [0xfe, 0xff, rest @ ..] => utf16(rest, u16::from_be_bytes),
        [0xef, 0xbb, 0xbf, rest @ ..] | rest => {
            rest.split_inclusive(|byte| *byte == b'\n').zip(1..).map(utf8_line).collect()
        }
    }?;
    // With carriage returns alone, a first comment would swallow the whole file.
    let text = if text.contains('\n') { text } else { text.replace('\r', "\n") };
    Ok(text.split_inclusive('\n').map(plain_spaces).collect())
}

/// Replaces the no-break spaces of text copied from a web page, up to the line's first quote.
fn plain_spaces(line: &str) -> String {
    let (unquoted, rest) = line.split_at(line.find(['"', '\'']).unwrap_or(line.len()));
    unquoted.replace('\u{a0}', " ") + rest
}

fn utf8_line((line, number): (&[u8], usize)) -> Result<&str, String> {
    match std::str::from_utf8(line) {
        Ok(text) => Ok(text),
        Err(_) if line.trim_ascii_start().starts_with(b"#") => Ok("\n"),
        Err(_) => Err(format!("line {number} is not UTF-8; save the file as UTF-8")),
    }
}

fn utf16(bytes: &[u8], unit: fn([u8; 2]) -> u16) -> Result<String, String> {
    let (pairs, odd_byte) = bytes.as_chunks();
    let text: Result<String, _> = char::decode_utf16(pairs.iter().copied().map(unit)).collect();
    let text = text.ok().filter(|_| odd_byte.is_empty());
    text.ok_or_else(|| "the text is not valid UTF-16; save the file as UTF-8".to_owned())
}
