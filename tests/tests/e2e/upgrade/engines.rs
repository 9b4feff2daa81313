//! Processes of 0.1.0 never get a volume of another version or engine, which they would take for PostgreSQL 15.

use anyhow::{Context as _, Result, ensure};
use registry::{Client, CreateVolume, EngineVersion, VolumeInfo, WithEngine};

use super::hosts::Hosts;
use super::{Build, Cluster as _, NODES, list, scratch};

fn create(hosts: &Hosts, engine: &str, version: &str) -> Result<VolumeInfo, registry::Error> {
    let volume = CreateVolume { name: format!("v{version}"), group_bytes: None, limit_bytes: None };
    let request = WithEngine { volume, engine: EngineVersion::new(engine, version) };
    let control = Client::new(&format!("127.0.0.1:{}", hosts.port("control-a")));
    control.create_volume_with_engine(&request).map(|created| created.volume)
}

/// Repeats an attempt until it succeeds.
fn eventually<T>(hosts: &Hosts, mut attempt: impl FnMut() -> Result<T>) -> Result<T> {
    let begun = std::time::Instant::now();
    loop {
        match attempt() {
            Err(_) if begun.elapsed() < tests::cluster::PATIENCE => {}
            outcome => return outcome.with_context(|| hosts.logs()),
        }
        std::thread::sleep(std::time::Duration::from_millis(100));
    }
}

fn wait_for_log(hosts: &Hosts, name: &str, text: &str) -> Result<()> {
    eventually(hosts, || {
        let log = std::fs::read_to_string(hosts.log_dir().join(format!("{name}.log")))?;
        log.contains(text).then_some(()).with_context(|| format!("{name} has not said `{text}`"))
    })
}

#[test]
#[ignore = "needs the binaries of 0.1.0: make test-upgrade"]
fn with_release_0_1_no_process_of_it_gets_a_volume_of_another_version() -> Result<()> {
    let (release, current, dir) = (Build::released_0_1()?, Build::current(), scratch()?);
    let mut hosts = Hosts::new(&current, dir.path())?;
    hosts.start(&current, "control-a")?;
    for node in NODES {
        hosts.start(if node == "c2" { &release } else { &current }, node)?;
    }
    hosts.wait_for("node list", "six nodes are up", |listed| {
        list(&listed["nodes"]).iter().filter(|node| node["state"] == "up").count() == 6
    })?;
    for (engine, version) in [("postgresql", "18"), ("mysql", "10")] {
        let refusal = create(&hosts, engine, version).err().context("it was created")?;
        ensure!(refusal.to_string().contains("0.1.0, which these still run: c2"), "{refusal}");
    }

    // A copy of its disk from before the upgrade.
    hosts.stop("c2")?;
    let (disk, old_disk) = (dir.path().join("c2"), dir.path().join("c2.old"));
    ensure!(
        std::process::Command::new("cp").arg("-a").args([&disk, &old_disk]).status()?.success()
    );
    hosts.start(&current, "c2")?;
    eventually(&hosts, || Ok(create(&hosts, "postgresql", "18")?))?;

    // It cannot be downgraded or replaced by an empty node of the release.
    hosts.stop("c2")?;
    hosts.wipe("c2")?;
    hosts.start(&release, "c2")?;
    wait_for_log(&hosts, "c2", "cannot serve volume v18 (PostgreSQL 18)")?;
    hosts.stop("c2")?;

    // With its old disk it starts unregistered while the control plane is down, and is given no segment later.
    hosts.stop("control-a")?;
    hosts.wipe("c2").ok();
    std::fs::rename(old_disk, disk)?;
    hosts.start(&release, "c2")?;
    wait_for_log(&hosts, "c2", "serving what the directory knows")?;
    eventually(&hosts, || hosts.metric("c2", "sixfold_node_batches_total"))?;
    hosts.start(&current, "control-a")?;
    let volume = eventually(&hosts, || Ok(create(&hosts, "postgresql", "17")?))?;
    wait_for_log(&hosts, "control-a", "node c2 runs Sixfold 0.1.0; upgrade it")?;
    let held = std::process::Command::new("find").arg(dir.path().join("c2")).output()?.stdout;
    ensure!(!String::from_utf8(held)?.contains(&volume.id.to_string()), "it has a segment");

    hosts.stop("control-a")?;
    hosts.start(&release, "control-b")?;
    wait_for_log(&hosts, "control-b", "sixfold-control-2")
}
