//! Whether an extension's library starts background workers, judged by the functions that it imports.

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

const REGISTERING: [&str; 2] = ["RegisterBackgroundWorker", "RegisterDynamicBackgroundWorker"];

/// Whether the library that the server would load by this name can start a background worker. One that cannot be
/// found or read may. `libdir` is `$libdir`, and `search_path` is `dynamic_library_path`.
#[must_use]
pub fn may_start_workers(name: &str, libdir: &Path, search_path: &str) -> bool {
    let imports =
        find_library(name, libdir, search_path).and_then(|file| daemon::imports_of(&file).ok()?);
    imports.is_none_or(|imports| REGISTERING.iter().any(|function| imports.contains(*function)))
}

/// The file that the server would load by this name.
#[doc(hidden)]
#[must_use]
pub fn find_library(name: &str, libdir: &Path, search_path: &str) -> Option<PathBuf> {
    let expand = |path: &str| match path.strip_prefix("$libdir") {
        Some(rest) => libdir.join(rest.trim_start_matches('/')),
        None => PathBuf::from(path),
    };
    // PostgreSQL 18 also searches the path for `$libdir/NAME`.
    let bare = name.strip_prefix("$libdir/").unwrap_or(name);
    let searched = search_path.split(':').map(|directory| expand(directory).join(bare));
    let places = name.contains('/').then(|| expand(name)).into_iter().chain(searched);
    let mut files = places.flat_map(|path| [path.clone(), format!("{}.so", path.display()).into()]);
    files.find(|file| file.is_file())
}

/// `$libdir` of the programs in this directory.
#[doc(hidden)]
#[must_use]
pub fn library_directory(bin: &Path) -> Option<PathBuf> {
    let output = Command::new(bin.join("pg_config"))
        .arg("--pkglibdir")
        .stdin(Stdio::null())
        .output()
        .ok()?;
    output.status.success().then(|| String::from_utf8_lossy(&output.stdout).trim_end().into())
}
