//! Global databases under faults.

mod separate;

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use backup::source::{LiveCluster, Reader};
use bytes::Bytes;
use registry::{FollowerAction, FollowerRequest, GlobalChange, RegionState};
use tests::cluster::PATIENCE;
use tests::cluster::regions::Regions;
use tests::hard::value;
use tests::metrics::metric_in;
use tests::{Ledger, Moments, Options, rounds};
use types::{GroupId, Lsn, PageKey};

use super::{EAST, NOTES, TWO, WEST, ask_unreplicated, lose_primary, note, up};
use crate::backup::assert_refused;

const NORTH: usize = 2;

type Pages = BTreeMap<(GroupId, PageKey), Bytes>;

/// About a megabyte of log that does not compress.
const NOISE: &str =
    "insert into noise select sha512(random()::text::bytea) from generate_series(1, 8000)";

/// Every page of a region's volume and the position as of which they were read, if that did not move meanwhile.
fn pages(regions: &Regions, region: usize) -> Result<(Lsn, Pages)> {
    let control = regions.control(region)?;
    let volume = control.volume(regions.own(region)?.volume.context("a volume")?)?;
    let (cluster, from) = (volume.cluster, wire::Speaker::Control);
    let party = link::Party { cluster, from, az: None, az_latency: Duration::ZERO };
    let mut reader = Reader::new(LiveCluster::new(control, party, volume.id))?;
    let (mut pages, mut read_point) = (BTreeMap::new(), None);
    for group in (0..reader.groups()).map(GroupId) {
        let mut from = PageKey::MIN;
        while from != PageKey::MAX {
            let chunk = reader.scan(group, from, 4 << 20)?;
            ensure!(
                *read_point.get_or_insert(chunk.read_point) == chunk.read_point,
                "it is being written"
            );
            from = chunk.to;
            pages.extend(chunk.pages.into_iter().map(|(key, page)| ((group, key), page)));
        }
    }
    Ok((read_point.context("a chunk")?, pages))
}

fn assert_same_pages(regions: &Regions) -> Result<()> {
    let (east, west) = regions.wait_for("both regions are read at one position", || {
        let (east, west) = (pages(regions, EAST)?, pages(regions, WEST)?);
        Ok((east.0 == west.0).then_some((east.1, west.1)))
    })?;
    assert!(east.len() > 1000 && east.keys().any(|(group, _)| group.0 > 1));
    let differing =
        east.iter().filter(|(key, page)| west.get(*key) != Some(*page)).map(|(key, _)| key);
    assert_eq!(differing.take(5).collect::<Vec<_>>(), Vec::<&(GroupId, PageKey)>::new());
    assert_eq!(east.len(), west.len());
    Ok(())
}

fn replicating_node(regions: &Regions, region: usize) -> Result<String> {
    regions.wait_for("a node replicates", || Ok(regions.own(region)?.node))
}

/// Bytes of log that a region's sending node holds in `memory` or on `disk`.
fn held(regions: &Regions, region: usize, place: &str) -> Result<f64> {
    let name = format!("sixfold_replication_held_{place}_bytes");
    metric_in(&regions.dir(region), &replicating_node(regions, region)?, &name, "")
}

#[test]
fn pages_are_the_same_after_growth_lost_nodes_and_local_failovers() -> Result<()> {
    let regions = up(&TWO, Options::with(&["--group-size=8MB", "--replicas=1"]))?;
    let (cluster, volume) = (&regions.cluster, regions.own(WEST)?.volume);
    regions.writer(EAST)?.batch_execute("create table noise(bytes bytea)")?;
    let ledger = Ledger::start(regions.port(WEST), 0, 2).paced();
    for _ in 0..rounds(1, 3) {
        for region in [WEST, EAST] {
            // The follower or the source, with the rest of its zone.
            let node = replicating_node(&regions, region)?;
            let zone = ["1", "2"].map(|number| format!("{}/{}{number}", TWO[region], &node[..1]));
            zone.iter().try_for_each(|name| cluster.kill(name, "KILL"))?;
            (0..6).try_for_each(|_| regions.writer(EAST)?.batch_execute(NOISE).context("noise"))?;
            regions.wait_until_current(WEST, 1)?;
            zone.iter().try_for_each(|name| cluster.start(name))?;
        }
        let writer = regions.own(EAST)?.writer.context("a writer")?;
        cluster.kill(&writer.name, "KILL")?;
        regions.wait_until(EAST, "another instance writes", |own| {
            own.writer.as_ref().is_some_and(|new| new.ready && new.epoch > writer.epoch)
        })?;
        cluster.start(&writer.name)?;
        ledger.wait_for_progress(20, PATIENCE)?;
        regions.wait_until(EAST, "it is a replica", |own| own.replicas == 1)?;
    }
    // An epoch without records, and a timeline that is never used.
    let promises = ledger.stop();
    ["writer", "replica-1"].iter().try_for_each(|name| cluster.kill(name, "KILL"))?;
    let control = regions.control(EAST)?;
    let info = control.volume(regions.own(EAST)?.volume.context("a volume")?)?;
    let (name, timelines) =
        ("writer".parse()?, protocol::Timelines::NextAfterOr(types::Timeline(1)));
    let from = wire::Speaker::Instance { name, volume: info.id };
    let party = link::Party { cluster: info.cluster, from, az: None, az_latency: Duration::ZERO };
    volume::open_volume(&control, &info, None, timelines, &party, &mut |_| (), &|| false)?;
    cluster.start("writer")?;
    note(&regions, EAST, "last")?;
    regions.wait_for_replica(WEST, NOTES, "last")?;
    promises.verify(&mut regions.replica(WEST)?)?;

    cluster.kill("writer", "TERM")?;
    assert_same_pages(&regions)?;
    assert_eq!(regions.own(WEST)?.volume, volume, "it was seeded again");
    Ok(())
}

#[test]
fn a_switchover_survives_the_crash_of_either_control_plane_at_any_step() -> Result<()> {
    let regions = up(&TWO, Options::with(&["--region-latency=80"]))?;
    let ledgers = [EAST, WEST].map(|at| Ledger::start(regions.port(at), at as i32, 1).paced());
    let (mut moments, mut primary) = (Moments::default(), EAST);
    for round in 0..rounds(2, 10) {
        ledgers.iter().try_for_each(|ledger| ledger.wait_for_progress(5, PATIENCE))?;
        let (to, term) = (1 - primary, regions.view(primary)?.config.term());
        regions.wait_until_current(to, term)?;
        let (control, change) =
            (regions.control(primary)?, GlobalChange::Switchover { target: TWO[to].to_owned() });
        control.change_global("main", &change)?;
        moments.pause(800);
        let victim = format!("{}/control", TWO[if round % 2 == 0 { primary } else { to }]);
        regions.cluster.kill(&victim, "KILL")?;
        regions.cluster.start(&victim)?;
        // It goes on, or is cancelled if the target is away for too long.
        primary = regions.wait_for("one region writes", || {
            let own = [regions.own(EAST)?, regions.own(WEST)?];
            let writes = own.iter().position(|own| own.writer.as_ref().is_some_and(|of| of.ready));
            Ok(writes.filter(|at| {
                own[1 - *at].state == RegionState::Secondary && own[0].term == own[1].term
            }))
        })?;
    }
    ledgers.iter().try_for_each(|ledger| ledger.wait_for_progress(5, PATIENCE))?;
    for ledger in ledgers {
        ledger.stop().verify(&mut regions.writer(primary)?)?;
    }
    // Commits of a second writer would have been set aside.
    ensure!(regions.own(EAST)?.kept.is_empty() && regions.own(WEST)?.kept.is_empty());
    Ok(())
}

#[test]
fn a_follower_opens_its_volume_again_after_a_late_request_for_an_epoch() -> Result<()> {
    let regions = up(&TWO, Options::default())?;
    let volume = regions.wait_until_current(WEST, 1)?.volume.context("a volume")?;
    let (west, node) = (regions.control(WEST)?, replicating_node(&regions, WEST)?.parse()?);
    let open = |generation| {
        let request = FollowerRequest { node, volume, generation, action: FollowerAction::Open };
        west.follower_request(&request).ok()
    };
    let unused = (0..10).find_map(open).context("no generation is the current one")?.epoch;
    regions.wait_for("the follower opens the volume again", || {
        Ok((west.volume(volume)?.epoch > unused).then_some(()))
    })?;
    note(&regions, EAST, "later")?;
    regions.wait_for_replica(WEST, NOTES, "later")
}

#[test]
fn a_stalled_switchover_excludes_other_operations_and_is_cancelled_without_its_target() -> Result<()>
{
    let regions = up(&TWO, Options::default())?;
    let cluster = &regions.cluster;
    let signal_nodes = |signal: &str| {
        let nodes = ["a1", "a2", "b1", "b2", "c1", "c2"];
        nodes.iter().try_for_each(|node| cluster.kill(&format!("west/{node}"), signal))
    };
    let before = regions.wait_until_current(WEST, 1).and_then(|_| regions.view(EAST))?.config;
    signal_nodes("STOP")?;
    note(&regions, EAST, "a")?;
    let change = GlobalChange::Switchover { target: "west".to_owned() };
    regions.control(EAST)?.change_global("main", &change)?;
    let is_switching = |at| {
        regions.wait_for("both regions know of the switchover", || {
            let east = regions.view(at)?.status("east").cloned();
            Ok(east.filter(|east| east.switching_to.is_some() && east.writer.is_none()))
        })
    };
    is_switching(WEST)?;
    let others: [&[&str]; 4] = [
        &["global", "switchover", "--to=east"],
        &["global", "failover", "--to=west", "--allow-data-loss"],
        &["global", "remove-region", "west"],
        &["global", "rpo-limit", "5s"],
    ];
    for arguments in others {
        assert_refused(cluster.try_sixfold(arguments)?, "in the middle of a switchover");
    }

    cluster.kill("east/control", "KILL")?;
    cluster.start("east/control")?;
    is_switching(EAST)?;
    regions.wait_for("east hears west", || {
        Ok(regions.view(EAST)?.status("west").filter(|west| west.is_reachable()).map(drop))
    })?;
    cluster.kill("west/control", "KILL")?;
    let own =
        regions.wait_until(EAST, "it is cancelled", |own| own.state == RegionState::Primary)?;
    assert!(own.problem.is_some_and(|why| why.contains("was cancelled")));
    note(&regions, EAST, "b")?;
    assert_eq!(regions.view(EAST)?.config, before);
    signal_nodes("CONT")?;
    cluster.start("west/control")?;
    regions.wait_for_replica(WEST, NOTES, "a b")
}

#[test]
fn region_kills_lose_nothing_older_than_the_reported_rpo() -> Result<()> {
    let mut regions = up(&TWO, Options::with(&["--region-latency=80"]))?;
    let (mut moments, count) = (Moments::default(), rounds(1, 10));
    for round in 0..count as usize {
        let from = round % 2;
        let lost = lose_primary(&regions, (from, round as i32), || {
            moments.pause(500);
            Ok(())
        })?;
        regions.cluster.start(TWO[from])?;
        let own = regions.wait_until_current(from, round as u64 + 2)?;
        ensure!(lost == 0 || !own.kept.is_empty(), "{lost} commits are lost and not kept");
    }
    // The roles outlast a restart of everything.
    regions.cluster.down()?;
    regions.cluster.resume()?;
    note(&regions, EAST, "after")?;
    regions.wait_for_replica(1 - count as usize % 2, NOTES, "after")
}

#[test]
fn a_partition_raises_the_rpo_and_its_limit_holds_commits_without_a_local_failover() -> Result<()> {
    let regions = up(&TWO, Options::with(&["--replicas=1"]))?;
    // Without commits the RPO stays current too.
    regions.wait_until_current(WEST, 1)?;
    regions.global(&["rpo-limit", "3s"])?;
    regions.wait_for("the limit applies", || Ok(regions.view(EAST)?.rpo_limit()))?;
    let (writer, mut client) = (regions.own(EAST)?.writer, regions.writer(EAST)?);
    regions.wan.set_cut(true);
    regions.wait_for("both regions report it", || {
        let (east, west) = (regions.view(EAST)?.rpo(), regions.own(WEST)?.rpo_ms);
        Ok((east > Some(Duration::from_secs(6)) && west > Some(6_000)).then_some(()))
    })?;
    let gauge = |at, name: &str| {
        metric_in(&regions.dir(at), "control", &format!("sixfold_global_{name}"), "region=\"west\"")
    };
    regions.wait_for("the metrics show it", || {
        let rpo = gauge(EAST, "rpo_milliseconds")?.min(gauge(WEST, "rpo_milliseconds")?);
        Ok((rpo > 6_000.0 && gauge(EAST, "reachable")? == 0.0).then_some(()))
    })?;
    assert_refused(
        regions.try_sixfold(EAST, &["global", "switchover", "--to=west"])?,
        "unreachable",
    );
    let findings = String::from_utf8(regions.try_sixfold(EAST, &["doctor"])?.stdout)?;
    assert!(
        findings.contains("region west of ") && findings.contains(" is unreachable"),
        "{findings}"
    );
    let commit =
        std::thread::spawn(move || client.batch_execute("insert into notes values ('held')"));
    std::thread::sleep(Duration::from_secs(6));
    assert!(!commit.is_finished(), "the commit was not held");
    regions.wan.set_cut(false);
    commit.join().expect("no panic")?;
    assert_eq!(regions.own(EAST)?.writer, writer);
    regions.wait_for("the lag is known again", || {
        Ok((gauge(WEST, "lag_milliseconds")? >= 0.0).then_some(()))
    })?;
    regions.wait_for_replica(WEST, NOTES, "held")
}

#[test]
fn held_log_outlasts_the_nodes_own_and_beyond_its_limit_the_region_is_seeded_again() -> Result<()> {
    let environment = [
        ("SIXFOLD_LOG_RETAIN", "2MB"),
        ("SIXFOLD_FLUSH_SIZE", "1MB"),
        ("SIXFOLD_REPLICATION_HOLD", "16MB"),
    ];
    let environment = environment.map(|(name, value)| (name.to_owned(), value.to_owned())).to_vec();
    let regions = up(&TWO, Options { environment, ..Options::default() })?;
    regions.writer(EAST)?.batch_execute("create table noise(bytes bytea)")?;
    // Writes in the primary region until the files that hold the log meet a condition.
    let write_until = |at: usize, what: &str, condition: &dyn Fn(f64) -> bool| {
        let mut writer = regions.writer(at)?;
        regions.wait_for(what, || {
            writer.batch_execute(NOISE)?;
            assert!(held(&regions, at, "memory")? <= f64::from(5 << 20));
            std::thread::sleep(Duration::from_millis(200));
            Ok(condition(held(&regions, at, "disk")?).then_some(()))
        })
    };
    let exceed_hold = |at| {
        write_until(at, "log is held on disk", &|bytes| bytes > 0.0)?;
        write_until(at, "the hold is given up", &|bytes| bytes == 0.0)
    };
    // Returns the secondary's report once its replica has all rows.
    let caught_up = |at: usize| {
        let rows = "select count(*)::text from noise";
        regions.wait_for_replica(
            at,
            rows,
            &value::<String>(&mut regions.writer(1 - at)?, rows)?,
        )?;
        regions.own(at)
    };
    let first = regions.wait_until_current(WEST, 1)?.volume;
    regions.wan.set_cut(true);
    write_until(EAST, "log is held on disk", &|bytes| bytes > f64::from(6 << 20))?;
    regions.wan.set_cut(false);
    assert_eq!(caught_up(WEST)?.volume, first);
    regions.wait_for("the files are deleted", || {
        Ok((held(&regions, EAST, "disk")? == 0.0).then_some(()))
    })?;

    regions.wan.set_cut(true);
    exceed_hold(EAST)?;
    regions.wan.set_cut(false);
    assert_ne!(caught_up(WEST)?.volume, first);
    assert_eq!(regions.control(WEST)?.volumes()?.len(), 1, "the out-of-date volume is deleted");

    // An old primary returns exactly at the fork, when its hold has expired.
    let old = regions.own(EAST)?.volume;
    regions.cluster.kill("writer", "TERM")?;
    regions.wait_until_current(WEST, 1)?;
    regions.cluster.kill("east", "KILL")?;
    regions.global(&["failover", "--to=west", "--allow-data-loss"])?;
    exceed_hold(WEST)?;
    regions.cluster.start("east")?;
    let east = caught_up(EAST)?;
    assert!(east.volume != old && east.kept.is_empty(), "{east:?}");
    Ok(())
}

#[test]
fn three_regions_rejoin_behind_and_beyond_a_fork_and_an_operator_decides_a_conflict() -> Result<()>
{
    let backups = tempfile::tempdir()?;
    let backup = format!("--backup=file://{}", backups.path().display());
    let regions = up(&["east", "west", "north"], Options::with(&[&backup]))?;
    let cluster = &regions.cluster;
    cluster.sixfold(&["snapshot", "create", "empty"])?;
    assert_refused(
        cluster.try_sixfold(&["volume", "rewind", "main", "--snapshot=empty"])?,
        "cannot be rewound",
    );

    // North is behind the fork, and east exactly at it: neither copies anything.
    let volumes = || [EAST, NORTH].map(|at| regions.own(at).ok().and_then(|own| own.volume));
    let before = volumes();
    cluster.kill("north", "KILL")?;
    note(&regions, EAST, "a")?;
    cluster.kill("writer", "TERM")?;
    regions.wait_until_current(WEST, 1)?;
    cluster.kill("east", "KILL")?;
    regions.global(&["failover", "--to=west", "--allow-data-loss"])?;
    note(&regions, WEST, "b")?;
    ["north", "east"].iter().try_for_each(|region| cluster.start(region))?;
    [EAST, NORTH].iter().try_for_each(|at| regions.wait_for_replica(*at, NOTES, "a b"))?;
    assert_eq!(volumes(), before);

    // East and north are promoted, each unaware of the other.
    regions.wan.set_cut(true);
    cluster.kill("west", "KILL")?;
    for at in [EAST, NORTH] {
        regions.global(&["failover", "--to", regions.names[at], "--allow-data-loss"])?;
        note(&regions, at, regions.names[at])?;
    }
    regions.wan.set_cut(false);
    for (at, other) in [(NORTH, "east"), (EAST, "north")] {
        regions.wait_for("both regions see the conflict", || {
            Ok(regions.view(at)?.status(other).filter(|other| other.conflict).map(drop))
        })?;
    }
    assert_refused(cluster.try_sixfold(&["global", "switchover", "--to=east"])?, "diverged");
    regions.global(&["failover", "--to=north", "--allow-data-loss"])?;
    cluster.start("west")?;
    [EAST, WEST].iter().try_for_each(|at| regions.wait_for_replica(*at, NOTES, "a b north"))?;
    assert_eq!(ask_unreplicated(&regions, EAST, NOTES)?, "a b east");

    // A region that is removed goes on alone.
    regions.global(&["remove-region", "west"])?;
    regions.wait_for("west writes", || {
        let status = regions.control(WEST)?.status()?.instances.into_iter().map(|of| of.heartbeat);
        let mut writers = status.filter(|of| of.role == registry::InstanceRole::Writer);
        Ok(writers.find(|of| of.state == "ready"))
    })?;
    note(&regions, WEST, "west")?;
    assert_eq!(value::<String>(&mut regions.writer(EAST)?, NOTES)?, "a b north");
    assert_eq!(value::<String>(&mut regions.writer(WEST)?, NOTES)?, "a b north west");
    Ok(())
}
