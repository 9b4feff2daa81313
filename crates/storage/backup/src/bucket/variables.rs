//! AWS's variables in a file that a person wrote.

use std::collections::BTreeMap;

/// Trimmed lines, without the byte order mark that some editors write.
fn lines(text: &str) -> impl Iterator<Item = &str> {
    text.trim_start_matches('\u{feff}').lines().map(str::trim)
}

/// A value without its quotes or a comment after it.
fn unquote(value: &str) -> Option<&str> {
    let Some(quote) = value.chars().next().filter(|first| ['"', '\''].contains(first)) else {
        return value.split(" #").next().map(str::trim_end);
    };
    let (inside, rest) = value[1..].split_once(quote)?;
    (rest.is_empty() || rest.trim_start().starts_with('#')).then_some(inside)
}

/// The values by name, in capitals and starting with `AWS_`. An error names the line, never its content.
pub(crate) fn parse(
    text: &str,
    is_known: fn(&str) -> bool,
) -> Result<BTreeMap<String, String>, String> {
    let (mut variables, mut has_profile) = (BTreeMap::new(), false);
    for (number, line) in (1..).zip(lines(text)) {
        if line.is_empty() || line.starts_with(['#', ';']) {
            continue;
        }
        if line.starts_with('[') && line.ends_with(']') {
            if std::mem::replace(&mut has_profile, true) {
                return Err(format!("line {number} begins a second profile; keep only one"));
            }
            continue;
        }
        let pair = line.strip_prefix("export ").unwrap_or(line).split_once('=');
        let pair = pair.and_then(|(name, value)| Some((name.trim(), unquote(value.trim())?)));
        let (name, value) = pair.ok_or_else(|| format!("line {number} is not NAME=VALUE"))?;
        let name = name.to_ascii_uppercase();
        let name = format!("AWS_{}", name.strip_prefix("AWS_").unwrap_or(&name));
        if !is_known(&name) {
            return Err(format!(
                "line {number} is not a setting of S3, such as AWS_ACCESS_KEY_ID, AWS_SECRET_ACCESS_KEY, AWS_REGION or AWS_ENDPOINT_URL"
            ));
        }
        if variables.insert(name, value.to_owned()).is_some() {
            return Err(format!("line {number} repeats a setting"));
        }
    }
    Ok(variables)
}

/// The values of one profile in a file like `~/.aws/credentials`, by name in lower case.
pub(crate) fn profile<'a>(text: &'a str, profile: &str) -> BTreeMap<String, &'a str> {
    let (mut values, mut is_inside) = (BTreeMap::new(), false);
    for line in lines(text) {
        if let Some((name, _)) = line.strip_prefix('[').and_then(|rest| rest.split_once(']')) {
            is_inside = name.trim() == profile;
        } else if let Some((name, value)) = line.split_once('=').filter(|_| is_inside) {
            values.insert(name.trim().to_ascii_lowercase(), value.trim());
        }
    }
    values.retain(|_, value| !value.is_empty());
    values
}
