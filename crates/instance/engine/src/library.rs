//! Finds a preload library: where the user says, inside this program, or beside it.

use std::fs::{File, Permissions};
use std::io::Write as _;
use std::os::fd::IntoRawFd as _;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::sync::OnceLock;

use anyhow::{Context as _, ensure};
use rustix::fs::{MemfdFlags, memfd_create};

/// File names and contents.
type Embedded = &'static [(&'static str, &'static [u8])];

static EMBEDDED: OnceLock<Embedded> = OnceLock::new();

/// Declares the libraries that this program contains, by file name. Only the first call counts.
pub fn embed(libraries: Embedded) {
    EMBEDDED.get_or_init(|| libraries);
}

/// An engine's preload library.
#[derive(Clone, Copy, Debug)]
pub struct Library {
    /// The package that builds it.
    pub package: &'static str,
    /// The environment variable that names another file.
    pub variable: &'static str,
}

impl Library {
    /// Its absolute path: the one given, else its variable's, else that of the copy in this program or beside it.
    pub fn find(self, given: Option<&Path>) -> anyhow::Result<PathBuf> {
        let Library { package, variable } = self;
        let file = format!("lib{}.so", package.replace('-', "_"));
        let given =
            given.map(PathBuf::from).or_else(|| std::env::var_os(variable).map(PathBuf::from));
        let path = match given {
            Some(path) => std::path::absolute(path).context("cannot find the current directory")?,
            None => match unpack_embedded(&file)? {
                Some(path) => return Ok(path),
                None => std::env::current_exe()
                    .context("cannot locate the sixfold executable")?
                    .with_file_name(file),
            },
        };
        ensure!(
            path.is_file(),
            "the preload library {} is missing; build it (`cargo build -p {package}`, with \
             --release for a release build) or set {variable} to its path",
            path.display()
        );
        Ok(path)
    }
}

/// A path from which this process can copy the library of this name. It is a file in memory, so no directory needs to be
/// writable and no other user can replace it.
fn unpack_embedded(name: &str) -> anyhow::Result<Option<PathBuf>> {
    let unpack = |(_, content): &(&str, &[u8])| -> std::io::Result<PathBuf> {
        let mut file = File::from(memfd_create(name, MemfdFlags::CLOEXEC)?);
        file.write_all(content)?;
        // A copy gets the same mode.
        file.set_permissions(Permissions::from_mode(0o700))?;
        Ok(format!("/proc/self/fd/{}", file.into_raw_fd()).into())
    };
    let found = EMBEDDED.get().copied().unwrap_or_default().iter().find(|(file, _)| *file == name);
    found.map(unpack).transpose().with_context(|| format!("cannot unpack {name}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    const LIBRARY: Library = Library { package: "sixfold-shim", variable: "SIXFOLD_SHIM" };

    #[test]
    fn a_relative_path_is_made_absolute() {
        assert!(LIBRARY.find(Some(Path::new("Cargo.toml"))).expect("a file").is_absolute());
    }

    #[test]
    fn a_missing_library_is_named_with_what_to_do() {
        let error =
            LIBRARY.find(Some(Path::new("/nonexistent.so"))).expect_err("absent").to_string();
        assert!(error.contains("/nonexistent.so") && error.contains("SIXFOLD_SHIM"), "{error}");
    }
}
