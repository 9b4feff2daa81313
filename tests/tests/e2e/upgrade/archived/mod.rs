//! What the releases from 0.2.0 on left behind when they were killed opens whole, and their outputs are still there.
//!
//! A fixture is an archive in a release's directory. Beside it are the lines of [`outputs`] that the release itself showed
//! when it opened that archive. A quick run tours only the last release's archives, and expects the lines of all releases there.

mod blue_green;
mod global;
mod hosts;
mod installation;
mod interfaces;
mod mariadb;
mod mysql;
mod policy;
mod postgresql;
mod rds;

use std::ops::RangeBounds;
use std::path::Path;

use anyhow::{Context as _, Result};

use super::outputs::{self, Lines};
use super::{Build, Release, archive, command_line, kubernetes, released_file, scratch};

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
    /// The first release that has it.
    since: Release,
    /// Whether this machine can run it. If not, it says that the test is skipped.
    can_run: fn(Release) -> bool,
    /// Fills a directory with the release's binaries, and ends every process with SIGKILL.
    write: fn(Release, &Path) -> Result<()>,
    left_out: &'static [&'static str],
    /// Adapts the absolute paths in an unpacked directory.
    relocate: fn(&Path) -> Result<()>,
    /// Starts on the directory, checks its rows and returns what its tour has shown.
    open: fn(&Opening<'_>, &Path) -> Result<Lines>,
}

/// How a fixture is opened.
struct Opening<'a> {
    build: &'a Build,
    /// The release that has written it. The tour has the interfaces of that release.
    release: Release,
    /// The lines that the tour waits for; empty while they are being recorded. `None` leaves the tour out.
    expected: Option<&'a Lines>,
}

const FIXTURES: [Fixture; 8] = [
    postgresql::FIXTURE,
    mariadb::FIXTURE,
    global::FIXTURE,
    installation::FIXTURE,
    blue_green::FIXTURE,
    mysql::FIXTURE_8_4,
    mysql::FIXTURE_9_7,
    policy::FIXTURE,
];

fn fixtures_of(release: Release) -> impl Iterator<Item = Fixture> {
    FIXTURES.into_iter().filter(move |fixture| fixture.since <= release)
}

impl Fixture {
    fn archive(&self, release: Release) -> String {
        release.file(&format!("{}.tar.zst", self.name))
    }

    fn write_archive(&self, release: Release, archive: &str) -> Result<()> {
        let scratch = scratch()?;
        (self.write)(release, &scratch.path().join(MEMBER))?;
        archive::pack(archive, scratch.path(), &[MEMBER], self.left_out)
    }

    fn open_archive(&self, opening: &Opening<'_>) -> Result<Lines> {
        self.open_archive_at(opening, &self.archive(opening.release))
    }

    fn open_archive_at(&self, opening: &Opening<'_>, archive: &str) -> Result<Lines> {
        let scratch = archive::unpack(archive, MEMBER)?;
        let dir = scratch.path().join(MEMBER);
        (self.relocate)(&dir)?;
        (self.open)(opening, &dir).with_context(|| archive.to_owned())
    }

    /// Checks a release's data, and the outputs of that release and of earlier ones.
    fn check(&self, release: Release) -> Result<()> {
        if !(self.can_run)(release) {
            return Ok(());
        }
        let released = released_lines(self.since..=release, self.name)?;
        let opening = Opening { build: &Build::current(), release, expected: Some(&released) };
        outputs::compare(&released, &self.open_archive(&opening)?)
    }

    fn check_data(&self, release: Release) -> Result<()> {
        if !(self.can_run)(release) {
            return Ok(());
        }
        self.open_archive(&Opening { build: &Build::current(), release, expected: None }).map(drop)
    }

    fn regenerate(&self, release: Release) -> Result<()> {
        self.write_archive(release, &self.archive(release))?;
        let opening = Opening { build: &release.build()?, release, expected: Some(&Lines::new()) };
        record(release, self.name, || self.open_archive(&opening))
    }
}

/// The lines of all these releases.
fn released_lines(releases: impl RangeBounds<Release>, name: &str) -> Result<Lines> {
    let mut lines = Lines::new();
    for release in Release::ALL.into_iter().filter(|release| releases.contains(release)) {
        lines.extend(outputs::read(&release.file(&format!("{name}.txt")))?);
    }
    Ok(lines)
}

/// Keeps only the name of a field whose value depends on the moment or the machine.
fn generalize(line: &str) -> String {
    // Each service has its own documents.
    const DOCUMENT: &str = "GET /documents 200 | [].value";
    if line.starts_with(DOCUMENT) {
        return format!("{DOCUMENT} null\n");
    }
    let number = line.strip_suffix(" number").filter(|field| {
        // Lags, ages and a new volume's sizes are null until they are known, and only root has user ids to give.
        let is_new_size = field.contains(" tour ") && field.contains(".members[].");
        is_new_size || ["lag_", "_ms", ".os_user_id"].iter().any(|part| field.contains(part))
    });
    // A new copy's writer may not have reported yet.
    let object = line
        .find(".activation.")
        .filter(|_| line.starts_with("cluster ") && !line.starts_with("cluster show"))
        .map(|start| &line[..start + ".activation".len()]);
    number.or(object).map_or_else(|| format!("{line}\n"), |field| format!("{field} null\n"))
}

/// Writes the lines that two tours agree on.
fn record(release: Release, name: &str, tour: impl Fn() -> Result<Lines>) -> Result<()> {
    let tours = [tour()?, tour()?];
    let is_stable = |line: &&String| tours.iter().all(|seen| outputs::is_seen(seen, line));
    let lines: Lines =
        tours.iter().flatten().filter(is_stable).map(|line| generalize(line)).collect();
    let file = released_file(&release.file(&format!("{name}.txt")));
    Ok(std::fs::write(file, String::from_iter(lines))?)
}

fn relocate_dev(dir: &Path) -> Result<()> {
    super::fixture::set_instances(dir, &dir.join("instances"))
}

/// Rewrites a release's directory, or only the parts that `SIXFOLD_REGENERATE` names, separated by commas.
pub fn regenerate(release: Release, parts: &str) -> Result<()> {
    let is_wanted = |name: &str| parts.split(',').any(|part| part == "all" || part == name);
    std::fs::create_dir_all(released_file(&release.file("")))?;
    if is_wanted("command-line") {
        let lines = command_line::describe(&release.build()?, command_line::unlisted(release))?;
        std::fs::write(released_file(&release.file("command-line.txt")), lines)?;
    }
    if is_wanted("kubernetes") && release >= Release::V0_3 {
        kubernetes::regenerate(release)?;
    }
    for fixture in fixtures_of(release).filter(|fixture| is_wanted(fixture.name)) {
        fixture.regenerate(release).context(fixture.name)?;
    }
    if is_wanted("long-commands") {
        record(release, "long-commands", || interfaces::long_commands(&release.build()?, release))?;
    }
    Ok(())
}

#[cfg(feature = "suites")]
#[test]
fn postgresql_18_with_a_clone_and_a_snapshot_opens_whole_and_keeps_its_interfaces() -> Result<()> {
    postgresql::FIXTURE.check(Release::LAST)
}

#[cfg(feature = "suites")]
#[test]
fn mariadb_on_an_encrypted_store_opens_whole() -> Result<()> {
    mariadb::FIXTURE.check(Release::LAST)
}

#[cfg(feature = "suites")]
#[test]
fn a_global_database_opens_whole_and_switches_over() -> Result<()> {
    global::FIXTURE.check(Release::LAST)
}

#[test]
fn an_installation_with_clusters_opens_whole() -> Result<()> {
    installation::FIXTURE.check(Release::LAST)
}

#[cfg(feature = "suites")]
#[test]
fn a_pooled_cluster_opens_whole_and_finishes_its_blue_green_deployment() -> Result<()> {
    blue_green::FIXTURE.check(Release::LAST)
}

/// It has backup format 2, which only 0.3.0 wrote.
#[cfg(feature = "suites")]
#[test]
fn postgresql_and_its_backup_from_0_3_open_whole() -> Result<()> {
    postgresql::FIXTURE.check_data(Release::V0_3)
}

/// These two have the formats that only 0.2.0 wrote: backup 1, plain and encrypted, and its SQL functions.
#[cfg(feature = "suites")]
#[test]
fn both_engines_and_their_backups_from_0_2_open_whole() -> Result<()> {
    postgresql::FIXTURE.check_data(Release::V0_2)?;
    mariadb::FIXTURE.check_data(Release::V0_2)
}

/// Unlike the archives, these have the release's caches, certificates and lock files.
#[cfg(feature = "suites")]
#[test]
#[ignore = "needs the release's binaries: make test-upgrade"]
fn with_release_what_it_has_just_written_opens_in_place() -> Result<()> {
    Release::for_each_built(|release| {
        for fixture in fixtures_of(release) {
            if fixture.name == installation::FIXTURE.name && !installation::can_write(release) {
                eprintln!(
                    "skipped: the nodes of 0.2.0's `init` do not start as the user `sixfold`"
                );
                continue;
            }
            let scratch = scratch()?;
            let dir = scratch.path().join(MEMBER);
            (fixture.write)(release, &dir).context(fixture.name)?;
            let released = released_lines(fixture.since..=release, fixture.name)?;
            let opening = Opening { build: &Build::current(), release, expected: Some(&released) };
            (fixture.open)(&opening, &dir).context(fixture.name)?;
        }
        Ok(())
    })
}

#[cfg(feature = "suites")]
mod full {
    use super::*;

    /// Writes an archive as the next release will, and tours it.
    fn check_next(fixture: &Fixture) -> Result<()> {
        if !(fixture.can_run)(Release::NEXT) {
            return Ok(());
        }
        let (scratch, release) = (scratch()?, Release::NEXT);
        let archive = scratch.path().join("archive").to_string_lossy().into_owned();
        fixture.write_archive(release, &archive)?;
        let released = released_lines(fixture.since.., fixture.name)?;
        let opening = Opening { build: &Build::current(), release, expected: Some(&released) };
        outputs::compare(&released, &fixture.open_archive_at(&opening, &archive)?)
    }

    #[test]
    fn the_next_releases_archive_of_postgresql_opens_whole() -> Result<()> {
        check_next(&postgresql::FIXTURE)
    }

    #[test]
    fn the_next_releases_archive_of_deployments_opens_whole() -> Result<()> {
        check_next(&blue_green::FIXTURE)
    }

    #[test]
    fn the_next_releases_archives_of_mysql_open_whole() -> Result<()> {
        [mysql::FIXTURE_8_4, mysql::FIXTURE_9_7].iter().try_for_each(check_next)
    }

    #[test]
    fn the_next_releases_archive_of_a_policy_opens_whole() -> Result<()> {
        check_next(&policy::FIXTURE)
    }

    #[test]
    fn the_next_releases_command_line_can_be_listed() -> Result<()> {
        let unlisted = command_line::unlisted(Release::NEXT);
        let lines = command_line::describe(&Build::current(), unlisted)?;
        anyhow::ensure!(lines.contains("\nrun access grant --level=read\n"), "{lines}");
        Ok(())
    }

    #[test]
    fn import_export_upgrade_rewind_and_drills_keep_their_json() -> Result<()> {
        let seen = interfaces::long_commands(&Build::current(), Release::NEXT)?;
        outputs::compare(&released_lines(.., "long-commands")?, &seen)
    }

    #[test]
    fn every_archive_of_the_earlier_releases_opens_whole_and_keeps_its_interfaces() -> Result<()> {
        for release in Release::ALL.into_iter().filter(|release| *release < Release::LAST) {
            fixtures_of(release).try_for_each(|fixture| fixture.check(release))?;
        }
        Ok(())
    }
}
