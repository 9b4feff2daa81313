//! What release 0.2.0 left behind when it was killed opens whole, and its outputs are still there.
//!
//! A fixture is an archive in `tests/released/0.2.0`. Beside it are the lines of [`outputs`] that the release itself showed
//! when it opened that archive.

mod global;
mod installation;
mod interfaces;
mod mariadb;
mod postgresql;

use std::path::Path;

use anyhow::{Context as _, Result};
use tests::installed;

use super::outputs::{self, Lines};
use super::{Build, archive, command_line, released_file, scratch};

/// The directory in every archive.
const MEMBER: &str = "data";
/// What a `dev up` directory can do without. Certificates would expire, and `dev up` issues new ones.
const DEV_LEFT_OUT: &[&str] = &[
    "data/instances",
    "data/log",
    "data/run",
    "data/tls",
    "data/regions/west/instances",
    "data/regions/west/log",
    "data/regions/west/pg_hba.conf",
    "data/regions/west/run",
];

struct Fixture {
    name: &'static str,
    /// Fills a directory, and ends every process with SIGKILL.
    write: fn(&Build, &Path) -> Result<()>,
    left_out: &'static [&'static str],
    /// Adapts the absolute paths in an unpacked directory.
    relocate: fn(&Path) -> Result<()>,
    /// Starts on the directory, checks its rows and returns what it has shown. It is given the lines to wait for.
    open: fn(&Build, &Path, &Lines) -> Result<Lines>,
}

const FIXTURES: [Fixture; 4] =
    [postgresql::FIXTURE, mariadb::FIXTURE, global::FIXTURE, installation::FIXTURE];

impl Fixture {
    fn archive(&self) -> String {
        format!("0.2.0/{}.tar.zst", self.name)
    }

    fn open_archive(&self, build: &Build, expected: &Lines) -> Result<Lines> {
        let scratch = archive::unpack(&self.archive(), MEMBER)?;
        let dir = scratch.path().join(MEMBER);
        (self.relocate)(&dir)?;
        (self.open)(build, &dir, expected)
    }

    fn check(&self) -> Result<()> {
        let released = released_lines(self.name)?;
        outputs::compare(&released, &self.open_archive(&Build::current(), &released)?)
    }

    fn regenerate(&self, release: &Build) -> Result<()> {
        let scratch = scratch()?;
        (self.write)(release, &scratch.path().join(MEMBER))?;
        archive::pack(&self.archive(), scratch.path(), &[MEMBER], self.left_out)?;
        record(self.name, || self.open_archive(release, &Lines::new()))
    }
}

fn released_lines(name: &str) -> Result<Lines> {
    outputs::read(&format!("0.2.0/{name}.txt"))
}

/// Writes the lines that two tours agree on. Of a lag or an age, which is null until it is known, only the name is kept.
fn record(name: &str, tour: impl Fn() -> Result<Lines>) -> Result<()> {
    let tours = [tour()?, tour()?];
    let is_stable = |line: &&String| tours.iter().all(|seen| outputs::is_seen(seen, line));
    let generalize = |line: &String| match line.strip_suffix(" number") {
        Some(field) if field.contains("lag_") || field.contains("_ms") => format!("{field} null\n"),
        _ => format!("{line}\n"),
    };
    let lines: Lines = tours.iter().flatten().filter(is_stable).map(generalize).collect();
    Ok(std::fs::write(released_file(&format!("0.2.0/{name}.txt")), String::from_iter(lines))?)
}

fn relocate_dev(dir: &Path) -> Result<()> {
    super::fixture::set_instances(dir, &dir.join("instances"))
}

/// Rewrites `tests/released/0.2.0`, or only the part that `SIXFOLD_REGENERATE` names.
pub fn regenerate(release: &Build, only: &str) -> Result<()> {
    let is_wanted = |name: &str| only == "all" || only == name;
    std::fs::create_dir_all(released_file("0.2.0"))?;
    if is_wanted("command-line") {
        let lines = command_line::describe(release, &command_line::SECOND)?;
        std::fs::write(released_file("0.2.0/command-line.txt"), lines)?;
    }
    for fixture in FIXTURES.iter().filter(|fixture| is_wanted(fixture.name)) {
        fixture.regenerate(release).context(fixture.name)?;
    }
    if is_wanted("long-commands") {
        record("long-commands", || interfaces::long_commands(release))?;
    }
    Ok(())
}

#[test]
fn postgresql_18_with_a_clone_and_a_snapshot_opens_whole_and_keeps_its_interfaces() -> Result<()> {
    if !installed::postgresql(18) {
        return Ok(());
    }
    postgresql::FIXTURE.check()
}

#[test]
fn mariadb_on_an_encrypted_store_opens_whole() -> Result<()> {
    if !installed::mariadb() {
        return Ok(());
    }
    mariadb::FIXTURE.check()
}

#[test]
fn a_global_database_opens_whole_and_switches_over() -> Result<()> {
    global::FIXTURE.check()
}

#[test]
fn an_installation_with_clusters_opens_whole() -> Result<()> {
    if !installed::program("etcd") || installation::network().is_none() {
        return Ok(());
    }
    installation::FIXTURE.check()
}

/// Unlike the archives, these have the release's caches, certificates and lock files.
#[test]
#[ignore = "needs the release's binaries: make test-upgrade"]
fn with_release_what_it_has_just_written_opens_in_place() -> Result<()> {
    for fixture in &FIXTURES {
        if fixture.name == installation::FIXTURE.name && installation::has_service_user() {
            eprintln!("skipped: the nodes of 0.2.0's `init` do not start as the user `sixfold`");
            continue;
        }
        let scratch = scratch()?;
        let dir = scratch.path().join(MEMBER);
        (fixture.write)(&Build::released()?, &dir).context(fixture.name)?;
        (fixture.open)(&Build::current(), &dir, &Lines::new()).context(fixture.name)?;
    }
    Ok(())
}

mod full {
    use super::*;

    #[test]
    fn import_export_upgrade_rewind_and_drills_keep_their_json() -> Result<()> {
        let seen = interfaces::long_commands(&Build::current())?;
        outputs::compare(&released_lines("long-commands")?, &seen)
    }
}
