//! Embeds the preload libraries in a binary that `cargo install --git` builds, since that installs nothing beside it.
//!
//! Cargo marks its checkouts with `.cargo-ok`. Any other build has the libraries beside the binary and embeds none,
//! unless `SIXFOLD_EMBED_SHIM=1` asks for it, as for `cargo install --path`.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::{env, fs};

/// Each library's package and file.
const LIBRARIES: &[(&str, &str)] =
    &[("sixfold-shim", "libsixfold_shim.so"), ("sixfold-mysql-shim", "libsixfold_mysql_shim.so")];

fn variable(name: &str) -> String {
    env::var(name).unwrap_or_else(|_| panic!("cargo sets {name}"))
}

/// Builds the libraries like the binary, and returns their directory.
fn build(workspace: &Path, out: &Path) -> PathBuf {
    let (target, profile, dir) = (variable("TARGET"), variable("PROFILE"), out.join("libraries"));
    let mut cargo = Command::new(variable("CARGO"));
    cargo.current_dir(workspace).args(["build", "--locked", "--target", &target]);
    cargo.args((profile == "release").then_some("--release"));
    cargo.args(LIBRARIES.iter().flat_map(|(package, _)| ["--package", package]));
    // The outer build holds the locks of its own directories.
    cargo.env("CARGO_TARGET_DIR", &dir).env("CARGO_BUILD_BUILD_DIR", &dir);
    let status = cargo.status().expect("cannot run cargo");
    assert!(status.success(), "cannot build the preload libraries: cargo ended with {status}");
    dir.join(target).join(profile)
}

fn main() {
    println!("cargo::rerun-if-changed=build.rs");
    println!("cargo::rerun-if-env-changed=SIXFOLD_EMBED_SHIM");
    let workspace = Path::new(&variable("CARGO_MANIFEST_DIR")).join("../..");
    let out = PathBuf::from(variable("OUT_DIR"));
    let is_wanted = match env::var("SIXFOLD_EMBED_SHIM") {
        Ok(given) => !["", "0", "off", "no", "false"].contains(&given.as_str()),
        Err(_) => workspace.join(".cargo-ok").exists(),
    };
    let mut entries = String::new();
    if is_wanted {
        println!("cargo::rerun-if-changed=..");
        let dir = build(&workspace, &out);
        let entry =
            |(_, file): &(&str, &str)| format!("({file:?}, include_bytes!({:?})),", dir.join(file));
        entries.extend(LIBRARIES.iter().map(entry));
    }
    fs::write(out.join("embedded.rs"), format!("&[{entries}]")).expect("cannot write to OUT_DIR");
}
