//! Writes one of MySQL's JSON documents as an SQL expression that gives every value its own type. Pure.
//!
//! A document's text does not tell a `DECIMAL` from a `DOUBLE`, or a `DATETIME` and a `BLOB` from a string, and the
//! server's parser may round a `DOUBLE`. So the text is read together with [`mysql::compare::json_types`].

use std::fmt::Write as _;

use anyhow::{Context as _, Result, bail, ensure};
use mywire::quote;

/// The server allows 100 levels.
const DEPTH_MAX: usize = 128;

/// A value in a document.
struct Node<'a> {
    text: &'a str,
    /// As `JSON_TYPE` names it.
    kind: &'a str,
    /// Each with the text of its key, if it is a member of an object.
    children: Vec<(Option<&'a str>, Node<'a>)>,
}

/// Takes a string with its quotes, a number or a word.
fn take_scalar<'a>(rest: &mut &'a str) -> Option<&'a str> {
    let length = if rest.starts_with('"') {
        let mut is_escaped = true;
        let is_end = |byte: u8| {
            let was_escaped = is_escaped;
            is_escaped = byte == b'\\' && !was_escaped;
            byte == b'"' && !was_escaped
        };
        rest.bytes().position(is_end)? + 1
    } else {
        rest.find([',', ']', '}']).unwrap_or(rest.len())
    };
    let (scalar, after) = rest.split_at(length);
    *rest = after;
    Some(scalar).filter(|scalar| !scalar.is_empty())
}

/// Takes a value as the server prints it, with one space after each comma and colon.
fn take_node<'a>(rest: &mut &'a str, depth: usize) -> Option<Node<'a>> {
    let (whole, mut children) = (*rest, Vec::new());
    if let Some(inside) = rest.strip_prefix(['{', '[']).filter(|_| depth < DEPTH_MAX) {
        let (is_object, end) = if whole.starts_with('{') { (true, '}') } else { (false, ']') };
        *rest = inside;
        while !rest.starts_with(end) {
            if !children.is_empty() {
                *rest = rest.strip_prefix(", ")?;
            }
            let mut key = None;
            if is_object {
                key = Some(take_scalar(rest)?);
                *rest = rest.strip_prefix(": ")?;
            }
            children.push((key, take_node(rest, depth + 1)?));
        }
        *rest = &rest[1..];
    } else {
        take_scalar(rest)?;
    }
    Some(Node { text: &whole[..whole.len() - rest.len()], kind: "", children })
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().fold(String::new(), |mut digits, byte| {
        write!(digits, "{byte:02X}").expect("writing to a String does not fail");
        digits
    })
}

fn string(text: &str) -> String {
    format!("_utf8mb4 X'{}'", hex(text.as_bytes()))
}

/// A value that has passed through a column of this type, which no `CAST` names. `value` is an expression for that column.
fn through_column(text: &str, column_type: &str, value: &str) -> String {
    format!(
        "(SELECT CAST({value} AS JSON) FROM JSON_TABLE({}, '$[0]' COLUMNS (v {column_type} PATH '$' ERROR ON ERROR)) typed)",
        string(&format!("[{text}]"))
    )
}

/// The server prints such a value as `base64:type`, the number of its column's type, a colon and its bytes.
fn opaque(text: &str) -> Result<String> {
    use base64::Engine as _;
    let printed: String = serde_json::from_str(text)?;
    let parts = printed.strip_prefix("base64:type").and_then(|rest| rest.split_once(':'));
    let (number, encoded) = parts.context("a binary value has an unknown form")?;
    let bytes = base64::engine::general_purpose::STANDARD.decode(encoded.replace('\n', ""))?;
    let literal = format!("X'{}'", hex(&bytes));
    let column_type = match number {
        "15" => return Ok(literal),
        "16" if (1..=8).contains(&bytes.len()) => {
            let bits = bytes.iter().fold(0, |bits, byte| bits << 8 | u64::from(*byte));
            return Ok(through_column(
                &bits.to_string(),
                &format!("BIT({})", 8 * bytes.len()),
                "v",
            ));
        }
        "252" => return Ok(through_column("\"\"", "BLOB", &format!("IF(v = '', {literal}, v)"))),
        "249" => "TINYBLOB".to_owned(),
        "250" => "MEDIUMBLOB".to_owned(),
        "251" => "LONGBLOB".to_owned(),
        "254" => format!("BINARY({})", bytes.len()),
        _ => bail!("it has a binary value of the type number {number}"),
    };
    let content = String::from_utf8(bytes).ok();
    let content = content.with_context(|| format!("it has a {column_type} that is not UTF-8"))?;
    Ok(through_column(&serde_json::to_string(&content)?, &column_type, "v"))
}

impl<'a> Node<'a> {
    /// Takes the types of everything inside from the lists for members and for elements.
    fn assign(
        &mut self,
        members: &mut dyn Iterator<Item = &'a str>,
        elements: &mut dyn Iterator<Item = &'a str>,
    ) -> Option<()> {
        let is_fitting = self.text.starts_with('{') == (self.kind == "OBJECT")
            && self.text.starts_with('[') == (self.kind == "ARRAY");
        is_fitting.then_some(())?;
        for (key, child) in &mut self.children {
            child.kind = if key.is_some() { members.next() } else { elements.next() }?;
        }
        self.children.iter_mut().try_for_each(|(_, child)| child.assign(members, elements))
    }

    /// Whether parsing its text gives it again. The parser takes a number for unsigned if it needs more than 32 bits.
    fn is_plain(&self) -> bool {
        let is_large = || self.text.parse::<u64>().is_ok_and(|number| number > u32::MAX.into());
        match self.kind {
            "OBJECT" | "ARRAY" => self.children.iter().all(|(_, child)| child.is_plain()),
            "STRING" | "BOOLEAN" | "NULL" => true,
            "INTEGER" => !is_large(),
            "UNSIGNED INTEGER" => is_large(),
            _ => false,
        }
    }

    fn expression(&self) -> Result<String> {
        let text = self.text;
        if self.is_plain() {
            return Ok(format!("CAST({} AS JSON)", string(text)));
        }
        let cast = |kind: &str| format!("CAST({} AS {kind})", quote(text.trim_matches('"')));
        let is_number = text.bytes().all(|byte| byte.is_ascii_digit() || b"+-.e".contains(&byte));
        Ok(match self.kind {
            "OBJECT" | "ARRAY" => {
                let mut arguments = Vec::new();
                for (key, child) in &self.children {
                    let key = key.map(serde_json::from_str::<String>).transpose()?;
                    arguments.extend(key.as_deref().map(string));
                    arguments.push(child.expression()?);
                }
                format!("JSON_{}({})", self.kind, arguments.join(","))
            }
            "INTEGER" => cast("SIGNED"),
            "UNSIGNED INTEGER" => cast("UNSIGNED"),
            "DOUBLE" if is_number && text.contains('e') => text.to_owned(),
            "DOUBLE" if is_number => format!("{text}e0"),
            "DECIMAL" if is_number && text.contains('.') => text.to_owned(),
            "DECIMAL" => cast("DECIMAL(65)"),
            "DATE" => cast("DATE"),
            "TIME" | "DATETIME" => cast(&format!("{}(6)", self.kind)),
            "TIMESTAMP" => through_column(text, "TIMESTAMP(6)", "v"),
            "BLOB" | "BIT" => opaque(text)?,
            other => bail!("it has a value of the type {other}"),
        })
    }
}

/// Fails for a document with a value that no expression gives.
pub(super) fn expression(text: &str, types: &str) -> Result<String> {
    let mut rest = text;
    let document = take_node(&mut rest, 0).filter(|_| rest.is_empty());
    let mut document = document.context("its text has an unknown form")?;
    let lists: Vec<_> = types.split(';').collect();
    let [kind, members, elements] = lists[..] else { bail!("its types cannot be read") };
    let [mut members, mut elements] = [members, elements].map(|list| list.split_terminator(','));
    document.kind = kind;
    let is_assigned = document.assign(&mut members, &mut elements).is_some();
    ensure!(is_assigned && members.chain(elements).count() == 0, "its types do not fit its text");
    if document.is_plain() {
        return Ok(string(text));
    }
    Ok(format!("CAST({} AS JSON)", document.expression()?))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;

    use super::*;

    const TEXT: &str = r#"{"a": [1.50, {"\"": "2026-01-02"}], "b": [1.5, "]\\"]}"#;
    const TYPES: &str = "OBJECT;ARRAY,ARRAY,DATE;DECIMAL,OBJECT,DOUBLE,STRING";

    #[test]
    fn every_value_gets_its_type() -> Result<()> {
        assert_eq!(
            expression(TEXT, TYPES)?.replace("_utf8mb4 ", ""),
            "CAST(JSON_OBJECT(X'61',JSON_ARRAY(1.50,JSON_OBJECT(X'22',CAST('2026-01-02' AS DATE))),\
             X'62',JSON_ARRAY(1.5e0,CAST(X'225D5C5C22' AS JSON))) AS JSON)"
        );
        assert_eq!(expression("[1]", "ARRAY;;INTEGER")?, "_utf8mb4 X'5B315D'");
        expression(r#""base64:type251:/w==""#, "BLOB;;").expect_err("no expression gives it");
        Ok(())
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(88), ..ProptestConfig::default() })]

        #[test]
        fn any_strings_are_kept_as_they_are(key: String, element: String) {
            let [key, element] = [key, element].map(|text| serde_json::Value::from(text).to_string());
            let text = format!("{{{key}: [{element}, {key}]}}");
            prop_assert_eq!(expression(&text, "OBJECT;ARRAY;STRING,STRING").ok(), Some(string(&text)));
        }

        #[test]
        fn a_text_or_a_list_that_is_cut_short_is_refused(text in 0..TEXT.len(), types in 0..TYPES.len()) {
            prop_assert!(expression(&TEXT[..text], TYPES).is_err());
            prop_assert!(expression(TEXT, &TYPES[..types]).is_err());
        }

        #[test]
        fn no_text_causes_a_panic(text in r#"([\[\]{}"\\é1]|, |: ){0,12}"#) {
            expression(&text, TYPES).ok();
        }
    }
}
