//! `cargo xtask sbom`: a release's bill of materials in CycloneDX 1.5. It has no time or serial number, so that builds agree.

use std::path::Path;

use anyhow::{Result, bail};
use serde_json::{Value, json};

use super::{Component, components, output, read};

const VERSION: &str = env!("CARGO_PKG_VERSION");

/// `image_packages` is the list that `deploy/kubernetes/build-image` writes.
pub(crate) fn render(root: &Path, image_packages: &Path) -> Result<String> {
    let mut entries = Vec::from_iter(components(root)?.iter().map(library));
    let packages = read(image_packages)?.lines().map(debian_package).collect::<Result<Vec<_>>>()?;
    entries.push(json!({
        "type": "container", "name": "sixfold-image", "version": VERSION, "components": packages,
    }));
    let document = json!({
        "bomFormat": "CycloneDX",
        "specVersion": "1.5",
        "version": 1,
        "metadata": {"component": {
            "type": "application",
            "name": "sixfold",
            "version": VERSION,
            "licenses": [{"expression": env!("CARGO_PKG_LICENSE")}],
            "properties": [{"name": "sixfold:commit", "value": output(root, "git", "rev-parse HEAD")?}],
        }},
        "components": entries,
    });
    Ok(format!("{document:#}\n"))
}

fn library(component: &Component) -> Value {
    let Component { ecosystem, name, version, licence, sha256, .. } = component;
    let mut entry = entry(ecosystem, name, version, "");
    entry["licenses"] = json!([{"expression": licence}]);
    if let Some(hash) = sha256 {
        entry["hashes"] = json!([{"alg": "SHA-256", "content": hash}]);
    }
    entry
}

fn debian_package(line: &str) -> Result<Value> {
    let [name, version, architecture, source] = Vec::from_iter(line.split(' '))[..] else {
        bail!("expected a package's name, version, architecture and source, not `{line}`");
    };
    let qualifiers = format!("?arch={architecture}&distro=debian-13&upstream={}", escape(source));
    Ok(entry("deb/debian", name, version, &qualifiers))
}

fn entry(ecosystem: &str, name: &str, version: &str, qualifiers: &str) -> Value {
    let url = format!("pkg:{ecosystem}/{}@{}{qualifiers}", escape(name), escape(version));
    json!({"type": "library", "bom-ref": url, "name": name, "version": version, "purl": url})
}

/// Of the characters in packages' names and versions, only these are reserved in a package URL.
fn escape(text: &str) -> String {
    text.replace('+', "%2B").replace('@', "%40")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_debian_package_gets_a_package_url() -> Result<()> {
        assert_eq!(
            debian_package("libstdc++6 1:14.2+b1 amd64 gcc-14")?["purl"],
            "pkg:deb/debian/libstdc%2B%2B6@1:14.2%2Bb1?arch=amd64&distro=debian-13&upstream=gcc-14"
        );
        assert!(debian_package("libc6 2.41").is_err());
        Ok(())
    }
}
