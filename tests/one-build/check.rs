//! `make test` must test the program that `make run` has built.
//!
//! Cargo compiles a dependency with the features that the selected packages need. If a test or the operator needed one
//! more, the whole product would be compiled a second time.

use std::collections::BTreeSet;
use std::process::Command;

/// Each package of this selection, with its features.
fn packages(selection: &str) -> BTreeSet<String> {
    let mut cargo = Command::new(env!("CARGO"));
    cargo
        .args(["tree", "--frozen", "--prefix=none", "--format={p} {f}"])
        .args(selection.split(' '));
    let output = cargo.current_dir("../..").output().expect("cargo runs");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    let tree = String::from_utf8_lossy(&output.stdout);
    tree.lines().map(|line| line.trim_end_matches("(*)").trim().to_owned()).collect()
}

fn name_and_version(package: &str) -> Vec<&str> {
    package.split(' ').take(2).collect()
}

#[test]
fn the_tests_add_no_feature_to_a_dependency_of_the_product() {
    let product =
        packages("--edges=no-dev -p sixfold-sixfold -p sixfold-shim -p sixfold-mysql-shim");
    let product = BTreeSet::from_iter(product.iter().map(|package| name_and_version(package)));
    let for_running = packages("--edges=no-dev");
    let for_testing = packages("--workspace");
    let changed = for_running
        .difference(&for_testing)
        .filter(|package| product.contains(&name_and_version(package)));
    let changed = Vec::from_iter(changed);
    assert!(
        changed.is_empty(),
        "the tests give these more features; add the dependency that does so to tests/one-build/Cargo.toml: {changed:#?}"
    );
}

/// The packages that a profile's table names, with their settings, before those that only tests have.
fn overrides(profile: &str) -> impl Iterator<Item = (&'static str, &'static str)> {
    let heading = format!("[profile.{profile}.package]");
    let lines =
        include_str!("../../Cargo.toml").lines().skip_while(move |line| *line != heading).skip(1);
    let table =
        lines.take_while(|line| !line.starts_with('[') && !line.starts_with("# Only tests"));
    table.filter_map(|line| line.split_once(['.', ' ']))
}

#[test]
fn nothing_is_shipped_without_optimisation() {
    let unoptimised =
        overrides("release").filter(|(_, settings)| settings.contains("opt-level = 0"));
    let unoptimised = Vec::from_iter(unoptimised.map(|(package, _)| package));
    assert!(unoptimised.contains(&"sixfold-control"));
    for package in unoptimised {
        assert!(
            overrides("shipped").any(|(name, _)| name == package),
            "give {package} a level in the profile `shipped`"
        );
    }
}
