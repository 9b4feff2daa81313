//! The files of `make release`, in `SIXFOLD_DIST`, on hosts that have never had Rust or Sixfold.

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context as _, Result, ensure};
use tests::Ledger;
use tests::cluster::PATIENCE;
use tests::cluster::installation::Installation;
use tests::cluster::kubernetes::{Nodes, Shell};
use tests::cluster::systemd::{Debian, SHARED, SystemdHosts, output};

use super::upgrade::upgrade_package_of;
use crate::upgrade::Release;

const ROOT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/..");

/// The one file that matches a shell pattern.
fn artefact(pattern: &str) -> Result<PathBuf> {
    let found = Shell::new()?.sh(&format!(r#"ls "$SIXFOLD_DIST"/{pattern}"#))?;
    ensure!(found.lines().count() == 1, "several files match {pattern}: {found}");
    Ok(found.into())
}

fn hosts(debian: Debian) -> Result<SystemdHosts> {
    SystemdHosts::new(debian)?.context("this machine cannot run the hosts")
}

/// Installs a file from the current directory with these commands, and runs the tour as an ordinary user.
pub(crate) fn check_tour(debian: Debian, file: &Path, install: &str) -> Result<()> {
    let hosts = hosts(debian)?;
    let mut copy = Command::new("install");
    copy.current_dir(ROOT).args(["README.md", "tests/shell/run-tour"]);
    output(copy.arg(file).arg(hosts.shared()))?;
    let script = format!(
        "if command -v cargo rustc cc sixfold; then exit 1; fi
        cd {SHARED}
        {install}
        systemctl stop postgresql 'postgresql@*'
        useradd --create-home visitor
        runuser -u visitor ./run-tour README.md"
    );
    hosts.on(1, &script).map(drop)
}

#[test]
#[ignore = "`make test-release` runs it"]
fn the_checksums_cover_every_file_and_the_symbols_match_the_programs() -> Result<()> {
    let script = r#"cd "$SIXFOLD_DIST"
        sha256sum --check --strict SHA256SUMS
        diff <(ls | grep -v ^SHA256SUMS | sort) <(cut -c 67- SHA256SUMS | sort)
        tar -xf *64.tar.gz -C "$DIR" --strip-components=1
        tar -xf *-symbols.tar.xz -C "$DIR"
        [ -z "$(find "$DIR" -xtype l)" ]
        grep '^uplot ' "$DIR/THIRD-PARTY-NOTICES.txt"
        grep pkg:deb/debian/postgresql-17@ *.cdx.json
        for file in "$DIR"/bin/*; do
            if readelf --sections "$file" | grep debug_line; then exit 1; fi
            id=$(readelf --notes "$file" | sed -n 's/.*Build ID: //p')
            symbols=$DIR/.build-id/${id:0:2}/${id:2}.debug
            if grep -lF -e cargo/registry/src/ "$file" "$symbols"; then exit 1; fi
            nm --demangle "$file" | awk '/ [tT] sixfold/ && found++ < 20 { print $1 }' |
                addr2line --inlines --exe "$symbols" | grep '^/sixfold/crates/.*\.rs:[1-9]'
        done"#;
    Shell::new()?.sh(script).map(drop)
}

#[test]
#[ignore = "`make test-release` runs it"]
fn the_crates_inside_the_standard_library_are_listed() -> Result<()> {
    let script = r#"cd "$SIXFOLD_DIST"
        xzcat *-symbols.tar.xz | grep -aoE '/rust/deps/[a-z0-9_-]+-[0-9.]+' | cut -d/ -f4 | sort -u > "$DIR/crates"
        [ -s "$DIR/crates" ]
        for crate in $(cat "$DIR/crates"); do
            grep "^${crate%-*} ${crate##*-}:" THIRD-PARTY-NOTICES.txt
            grep "pkg:cargo/${crate%-*}@${crate##*-}" *.cdx.json
        done"#;
    Shell::new()?.sh(script).map(drop)
}

#[test]
#[ignore = "`make test-release` runs it"]
fn the_shipped_manuals_have_no_dead_links() -> Result<()> {
    let dir = tempfile::tempdir()?;
    output(Command::new("tar").arg("-xf").arg(artefact("*64.tar.gz")?).current_dir(&dir))?;
    output(Command::new("dpkg-deb").arg("-x").arg(artefact("*deb12*.deb")?).arg(dir.path()))?;
    crate::manual::check_links(dir.path())
}

#[test]
#[ignore = "`make test-release` runs it"]
fn each_package_runs_the_tour_on_its_debian() -> Result<()> {
    let install = "apt-get install ./sixfold_*.deb";
    check_tour(Debian::Bookworm, &artefact("*deb12*.deb")?, install)?;
    check_tour(Debian::Trixie, &artefact("*deb13*.deb")?, install)
}

#[test]
#[ignore = "`make test-release` runs it"]
fn the_tarball_runs_the_tour() -> Result<()> {
    let install = "tar -xf sixfold-*.tar.gz; install sixfold-*/bin/* /usr/local/bin";
    check_tour(Debian::Bookworm, &artefact("*64.tar.gz")?, install)
}

#[test]
#[ignore = "`make test-release` runs it"]
fn the_image_runs_the_tour() -> Result<()> {
    let mut run = Command::new(Path::new(ROOT).join("tests/shell/run-in-image"));
    output(run.arg(artefact("*-image.tar.gz")?).args(["/mnt/run-tour", "/mnt/README.md"])).map(drop)
}

#[test]
#[ignore = "`make test-release` runs it"]
fn the_chart_and_the_image_give_a_cluster_that_outlives_its_writer() -> Result<()> {
    let nodes = Nodes::start_with_image(&artefact("*-image.tar.gz")?)?;
    nodes.inside(|| {
        nodes.install_from(&artefact("*.tgz")?.to_string_lossy(), "")?;
        nodes.apply("Cluster", "shop", "instances: 2")?;
        nodes.reconciled("shop")?;
        Ledger::create(&mut nodes.connect("shop")?)?;
        let ledger = Ledger::connecting(&nodes.login("shop")?, 0, 2).paced();
        ledger.wait_for_progress(20, PATIENCE)?;
        nodes.delete_writer("shop")?;
        ledger.wait_for_progress(20, PATIENCE)?;
        ledger.stop().verify(&mut nodes.connect("shop")?).map(drop)
    })
}

#[test]
#[ignore = "`make test-release` runs it"]
fn the_package_upgrades_three_hosts_with_encryption_and_backup() -> Result<()> {
    let package = artefact("*deb12*.deb")?;
    upgrade_package_of(
        Release::LAST,
        Installation::with_package(hosts(Debian::Bookworm)?, package)?,
    )
}
