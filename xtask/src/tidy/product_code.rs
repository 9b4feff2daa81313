//! The lines of a source file that are compiled into the product: neither comments nor items marked `#[cfg(test)]`.
//!
//! The text is assumed to be formatted by rustfmt: the attribute has a line of its own, and an item ends its line.

/// These lines, each with its number in the file.
pub(super) fn lines(text: &str) -> Vec<(usize, &str)> {
    let is_code = |line: &str| !line.is_empty() && !line.trim_start().starts_with("//");
    (1..).zip(without_tests(text)).filter(|(_, line)| is_code(line)).collect()
}

/// All lines, comments too, with those of `#[cfg(test)]` items left empty.
pub(super) fn without_tests(text: &str) -> Vec<&str> {
    let mut found = Vec::new();
    let (mut offset, mut skipped_until) = (0, 0);
    for line in text.split_inclusive('\n') {
        if offset >= skipped_until && line.trim_start().starts_with("#[cfg(test)]") {
            skipped_until = offset + item_length(&text[offset..]);
        }
        found.push(if offset < skipped_until { "" } else { line.trim_end() });
        offset += line.len();
    }
    found
}

/// The product's files among these names and texts, except those whose names begin as one of `exempt`.
pub(super) fn files<'a>(all: &'a [(String, String)], exempt: &[&str]) -> Vec<&'a (String, String)> {
    let tests: Vec<String> = all.iter().flat_map(|(name, text)| test_modules(name, text)).collect();
    let is_product = |name: &str| {
        name.starts_with("crates/")
            && name.contains("/src/")
            && !exempt.iter().any(|prefix| name.starts_with(prefix))
            && !tests.iter().any(|prefix| name.starts_with(prefix))
    };
    all.iter().filter(|(name, _)| is_product(name)).collect()
}

/// How the paths begin of the modules that this file declares for tests only.
pub(super) fn test_modules(name: &str, text: &str) -> Vec<String> {
    let roots = ["/lib.rs", "/main.rs", "/mod.rs", ".rs"];
    let folder = roots.iter().find_map(|root| name.strip_suffix(root)).unwrap_or(name);
    let declarations = text.lines().zip(text.lines().skip(1));
    declarations
        .filter(|(attribute, _)| *attribute == "#[cfg(test)]")
        .filter_map(|(_, item)| item.strip_suffix(';')?.split_once("mod "))
        .flat_map(|(_, module)| [format!("{folder}/{module}.rs"), format!("{folder}/{module}/")])
        .collect()
}

/// The length of the item, field or statement at the front of `text`, with its attributes.
fn item_length(text: &str) -> usize {
    let (mut at, mut depth) = (0, 0);
    let (mut may_end, mut has_where_clause) = (false, false);
    while at < text.len() {
        let token = token(&text[at..]);
        match token {
            "\n" if depth == 0 && may_end => break,
            "(" | "[" | "{" => depth += 1,
            ")" | "]" | "}" if depth == 0 => break,
            ")" | "]" | "}" => depth -= 1,
            "where" => has_where_clause = true,
            _ => {}
        }
        if !token.trim().is_empty() && !token.starts_with("//") {
            may_end = matches!(token, ";" | "}") || (token == "," && !has_where_clause);
        }
        at += token.len();
    }
    at
}

/// The comment, literal, word or single character at the front of `text`.
fn token(text: &str) -> &str {
    let through = |from: usize, end: &str| {
        let length = text.get(from..).and_then(|rest| rest.find(end));
        length.map_or(text, |length| &text[..from + length + end.len()])
    };
    let after_word = text.trim_start_matches(|c: char| c.is_alphanumeric() || c == '_');
    let word = &text[..text.len() - after_word.len()];
    let hashes = &after_word[..after_word.len() - after_word.trim_start_matches('#').len()];
    if matches!(word, "r" | "br" | "cr") && after_word[hashes.len()..].starts_with('"') {
        return through(word.len() + hashes.len() + 1, &format!("\"{hashes}"));
    }
    if !word.is_empty() {
        return word;
    }
    let mut chars = text.chars();
    match (chars.next(), chars.next(), chars.next()) {
        (Some('/'), Some('/'), _) => text.lines().next().unwrap_or(text),
        (Some('/'), Some('*'), _) => through(2, "*/"),
        (Some('"'), ..) => string(text),
        (Some('\''), Some('\\'), _) => through(3, "'"),
        (Some('\''), Some(_), Some('\'')) => through(1, "'"),
        (first, ..) => &text[..first.map_or(0, char::len_utf8)],
    }
}

/// The string literal at the front of `text`.
fn string(text: &str) -> &str {
    let mut is_escaped = false;
    for (at, byte) in text.bytes().enumerate().skip(1) {
        if byte == b'"' && !is_escaped {
            return &text[..=at];
        }
        is_escaped = byte == b'\\' && !is_escaped;
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_marked_item_is_skipped() {
        for item in [
            "mod x;",
            "pub(crate) mod x; // why",
            "mod tests {}",
            "use a::{\n    b,\n    c,\n};",
            "/// Text;\n#[derive(Debug)]\nstruct S {\n    a: u8,\n}",
            "const A: [u8; 1] =\n    [1];",
            "fn f<'a, T>(a: &'a T)\nwhere\n    T: Copy,\n{\n    g();\n}",
            "field: Map<u8, u8>,",
        ] {
            let text = format!("before\n    #[cfg(test)]\n{item}\nafter\n");
            assert_eq!(
                lines(&text),
                [(1, "before"), (item.lines().count() + 3, "after")],
                "{item}"
            );
        }
    }

    #[test]
    fn brackets_in_literals_and_comments_do_not_count() {
        for inner in [
            "\"\n}\n\"",
            r#""\"{""#,
            r#""{\\""#,
            r##"br#"" {"#"##,
            r#"r"{\""#,
            r#"['{', '"', '\'', '\\', 'é', '\u{7b}']"#,
            "// {",
            "/* } */",
        ] {
            let text = format!("#[cfg(test)]\nmod tests {{\n{inner}\nhidden;\n}}\nafter");
            assert_eq!(lines(&text), [(text.lines().count(), "after")], "{inner}");
        }
    }

    #[test]
    fn comments_are_skipped_and_an_unfinished_item_ends_with_the_file() {
        for end in ["", "mod x {", "\"a", "r#\"", "'\\", "'\\é", "/*"] {
            assert_eq!(lines(&format!("  // a\nb\n#[cfg(test)]\n{end}")), [(2, "b")], "{end}");
        }
    }
}
