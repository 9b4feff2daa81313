//! Data that 0.1.0 left behind when it was killed opens whole: from `tests/released/data.tar.zst`,
//! and freshly written.
//!
//! The archive has a local cluster (`dev`) and a deployment over etcd (`hosts`), without the instances'
//! caches. etcd's records are kept as text, so that the archive does not depend on etcd's own format.

use std::collections::BTreeMap;
use std::path::Path;
use std::process::Command;

use anyhow::{Context as _, Result, ensure};
use control::meta::Write;
use tests::cluster::{connect_to, free_port_pair};

use super::dev::{Dev, edit_saved};
use super::hosts::{ETCD_PREFIX, Hosts};
use super::{Build, Cluster as _, archive, data, outputs, scratch};

const ARCHIVE: &str = "data.tar.zst";
const RECORDS: &str = "etcd.json";

fn crash_dev(release: &Build, dir: &Path) -> Result<()> {
    let arguments = ["--group-size", "8MB", "--set", data::SETTING];
    // Twice, so that the volume has a history of epochs.
    drop(Dev::up(release, dir, &arguments)?);
    let dev = Dev::up(release, dir, &[])?;
    let mut client = dev.connect()?;
    data::write(&dev, &mut client)?;
    dev.crash()
}

fn crash_hosts(release: &Build, dir: &Path) -> Result<Hosts> {
    let mut hosts = Hosts::new(release, dir)?;
    hosts.start_database(release)?;
    let mut client = connect_to(hosts.port("db-c"))?;
    data::write(&hosts, &mut client)?;
    hosts.crash();
    Ok(hosts)
}

fn open_dev(dir: &Path) -> Result<Dev> {
    let dev = Dev::up(&Build::current(), dir, &[])?;
    let mut client = dev.connect()?;
    data::check(&dev, &mut client)?;
    // The writer installs the SQL functions in the background, in `template0` before this database.
    let name = "select aurora_db_instance_identifier()";
    crate::functions::wait_for_rows(&mut client, name, &["writer"])?;
    Ok(dev)
}

fn open_hosts(mut hosts: Hosts) -> Result<()> {
    hosts.cli = Build::current();
    hosts.start_database(&Build::current())?;
    data::check(&hosts, &mut connect_to(hosts.port("db-c"))?)
}

/// Points `dev.json` at another directory for caches.
pub fn set_instances(dev: &Path, instances: &Path) -> Result<()> {
    edit_saved(dev, "instances", instances.to_str().context("a path in UTF-8")?)
}

/// Writes the archive.
pub fn write(release: &Build) -> Result<()> {
    let dir = scratch()?;
    crash_dev(release, &dir.path().join("dev"))?;
    set_instances(&dir.path().join("dev"), Path::new("instances"))?;
    let hosts = crash_hosts(release, &dir.path().join("hosts"))?;
    let records = hosts.etcd.store(ETCD_PREFIX)?.read("")?.records;
    // The leader's record ends with its lease.
    let kept = records.into_iter().filter(|(path, _)| path != "leader");
    let kept: BTreeMap<_, _> = kept.map(|(path, record)| (path, record.value)).collect();
    std::fs::write(dir.path().join("hosts").join(RECORDS), serde_json::to_vec_pretty(&kept)?)?;

    let left_out = ["dev/instances", "dev/log", "dev/run", "hosts/db-c", "hosts/log"];
    archive::pack(ARCHIVE, dir.path(), &["dev", "hosts"], &left_out)
}

pub fn unpack(member: &str) -> Result<tempfile::TempDir> {
    archive::unpack(ARCHIVE, member)
}

#[test]
fn a_released_dev_directory_opens_whole_and_keeps_its_json_routes_and_metrics() -> Result<()> {
    let scratch = unpack("dev")?;
    let dir = scratch.path().join("dev");
    set_instances(&dir, &dir.join("instances"))?;
    outputs::check(&open_dev(&dir)?)
}

#[cfg(feature = "suites")]
#[test]
fn a_released_deployment_over_etcd_opens_whole() -> Result<()> {
    if !tests::installed::program("etcd") {
        return Ok(());
    }
    let scratch = unpack("hosts")?;
    let dir = scratch.path().join("hosts");
    let hosts = Hosts::new(&Build::current(), &dir)?;
    let records: BTreeMap<String, String> =
        serde_json::from_slice(&std::fs::read(dir.join(RECORDS))?)?;
    let writes: Vec<_> = records.into_iter().map(|(path, text)| Write::put(&path, text)).collect();
    hosts.etcd.store(ETCD_PREFIX)?.write(&[], &writes)?.context("nothing was compared")?;
    open_hosts(hosts)
}

/// The release must not take a node's newer files for damaged ones.
fn check_release_refuses(release: &Build, node: &Path) -> Result<()> {
    let listing = || -> Result<Vec<u8>> {
        Ok(Command::new("find").arg(node).args(["-printf", "%p %s %T@\n"]).output()?.stdout)
    };
    let (before, control) = (listing()?, format!("127.0.0.1:{}", free_port_pair()?));
    let mut command = release.command();
    command.args(["node", "--name=a1", "--az=a", "--listen=127.0.0.1:0", "--control", &control]);
    let output = command.arg("--dir").arg(node).output()?;
    let said = String::from_utf8_lossy(&output.stderr);
    ensure!(!output.status.success() && said.contains("has format 6"), "{said}");
    ensure!(!before.is_empty() && listing()? == before, "the release changed the directory");
    Ok(())
}

/// Unlike the archive, these have the release's caches and lock files, and etcd's own data.
#[cfg(feature = "suites")]
#[test]
#[ignore = "needs the binaries of 0.1.0: make test-upgrade"]
fn with_release_0_1_what_it_has_just_written_opens_in_place() -> Result<()> {
    let (release, dir) = (Build::released_0_1()?, scratch()?);
    crash_dev(&release, &dir.path().join("dev"))?;
    open_dev(&dir.path().join("dev"))?.sixfold("verify-volume")?;
    check_release_refuses(&release, &dir.path().join("dev/nodes/a1"))?;
    open_hosts(crash_hosts(&release, &dir.path().join("hosts"))?)
}
