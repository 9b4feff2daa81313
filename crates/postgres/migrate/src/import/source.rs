//! Tells a data directory from a server's address.

use std::path::Path;

use anyhow::bail;

/// What an import reads. It has no `Debug`, as a URL may hold a password.
#[derive(Clone, Copy)]
pub enum Source<'a> {
    /// A stopped server's data directory.
    Directory(&'a Path),
    /// A running server's URL or connection string.
    Server(&'a str),
}

impl Source<'_> {
    /// Tells which of the two `text` is.
    pub fn parse(text: &str) -> anyhow::Result<Source<'_>> {
        Ok(directory(text)?.map_or(Source::Server(text), Source::Directory))
    }
}

/// The source as a path, unless it is a server. No error quotes what could hold a password.
fn directory(source: &str) -> anyhow::Result<Option<&Path>> {
    let path = Path::new(source.strip_prefix("file://").unwrap_or(source));
    match source.split_once("://") {
        Some(("postgres" | "postgresql", _)) => Ok(None),
        _ if path.is_dir() => Ok(Some(path)),
        None if source.contains('=') => Ok(None),
        Some(("file", _)) | None if !source.contains('@') => {
            bail!(
                "--from {source} is not a directory that this user can reach; a running server is given as postgres://USER@HOST"
            )
        }
        _ => bail!(
            "--from must be a data directory, or a URL that begins with postgres:// or mysql://"
        ),
    }
}
