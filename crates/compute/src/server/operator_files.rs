//! Files in the data directory that are the operator's and not a cache: server logs and TLS files. They move from
//! each data directory to the next by way of `<instance>/kept`, where a crash in between leaves them.

use std::fs;
use std::io::{self, ErrorKind};
use std::path::{Component, Path};

use anyhow::Context as _;

use crate::server::files::make_directory;
use crate::server::settings::value_of;

const KEPT: &str = "kept";
/// Settings that name such files, and the names that they usually have.
const SETTINGS: &[&str] = &[
    "log_directory",
    "ssl_ca_file",
    "ssl_cert_file",
    "ssl_crl_dir",
    "ssl_crl_file",
    "ssl_dh_params_file",
    "ssl_key_file",
];
const USUAL: &[&str] = &["log", "pg_log", "server.crt", "server.key"];

/// Moves the files out of a data directory that is about to be thrown away.
///
/// # Errors
/// When the file system refuses.
pub fn take_out(instance: &Path) -> anyhow::Result<()> {
    let (pgdata, kept) = (instance.join("pgdata"), instance.join(KEPT));
    let read = |name| fs::read_to_string(pgdata.join(name)).unwrap_or_default();
    let (configured, altered) = (read("postgresql.conf"), read("postgresql.auto.conf"));
    let named = SETTINGS.iter().filter_map(|name| value_of(&[&configured, &altered], name));
    for name in named.filter_map(top_level_name).chain(USUAL.iter().copied()) {
        let (from, to) = (pgdata.join(name), kept.join(name));
        if from.symlink_metadata().is_ok() && to.symlink_metadata().is_err() {
            make_directory(&kept)?;
            fs::rename(&from, &to).with_context(|| format!("cannot move {}", from.display()))?;
        }
    }
    Ok(())
}

/// Moves them into the new data directory.
///
/// # Errors
/// When the file system refuses.
pub fn put_back(instance: &Path) -> anyhow::Result<()> {
    let (pgdata, kept) = (instance.join("pgdata"), instance.join(KEPT));
    let move_all = || -> io::Result<()> {
        for entry in fs::read_dir(&kept)? {
            let entry = entry?;
            fs::rename(entry.path(), pgdata.join(entry.file_name()))?;
        }
        fs::remove_dir(&kept)
    };
    match move_all() {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
        moved => moved.with_context(|| format!("cannot move the files in {}", kept.display())),
    }
}

/// The entry of the data directory that a relative path leads through, unless it is PostgreSQL's own.
fn top_level_name(path: &str) -> Option<&str> {
    let first = Path::new(path).components().find(|part| *part != Component::CurDir)?;
    let Component::Normal(name) = first else { return None };
    let name = name.to_str()?;
    let is_servers = ["base", "global", "PG_VERSION", "backup_label"].contains(&name)
        || name.starts_with("pg_") && !name.contains("log")
        || name == "pg_logical"
        || name.starts_with("postmaster.")
        || name.ends_with(".signal");
    (!is_servers).then_some(name)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn logs_and_certificates_move_to_the_next_directory_and_nothing_else() {
        let scratch = tempfile::tempdir().expect("a directory");
        let (instance, pgdata) = (scratch.path(), scratch.path().join("pgdata"));
        for name in ["log/a", "audit/2026/b", "server.key", "base/1/2", "other/c"] {
            fs::create_dir_all(pgdata.join(name).parent().expect("a parent")).expect("made");
            fs::write(pgdata.join(name), name).expect("written");
        }
        let settings =
            "log_directory = './audit/2026'\nssl_crl_dir = 'base'\nssl_ca_file = '../x'\n";
        fs::write(pgdata.join("postgresql.auto.conf"), settings).expect("written");
        take_out(instance).expect("taken");
        fs::remove_dir_all(&pgdata).expect("removed");
        take_out(instance).expect("again, after a crash");
        fs::create_dir(&pgdata).expect("made");
        put_back(instance).expect("put");
        put_back(instance).expect("nothing to put");
        let mut left: Vec<_> =
            fs::read_dir(&pgdata).expect("there").flatten().map(|e| e.file_name()).collect();
        left.sort();
        assert_eq!(left, ["audit", "log", "server.key"]);
        assert!(pgdata.join("audit/2026/b").exists());
    }
}
