//! The third-party code in a release's programs: crates, the console's packages and Rust's standard library.
//!
//! [`notices`] prints their licences, and [`sbom`] lists them for scanners.

pub(crate) mod notices;
pub(crate) mod sbom;

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context as _, Result, ensure};
use serde_json::Value;

/// The packages that a release builds.
const SHIPPED: &str =
    "-p sixfold-sixfold -p sixfold-shim -p sixfold-mysql-shim -p sixfold-operator";

/// The crates inside the pinned toolchain's standard library, whose own notices omit some of them.
/// `make test-release` checks this list against the programs.
const IN_STANDARD_LIBRARY: [(&str, &str, &str); 10] = [
    ("addr2line", "0.25.1", "Apache-2.0 OR MIT"),
    ("adler2", "2.0.1", "0BSD OR MIT OR Apache-2.0"),
    ("cfg-if", "1.0.4", "MIT OR Apache-2.0"),
    ("gimli", "0.32.3", "MIT OR Apache-2.0"),
    ("hashbrown", "0.16.1", "MIT OR Apache-2.0"),
    ("libc", "0.2.178", "MIT OR Apache-2.0"),
    ("memchr", "2.7.6", "Unlicense OR MIT"),
    ("miniz_oxide", "0.8.9", "MIT OR Zlib OR Apache-2.0"),
    ("object", "0.37.3", "Apache-2.0 OR MIT"),
    ("rustc-demangle", "0.1.27", "MIT OR Apache-2.0"),
];

#[derive(Debug, Default)]
struct Component {
    /// The type in its package URL.
    ecosystem: &'static str,
    name: String,
    version: String,
    /// An SPDX expression.
    licence: String,
    /// Of its source archive.
    sha256: Option<String>,
    /// Its licence files are below this, unless it comes compiled.
    directory: Option<PathBuf>,
}

fn components(root: &Path) -> Result<Vec<Component>> {
    let mut all = crates(root)?;
    all.extend(console_packages(root)?);
    all.push(standard_library(root)?);
    all.extend(IN_STANDARD_LIBRARY.map(|(name, version, licence)| Component {
        ecosystem: "cargo",
        name: name.to_owned(),
        version: version.to_owned(),
        licence: licence.to_owned(),
        ..Component::default()
    }));
    all.sort_by(|a, b| (&a.name, &a.version).cmp(&(&b.name, &b.version)));
    all.dedup_by_key(|one| (one.ecosystem, one.name.clone(), one.version.clone()));
    Ok(all)
}

/// `cargo metadata` resolves the features of the whole workspace, so `cargo tree` says what is linked.
fn crates(root: &Path) -> Result<Vec<Component>> {
    let options = "--locked --color never --edges normal,no-proc-macro --prefix none";
    let tree = output(root, "cargo", &format!("tree {options} {SHIPPED}"))?;
    let linked = BTreeSet::from_iter(tree.lines().map(|line| line.trim_end_matches(" (*)")));
    let options = "--locked --format-version 1 --filter-platform host-tuple";
    let metadata: Value = output(root, "cargo", &format!("metadata {options}"))?.parse()?;
    let lock = read(&root.join("Cargo.lock"))?;
    let mut crates = Vec::new();
    for package in metadata["packages"].as_array().context("cargo lists no packages")? {
        let (name, version) = (text(package, "name")?, text(package, "version")?);
        let id = format!("{name} v{version}");
        let is_linked = linked.iter().any(|line| line.split(" (").next() == Some(&id));
        if !is_linked || package["source"].is_null() {
            continue;
        }
        crates.push(Component {
            ecosystem: "cargo",
            // Older manifests write a choice with a slash.
            licence: text(package, "license").context(id)?.replace('/', " OR "),
            sha256: checksum(&lock, &name, &version),
            directory: Some(PathBuf::from(text(package, "manifest_path")?).with_file_name("")),
            name,
            version,
        });
    }
    Ok(crates)
}

fn checksum(lock: &str, name: &str, version: &str) -> Option<String> {
    let (_, rest) = lock.split_once(&format!("name = \"{name}\"\nversion = \"{version}\"\n"))?;
    let mut entry = rest.lines().take_while(|line| !line.is_empty());
    Some(entry.find_map(|line| line.strip_prefix("checksum = "))?.trim_matches('"').to_owned())
}

fn console_packages(root: &Path) -> Result<Vec<Component>> {
    let lock: Value = read(&root.join("console/package-lock.json"))?.parse()?;
    let mut packages = Vec::new();
    for (path, package) in lock["packages"].as_object().context("npm lists no packages")? {
        if let Some((_, name)) = path.rsplit_once("node_modules/")
            && package["dev"] != true
        {
            packages.push(Component {
                ecosystem: "npm",
                name: name.to_owned(),
                version: text(package, "version")?,
                licence: text(package, "license").context(path.clone())?,
                sha256: None,
                directory: Some(root.join("console").join(path)),
            });
        }
    }
    Ok(packages)
}

fn standard_library(root: &Path) -> Result<Component> {
    let version = output(root, "rustc", "--version")?;
    Ok(Component {
        ecosystem: "generic",
        name: "rust-std".to_owned(),
        version: version.split(' ').nth(1).context("rustc has no version")?.to_owned(),
        licence: "(MIT OR Apache-2.0) AND Unicode-3.0".to_owned(),
        sha256: None,
        directory: Some(
            Path::new(&output(root, "rustc", "--print sysroot")?).join("share/doc/rust"),
        ),
    })
}

fn text(object: &Value, field: &str) -> Result<String> {
    Ok(object[field].as_str().with_context(|| format!("no `{field}` is given"))?.to_owned())
}

fn read(path: &Path) -> Result<String> {
    std::fs::read_to_string(path).with_context(|| format!("cannot read {}", path.display()))
}

fn output(root: &Path, program: &str, words: &str) -> Result<String> {
    let mut command = Command::new(program);
    command.args(words.split(' ')).current_dir(root).stderr(Stdio::inherit());
    let output = command.output().with_context(|| format!("cannot run {program}"))?;
    ensure!(output.status.success(), "`{program} {words}` failed");
    Ok(String::from_utf8(output.stdout)?.trim().to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_linked_is_listed_and_test_and_build_tools_are_not() -> Result<()> {
        let all = components(&Path::new(env!("CARGO_MANIFEST_DIR")).join(".."))?;
        let has = |name| all.iter().any(|component| component.name == name);
        for name in ["ring", "zstd-sys", "kube", "uplot", "rust-std", "miniz_oxide"] {
            assert!(has(name), "{name}");
        }
        for name in ["proptest", "stateright", "cc", "serde_derive", "esbuild", "sixfold-wire"] {
            assert!(!has(name), "{name}");
        }
        for component in all.iter().filter(|component| component.ecosystem == "cargo") {
            let digits = component.directory.is_some().then_some(64);
            assert_eq!(component.sha256.as_ref().map(String::len), digits, "{component:?}");
            notices::texts(component)?;
        }
        Ok(())
    }
}
