//! Sets keys in a service's configuration file, and leaves the operator's other lines as they are.

use std::collections::BTreeMap;

use anyhow::{Context as _, ensure};
use serde_json::json;

/// Keys with their new values; `None` removes one.
pub(crate) type Edits = Vec<(&'static str, Option<String>)>;

fn spelling(key: &str) -> String {
    key.trim()
        .trim_matches(['"', '\''])
        .trim_start_matches('-')
        .to_ascii_lowercase()
        .replace('_', "-")
}

fn parse(text: &str) -> anyhow::Result<BTreeMap<String, toml::Value>> {
    // Without the parser's message, which may quote a key command.
    let table: toml::Table = text.parse().ok().context("it is not TOML")?;
    Ok(table.into_iter().map(|(key, value)| (spelling(&key), value)).collect())
}

/// The new text; `None` if the file says this already.
pub(crate) fn edit(text: &str, edits: &Edits) -> anyhow::Result<Option<String>> {
    let before = parse(text)?;
    let (mut wanted, mut added) = (before.clone(), String::new());
    for (key, value) in edits {
        wanted.remove(*key);
        if let Some(value) = value {
            wanted.insert((*key).to_owned(), value.as_str().into());
            // JSON's strings are TOML's too.
            added += &format!("{key} = {}\n", json!(value));
        }
    }
    if wanted == before {
        return Ok(None);
    }
    let is_edited = |line: &str| {
        line.split_once('=')
            .is_some_and(|(key, _)| edits.iter().any(|edit| edit.0 == spelling(key)))
    };
    let kept = text.lines().filter(|line| !is_edited(line));
    let edited = kept.map(|line| format!("{line}\n")).collect::<String>() + &added;
    let keys: Vec<_> = edits.iter().map(|edit| edit.0).collect();
    ensure!(
        parse(&edited).is_ok_and(|after| after == wanted),
        "remove its tables, and any `{}` that takes several lines",
        keys.join("` or `")
    );
    Ok(Some(edited))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_named_keys_change_however_they_were_spelled() {
        let edits =
            vec![("master-key-file", Some("/a \"b\"".to_owned())), ("master-key-command", None)];
        let edited = edit("# ours\nMaster_Key_Command = 'x'\nname = 'a1' # first", &edits);
        let edited = edited.expect("plain").expect("changed");
        assert_eq!(edited, "# ours\nname = 'a1' # first\nmaster-key-file = \"/a \\\"b\\\"\"\n");
        assert_eq!(edit(&edited, &edits).expect("plain"), None);
        for text in ["master-key-command = '''\nx\n'''", "[table]\na = 1", "name ="] {
            edit(text, &edits).expect_err(text);
        }
    }
}
