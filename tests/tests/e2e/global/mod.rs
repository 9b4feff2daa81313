//! Global databases: two regions of real processes, with proxies between them that can be cut.

#[cfg(feature = "suites")]
mod full;

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use anyhow::{Context as _, Result, ensure};
use postgres::error::SqlState;
use registry::{OpenVolume, RegionState};
use tests::cluster::regions::Regions;
use tests::cluster::{PATIENCE, connect_to, free_port_pair};
use tests::hard::value;
use tests::{Ledger, Options, rounds};

use crate::backup::assert_refused;

const EAST: usize = 0;
const WEST: usize = 1;
const TWO: [&str; 2] = ["east", "west"];

fn up(names: &[&'static str], options: Options) -> Result<Regions> {
    let regions = Regions::up(names, options)?;
    let mut writer = regions.writer(EAST)?;
    Ledger::create(&mut writer)?;
    writer.batch_execute("create table notes(note text); create table timed(round int, n int)")?;
    Ok(regions)
}

fn note(regions: &Regions, through: usize, text: &str) -> Result<()> {
    Ok(regions.writer(through)?.execute("insert into notes values ($1)", &[&text]).map(drop)?)
}

const NOTES: &str = "select string_agg(note, ' ' order by note) from notes";

/// Switches between the first two regions under a ledger that writes through both global endpoints.
fn switch_over(regions: &Regions, count: u64) -> Result<()> {
    let ledgers = [EAST, WEST].map(|at| Ledger::start(regions.port(at), at as i32, 1).paced());
    let volumes = || -> Result<_> { Ok([regions.own(EAST)?.volume, regions.own(WEST)?.volume]) };
    let before = volumes()?;
    for _ in 0..count {
        ledgers.iter().try_for_each(|ledger| ledger.wait_for_progress(5, PATIENCE))?;
        let view = regions.view(EAST)?;
        let (to, term) = (if view.is_primary() { WEST } else { EAST }, view.config.term());
        regions.wait_until_current(to, term)?;
        let done = regions.global(&["switchover", "--to", TWO[to]])?;
        assert_eq!(
            (&done["switchover"]["to"], &done["switchover"]["term"]),
            (&TWO[to].into(), &(term + 1).into())
        );
        eprintln!("{done}");
    }
    ledgers.iter().try_for_each(|ledger| ledger.wait_for_progress(5, PATIENCE))?;
    for ledger in ledgers {
        ledger.stop().verify(&mut regions.writer(WEST)?)?;
    }
    assert_eq!(volumes()?, before, "a switchover copies nothing");
    Ok(())
}

/// Kills the primary under load, after `meanwhile`, and promotes the other of the first two regions. It must have every
/// commit that its RPO promised. Returns how many later ones it lacks.
fn lose_primary(
    regions: &Regions,
    (from, round): (usize, i32),
    meanwhile: impl FnOnce() -> Result<()>,
) -> Result<usize> {
    let (to, term) = (1 - from, regions.view(from)?.config.term());
    let (mut client, is_over) = (regions.writer(from)?, AtomicBool::new(false));
    let write = || {
        let mut acknowledged: Vec<(Instant, SystemTime)> = Vec::new();
        let sql = |n| format!("insert into timed values ({round}, {n})");
        while !is_over.load(Ordering::SeqCst)
            && client.batch_execute(&sql(acknowledged.len())).is_ok()
        {
            acknowledged.push((Instant::now(), SystemTime::now()));
            std::thread::sleep(Duration::from_millis(10));
        }
        acknowledged
    };
    let (acknowledged, killed) = std::thread::scope(|scope| {
        let writing = scope.spawn(write);
        let count = format!("select count(*) > 5 from timed where round = {round}");
        let killed = regions.wait_for_replica(to, &count, "true");
        let killed = killed.and_then(|()| regions.wait_until_current(to, term));
        let killed =
            killed.and_then(|_| meanwhile()).and_then(|()| regions.cluster.kill(TWO[from], "KILL"));
        is_over.store(true, Ordering::SeqCst);
        (writing.join().expect("no panic"), killed)
    });
    killed?;

    let (asked, own) = (Instant::now(), regions.own(to)?);
    let safe_before = asked - Duration::from_millis(own.rpo_ms.context("an RPO")?);
    let safe_time =
        UNIX_EPOCH + Duration::from_micros(own.safe_before_us.context("a time")?.try_into()?);
    let promised =
        acknowledged.iter().filter(|(at, time)| *at < safe_before || *time < safe_time).count();
    assert!(promised > 0, "the RPO promises nothing");
    assert_refused(
        regions.try_sixfold(EAST, &["global", "failover", "--to", TWO[to]])?,
        "has every commit acknowledged before",
    );
    assert_eq!(regions.own(to)?.state, RegionState::Secondary);
    eprintln!("{}", regions.global(&["failover", "--to", TWO[to], "--allow-data-loss"])?);

    let sql = "select count(*), coalesce(max(n) + 1, 0) from timed where round = $1";
    let row = regions.writer(to)?.query_one(sql, &[&round])?;
    let (count, past_last) =
        (usize::try_from(row.get::<_, i64>(0))?, usize::try_from(row.get::<_, i32>(1))?);
    ensure!(
        count == past_last && count >= promised,
        "{count} commits up to {past_last}; {promised} promised"
    );
    Ok(acknowledged.len().saturating_sub(count))
}

/// Answers a query on the newest volume that a region has kept its unreplicated commits in.
fn ask_unreplicated(regions: &Regions, region: usize, query: &str) -> Result<String> {
    let status = regions.global(&["status"])?;
    let kept = status["regions"][region]["unreplicated"].as_array().and_then(|kept| kept.last());
    let name =
        kept.and_then(|kept| kept["volume"].as_str()).with_context(|| format!("{status:#}"))?;
    regions.wait_for("the volume has its name", || {
        Ok(regions.control(region)?.volumes()?.into_iter().find(|volume| volume.name == name))
    })?;
    let port = free_port_pair()?;
    let served =
        regions.try_sixfold(region, &["dev", "serve", name, "--port", &port.to_string()])?;
    ensure!(served.status.success(), "{served:?}");
    let answer = value(&mut connect_to(port)?, query)?;
    regions.try_sixfold(region, &["dev", "serve", name, "--stop"])?;
    Ok(answer)
}

fn refuses_bad_input(regions: &Regions) -> Result<()> {
    let before = regions.view(EAST)?.config;
    let west = regions.control(WEST)?;
    let closed = format!("--region-control=127.0.0.1:{}", free_port_pair()?);
    let taken = format!("--region-control={}", west.address());
    let cases: [(usize, &[&str], &str); 11] = [
        (EAST, &["global", "switchover", "--to", "south"], "its regions are east, west"),
        (EAST, &["global", "failover", "--to", "south", "--allow-data-loss"], "no region `south`"),
        (WEST, &["global", "switchover", "--to", "east"], "already the primary"),
        (EAST, &["global", "add-region", "south", &closed], "unreachable"),
        (EAST, &["global", "add-region", "south", &taken], "already region west"),
        (EAST, &["global", "add-region", "far away", &closed], "not a valid region name"),
        (EAST, &["global", "remove-region", "east"], "is the primary"),
        (EAST, &["global", "create", "other", "--region", "east"], "already region east"),
        (EAST, &["global", "status", "--name", "a/b"], "no global database"),
        (EAST, &["global", "rpo-limit", "5ms"], "at least 2s"),
        (WEST, &["volume", "delete", "main", "--force"], "belongs to global database"),
    ];
    for (region, arguments, cause) in cases {
        assert_refused(regions.try_sixfold(region, arguments)?, cause);
    }
    let open = OpenVolume { instance: "replica-1".to_owned(), expected_epoch: None };
    let refusal = west
        .open_volume(regions.own(WEST)?.volume.context("a volume")?, &open)
        .expect_err("a secondary");
    assert!(refusal.to_string().contains("the primary region is east"), "{refusal}");
    assert_eq!(regions.view(EAST)?.config, before);
    Ok(())
}

/// Bad input, switchovers, then a partition, a failover and a rejoin, on one cluster.
#[test]
fn a_global_database_switches_over_fails_over_and_keeps_unreplicated_commits() -> Result<()> {
    let regions = up(&TWO, Options::with(&["--region-latency=20"]))?;
    note(&regions, WEST, "a")?;
    regions.wait_for_replica(WEST, NOTES, "a")?;
    let refused = regions.replica(WEST)?.batch_execute("delete from notes").expect_err("read-only");
    assert_eq!(refused.code(), Some(&SqlState::READ_ONLY_SQL_TRANSACTION));
    refuses_bad_input(&regions)?;

    switch_over(&regions, rounds(2, 10))?;

    lose_primary(&regions, (EAST, 0), || {
        regions.wan.set_cut(true);
        note(&regions, EAST, "unreplicated")
    })?;
    note(&regions, WEST, "b")?;
    // Alone, it cannot know whether it is still the primary.
    regions.cluster.start("east")?;
    regions.wait_until(EAST, "east waits", |own| own.state == RegionState::Waiting)?;
    regions.wan.set_cut(false);
    regions.wait_until_current(EAST, regions.view(WEST)?.config.term())?;
    note(&regions, EAST, "c")?;
    regions.wait_for_replica(EAST, NOTES, "a b c")?;
    assert_eq!(ask_unreplicated(&regions, EAST, NOTES)?, "a unreplicated");
    assert_eq!(regions.wan.plaintext_connections(), 0);
    Ok(())
}
