//! Where a server finds its agent's copies of files that only the group `ssl-cert` may read (`installation` V270).
//!
//! The agent names a copy in place of a parameter's value. What `ALTER SYSTEM` names is replaced here, on the command line.

use std::fs::OpenOptions;
use std::io::Read as _;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Component, Path, PathBuf};

use crate::server::conf::parse_line;

const SETTINGS: [&str; 5] =
    ["ssl_ca_file", "ssl_cert_file", "ssl_crl_file", "ssl_dh_params_file", "ssl_key_file"];
const SETTINGS_BYTES_MAX: u64 = 1 << 20;

/// The directory of an instance's copies. It is beside the instance's own, so that the server cannot change it.
#[must_use]
pub fn directory(instance: &Path) -> PathBuf {
    instance.with_added_extension("keys")
}

/// Where a copy of this file belongs: at its whole path, below that directory. `None` unless the path is absolute and has no `..`.
#[must_use]
pub fn copy_path(instance: &Path, source: &Path) -> Option<PathBuf> {
    let below = source.strip_prefix("/").ok()?;
    let is_plain = below.components().all(|part| matches!(part, Component::Normal(_)));
    is_plain.then(|| directory(instance).join(below))
}

/// The copy of this file, if there is one.
pub(crate) fn find(instance: &Path, source: &Path) -> Option<PathBuf> {
    copy_path(&instance.canonicalize().ok()?, source).filter(|copy| copy.is_file())
}

/// The TLS files that `ALTER SYSTEM` has set, by setting; `None` without a data directory. Root may call it.
#[must_use]
pub fn altered(instance: &Path) -> Option<Vec<(&'static str, PathBuf)>> {
    let (mut options, mut bytes) = (OpenOptions::new(), Vec::new());
    options.read(true).custom_flags(libc::O_NOFOLLOW | libc::O_NONBLOCK);
    let file = options.open(instance.join("pgdata/postgresql.auto.conf")).ok()?;
    file.take(SETTINGS_BYTES_MAX).read_to_end(&mut bytes).ok()?;
    let all: Vec<_> = String::from_utf8_lossy(&bytes).lines().filter_map(parse_line).collect();
    let value = |setting: &'static str| {
        Some((setting, PathBuf::from(&all.iter().rfind(|(name, _)| name == setting)?.1)))
    };
    Some(SETTINGS.into_iter().filter_map(value).collect())
}

/// Those of them that have a copy, with its path.
pub(crate) fn replacements(instance: &Path) -> impl Iterator<Item = (&'static str, PathBuf)> {
    let all = altered(instance).into_iter().flatten();
    all.filter_map(move |(setting, source)| Some((setting, find(instance, &source)?)))
}
