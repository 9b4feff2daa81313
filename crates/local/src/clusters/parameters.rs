//! The `--set` options of `dev up` as a cluster's parameters.

use registry::Parameters;

use crate::directory::saved::Saved;

/// Whether a cluster can have this parameter. `--set` also takes others, which go to the daemons directly.
pub(crate) fn is_parameter(name: &str, value: &str) -> bool {
    let is_directive = name.to_ascii_lowercase().starts_with("include");
    name.starts_with(|c: char| c.is_ascii_alphabetic())
        && name.bytes().all(|c| c.is_ascii_alphanumeric() || b"_.".contains(&c))
        && !is_directive
        && name.len() <= 128
        && value.len() <= 4096
        && !value.contains(char::is_control)
}

/// All that were ever given.
pub(crate) fn all(saved: &Saved) -> Parameters {
    let mut all = saved.settings.clone();
    all.retain(|name, value| is_parameter(name, value));
    all
}
