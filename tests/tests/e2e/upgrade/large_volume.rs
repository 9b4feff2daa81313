//! A volume of many groups in a real etcd: the single record of 0.1.0 is split by the first change.

use std::fmt::Write as _;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use control::meta::{MetaError, MetaStore, Write};
use registry::{Client, LimitVolume, VolumeInfo};
use tests::cluster::PATIENCE;
use tests::rounds;

use super::hosts::{ETCD_PREFIX, Hosts};
use super::{Build, Cluster as _, refused, scratch};

const VOLUME: &str = "00000000000000000000000000000007";
/// 128 TiB in groups of 10 GiB.
const GROUPS_OF_128_TIB: u64 = 13_108;

/// Numbers that look random (splitmix64).
fn mix(number: u64) -> u64 {
    let number = number.wrapping_add(1).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    let number = (number ^ number >> 30).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let number = (number ^ number >> 27).wrapping_mul(0x94d0_49bb_1331_11eb);
    number ^ number >> 31
}

/// Each node's name and disk, by zone; a node has a hundred segments.
fn nodes(groups: u64) -> Vec<Vec<(String, String)>> {
    let zone = |(at, zone): (u64, &str)| {
        let disk = |number: u64| format!("{:016x}{:016x}", mix(number * 3 + at), mix(!number - at));
        (0..(groups / 50).max(2)).map(|number| (format!("{zone}{number}"), disk(number))).collect()
    };
    (0..).zip(["a", "b", "c"]).map(zone).collect()
}

/// The volume's record as the release writes it.
fn released_record(groups: u64) -> Result<Write> {
    let (nodes, mut list) = (nodes(groups), String::new());
    for id in 0..groups {
        write!(list, r#"{{"id":{id},"membership_epoch":1,"joining":[],"former":[],"members":["#)?;
        for (at, zone) in (0..).zip(&nodes) {
            let first = mix(id * 3 + at) as usize % zone.len();
            let second = (first + 1 + mix(!id - at) as usize % (zone.len() - 1)) % zone.len();
            for (node, disk) in [&zone[first], &zone[second]] {
                let member = format!(r#""node":"{node}","assigned":"{disk}","created":"{disk}""#);
                write!(list, r#"{{{member},"since":1}},"#)?;
            }
        }
        list.pop();
        list += "]},";
    }
    list.pop();
    let record = format!(
        r#"{{"id":"{VOLUME}","name":"main","epoch":4,"timeline":2,"geometry_epoch":{groups},"group_bytes":10737418240,"limit_bytes":null,"initialized":true,"writer":"db-c","groups":[{list}],"pending":null,"switch":null}}"#
    );
    Ok(Write::put(&format!("volumes/{VOLUME}"), record))
}

/// Fills an empty store as the release would have.
fn fill(store: &dyn MetaStore, groups: u64) -> Result<()> {
    let node = |(name, disk): (String, String)| {
        let record = serde_json::json!({
            "name": name, "az": &name[..1], "address": "127.0.0.1:1", "http": null,
            "incarnation": disk, "pid": 1,
        });
        Write::put(&format!("nodes/{name}"), record.to_string())
    };
    let mut writes: Vec<Write> = nodes(groups).into_iter().flatten().map(node).collect();
    writes.push(Write::put("meta/format", "sixfold-control-1".to_owned()));
    writes.push(Write::put("meta/cluster", VOLUME.to_owned()));
    writes.push(released_record(groups)?);
    writes.chunks(100).try_for_each(|some| patiently(|| Ok(store.write(&[], some)?)).map(drop))
}

/// A loaded machine makes etcd late, and control processes lose their lead.
fn patiently<T>(attempt: impl Fn() -> Result<T>) -> Result<T> {
    let started = Instant::now();
    loop {
        match attempt() {
            Err(_) if started.elapsed() < PATIENCE => {
                std::thread::sleep(Duration::from_millis(100))
            }
            outcome => return outcome,
        }
    }
}

fn client(hosts: &Hosts, name: &str) -> Client {
    Client::new(&format!("127.0.0.1:{}", hosts.port(name)))
}

fn volume(hosts: &Hosts, control: &str) -> Result<VolumeInfo> {
    patiently(|| Ok(client(hosts, control).volume(VOLUME.parse()?)?)).with_context(|| hosts.logs())
}

fn set_limit(hosts: &Hosts, control: &str, bytes: u64) -> Result<VolumeInfo> {
    let wish = LimitVolume { limit_bytes: Some(bytes) };
    let set = patiently(|| Ok(client(hosts, control).limit_volume(VOLUME.parse()?, &wish)?));
    set.with_context(|| hosts.logs())
}

fn format(store: &dyn MetaStore) -> Result<String> {
    let mut found = patiently(|| Ok(store.read("meta/format")?))?.records;
    Ok(found.pop_first().context("a format")?.1.value)
}

#[test]
fn a_released_record_of_many_groups_is_split_and_read_back_whole() -> Result<()> {
    if !tests::installed::program("etcd") {
        return Ok(());
    }
    // More than etcd is asked for at once.
    let groups = rounds(2_100, GROUPS_OF_128_TIB);
    let (current, dir) = (Build::current(), scratch()?);
    let mut hosts = Hosts::new(&current, dir.path())?;
    let store = hosts.etcd.store(ETCD_PREFIX)?;
    fill(&*store, groups)?;
    hosts.start(&current, "control-a")?;
    let before = volume(&hosts, "control-a")?;
    ensure!(before.groups.len() as u64 == groups && format(&*store)? == "sixfold-control-1");

    set_limit(&hosts, "control-a", 1 << 50)?;
    ensure!(format(&*store)? == "sixfold-control-2");
    hosts.stop("control-a")?;
    hosts.start(&current, "control-b")?;
    let after = set_limit(&hosts, "control-b", 1 << 51)?;
    ensure!(after == VolumeInfo { limit_bytes: Some(1 << 51), ..before }, "the volume differs");
    let records = patiently(|| Ok(store.read("")?))?.records;
    let head = &records[&format!("volumes/{VOLUME}")];
    let stored = records.iter().filter(|(path, _)| path.starts_with("groups/"));
    let untouched = stored.filter(|(_, group)| group.revision < head.revision).count();
    ensure!(untouched as u64 == groups && head.value.len() < 1000, "{untouched} {}", head.value);
    Ok(())
}

#[test]
fn etcd_refuses_the_single_record_of_a_volume_with_enough_groups() -> Result<()> {
    if !tests::installed::program("etcd") {
        return Ok(());
    }
    let etcd = tests::Etcd::start()?;
    let store = etcd.store("/limit")?;
    let fits = |groups| {
        let record = [released_record(groups)?];
        patiently(|| match store.write(&[], &record) {
            Err(MetaError::Refused(error)) => Ok(Err(format!("{error:#}"))),
            written => Ok(Ok(written?)),
        })
    };
    // Only because it is compressed: the text has 10 MB.
    ensure!(fits(GROUPS_OF_128_TIB)?.is_ok());
    let refusal = fits(GROUPS_OF_128_TIB * 4)?.err().context("etcd has taken it")?;
    ensure!(refusal.contains("too large") || refusal.contains("larger than max"), "{refusal}");
    Ok(())
}

#[test]
#[ignore = "needs the binaries of 0.1.0: make test-upgrade"]
fn with_release_0_1_a_control_process_shares_a_small_store_and_never_leads_a_split_one()
-> Result<()> {
    for (groups, splits) in [(256, false), (257, true)] {
        let (release, current, dir) = (Build::released_0_1()?, Build::current(), scratch()?);
        let mut hosts = Hosts::new(&current, dir.path())?;
        let store = hosts.etcd.store(ETCD_PREFIX)?;
        fill(&*store, groups)?;
        hosts.start(&release, "control-a")?;
        set_limit(&hosts, "control-a", 1 << 50)?;
        hosts.stop("control-a")?;
        hosts.start(&current, "control-b")?;
        let before = volume(&hosts, "control-b")?;
        hosts.start(&release, "control-a")?;
        ensure!(volume(&hosts, "control-a")? == before, "it does not redirect to the leader");

        let after = set_limit(&hosts, "control-b", 1 << 51)?;
        ensure!(after.groups == before.groups);
        hosts.stop("control-b")?;
        if splits {
            let log = hosts.log_dir().join("control-a.log");
            patiently(|| {
                let refuses = std::fs::read_to_string(&log)?.contains("sixfold-control-2");
                refuses.then_some(()).with_context(|| hosts.logs())
            })?;
            let listed = client(&hosts, "control-a").volumes().map_err(anyhow::Error::from);
            refused(listed, "no control process leads")?;
            hosts.stop("control-a")?;
            hosts.start(&current, "control-a")?;
        }
        ensure!(volume(&hosts, "control-a")? == after, "the volume differs");
    }
    Ok(())
}
