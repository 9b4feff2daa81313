//! Running cargo from a task without invalidating what it has built.

use std::ffi::OsString;
use std::path::Path;
use std::process::Command;

pub(crate) fn cargo(root: &Path) -> Command {
    tool(root, std::env::var_os("CARGO").unwrap_or(OsString::from("cargo")))
}

/// Cargo, or a program that runs it.
pub(crate) fn tool(root: &Path, program: OsString) -> Command {
    let mut command = Command::new(program);
    // `cargo run` describes this package in the environment. Build scripts that watch these variables would run
    // again, and everything that depends on them would be recompiled.
    let is_inherited = |name: &OsString| {
        let name = name.to_string_lossy();
        name.starts_with("CARGO_PKG_") || name.starts_with("CARGO_MANIFEST_")
    };
    for name in std::env::vars_os().map(|(name, _)| name).filter(is_inherited) {
        command.env_remove(name);
    }
    command.current_dir(root);
    command
}
