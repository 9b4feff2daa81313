//! Reads a service's configuration file: TOML whose keys are the names of its options.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::Read as _;
use std::path::Path;

use input::abbreviate;
use toml::Value;

/// Largest configuration file.
const FILE_BYTES_MAX: u64 = 1 << 20;
/// Longest error message about one; it may quote the file.
pub const MESSAGE_BYTES_MAX: usize = 1000;

/// Reads a configuration file. Its keys are spelled as options are: `lag_limit` becomes `lag-limit`.
pub fn read(file: &Path) -> Result<BTreeMap<String, Value>, String> {
    let name = file.display();
    let table: toml::Table = read_text(file)?.parse().map_err(|why: toml::de::Error| {
        let why = why.to_string();
        let why = abbreviate(why.trim_end(), MESSAGE_BYTES_MAX);
        format!("{name} is not TOML; write `key = \"value\"`, with quotes around sizes and durations too: {why}")
    })?;
    let mut keys = BTreeMap::new();
    for (key, value) in table {
        let key = key.trim_start_matches('-').to_ascii_lowercase().replace('_', "-");
        if keys.insert(key.clone(), value).is_some() {
            return Err(format!("{name}: `{}` is set twice; remove one", abbreviate(&key, 80)));
        }
    }
    Ok(keys)
}

pub(crate) fn read_text(file: &Path) -> Result<String, String> {
    let (name, mut bytes) = (file.display(), Vec::new());
    File::open(file)
        .and_then(|file| file.take(FILE_BYTES_MAX + 1).read_to_end(&mut bytes))
        .map_err(|why| format!("cannot read {name}: {why}"))?;
    if bytes.len() as u64 > FILE_BYTES_MAX {
        return Err(format!("{name} is over 1MB, too large for a configuration file"));
    }
    input::file::decode(&bytes).map_err(|why| format!("{name}: {why}"))
}

/// A value as it is written on a command line; a list has commas there.
pub fn plain(value: &Value) -> Option<String> {
    match value {
        Value::String(text) => Some(text.clone()),
        Value::Integer(number) => Some(number.to_string()),
        Value::Float(number) => Some(number.to_string()),
        Value::Boolean(yes) => Some(yes.to_string()),
        Value::Array(list) => Some(list.iter().map(plain).collect::<Option<Vec<_>>>()?.join(",")),
        Value::Table(_) | Value::Datetime(_) => None,
    }
}
