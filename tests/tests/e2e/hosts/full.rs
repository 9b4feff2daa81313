//! The writer's host is half alive: it loses large packets, its disk hangs, or it hears no other host. The first host
//! also leads the control plane and etcd, which makes that worse.

use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use postgres::{Client, NoTls};
use tests::checks::old_sessions::OldSessions;
use tests::cluster::PATIENCE;
use tests::cluster::systemd::eventually;
use tests::hosts::{HOSTS, is};
use tests::{Hosts, Ledger};

use super::WRITE;

const SICK: &str = "host1";
const HEALTHY: [&str; 2] = ["host2", "host3"];

fn connect(hosts: &Hosts, through: &[&str]) -> Result<Client> {
    hosts.as_client(|| Ok(hosts.clients_through(through, WRITE).connect(NoTls)?))
}

/// Restarts the other hosts' etcd members and control processes until the sick one leads both.
fn lead_on_the_sick_host(hosts: &mut Hosts) -> Result<()> {
    let begun = Instant::now();
    while let [_, Some(leader)] = hosts.leaders()
        && leader != SICK
    {
        ensure!(begun.elapsed() < PATIENCE, "{SICK} never leads etcd");
        hosts.stop(leader, "etcd").ok(); // it ends by raising the signal again
        hosts.wait_until("another member leads", |_| hosts.leaders()[1] != Some(leader))?;
        hosts.launch(leader, "etcd")?;
        // Time to rejoin, so that the next stop leaves a majority.
        std::thread::sleep(Duration::from_secs(3));
    }
    while let [Some(leader), _] = hosts.leaders()
        && leader != SICK
    {
        ensure!(begun.elapsed() < PATIENCE, "{SICK} is never elected");
        hosts.stop(leader, "control")?;
        hosts.wait_until("another process leads", |_| hosts.leaders()[0] != Some(leader))?;
        hosts.launch(leader, "control")?;
    }
    let follow = |status: &_| is(status, "db2", "replica") && is(status, "db3", "replica");
    hosts.wait_until("the replicas follow", follow)?;
    println!("leaders of the control plane and of etcd: {:?}", hosts.leaders());
    Ok(())
}

/// A session on the instance that has replaced the sick host's.
fn successor(hosts: &Hosts) -> Result<Client> {
    let begun = Instant::now();
    loop {
        // The sick host's own server would not answer a query.
        let is_replaced = |status: &_| is(status, "db2", "writer") || is(status, "db3", "writer");
        hosts.wait_until("another host writes", is_replaced)?;
        match connect(hosts, &HEALTHY) {
            Err(_) if begun.elapsed() < PATIENCE => {}
            outcome => return outcome,
        }
    }
}

fn old_sessions(hosts: &Hosts) -> Result<OldSessions> {
    let mut sessions = OldSessions::prepare(&mut connect(hosts, &HOSTS)?)?;
    for host in HOSTS {
        sessions.open(&format!("through {host}"), || connect(hosts, &[host]))?;
    }
    Ok(sessions)
}

#[test]
fn commits_resume_while_the_writers_host_loses_large_packets() -> Result<()> {
    if !tests::installed::program("nft") {
        return Ok(());
    }
    let Some(mut hosts) = Hosts::start()? else { return Ok(()) };
    lead_on_the_sick_host(&mut hosts)?;
    Ledger::create(&mut connect(&hosts, &HOSTS)?)?;
    let config = hosts.clients_through(&HEALTHY, WRITE);
    let ledger = hosts.as_client(|| Ok(Ledger::connecting(&config, 0, 2).paced()))?;
    ledger.wait_for_progress(20, PATIENCE)?;
    let mut bulk = connect(&hosts, &[SICK])?;
    HEALTHY.into_iter().try_for_each(|other| hosts.network.lose_large(SICK, other))?;
    // Only the sick host's nodes get these records.
    std::thread::spawn(move || {
        bulk.batch_execute("create table t as select generate_series(1, 2000)")
    });
    let paused = ledger.longest_pause(|| {
        successor(&hosts)?;
        ledger.wait_for_progress(20, PATIENCE)
    });
    let (pause, ()) = paused.with_context(|| hosts.logs())?;
    println!("commits paused for {pause:?}");
    // Twice the promised limit. A recovery that relies on the sick host takes minutes.
    ensure!(pause < Duration::from_secs(60), "commits paused for {pause:?}\n{}", hosts.logs());
    ledger.stop().verify(&mut connect(&hosts, &HEALTHY)?)?;
    HEALTHY.into_iter().try_for_each(|other| hosts.network.pass_large(other))?;
    hosts.wait_until("the old writer is a replica", |status| is(status, "db1", "replica"))?;
    hosts.sixfold(&["node", "wait"])?;
    hosts.sixfold(&["verify-volume"]).map(drop)
}

#[test]
fn an_etcd_leader_that_loses_large_packets_replicates_a_long_record_and_a_failover() -> Result<()> {
    if !["nft", "curl", "sysctl"].into_iter().all(tests::installed::program) {
        return Ok(());
    }
    let Some(mut hosts) = Hosts::start()? else { return Ok(()) };
    HOSTS.into_iter().try_for_each(|host| hosts.network.configure_tcp(host))?;
    lead_on_the_sick_host(&mut hosts)?;
    HEALTHY.into_iter().try_for_each(|other| hosts.network.lose_large(SICK, other))?;
    let begun = Instant::now();
    // Every later change waits behind this one.
    eventually(|| hosts.put_in_etcd(HEALTHY[0], 6_000))?;
    hosts.stop(SICK, "compute")?;
    successor(&hosts)?.batch_execute("create table t as select generate_series(1, 2000)")?;
    println!("another host has committed after {:?}", begun.elapsed());
    Ok(())
}

#[test]
fn sessions_end_through_every_router_when_the_disk_of_the_writers_host_hangs() -> Result<()> {
    let Some(mut hosts) = Hosts::start_with_disk()? else { return Ok(()) };
    lead_on_the_sick_host(&mut hosts)?;
    let sessions = old_sessions(&hosts)?;
    let frozen = hosts.disk.as_ref().context("it has a disk")?.freeze()?;
    let begun = Instant::now();
    let mut successor = successor(&hosts)?;
    println!("failover after {:?}", begun.elapsed());
    let took = sessions.check_ended(&mut successor).with_context(|| hosts.logs())?;
    println!("all sessions ended {took:?} later");
    connect(&hosts, &[SICK]).context("that host's router leads to the new writer")?;
    drop(frozen);
    hosts.wait_until("the old writer is a replica", |status| is(status, "db1", "replica")).map(drop)
}

#[test]
fn sessions_end_through_every_router_when_the_writers_host_hears_no_other() -> Result<()> {
    let Some(hosts) = Hosts::start()? else { return Ok(()) };
    let sessions = old_sessions(&hosts)?;
    HEALTHY.into_iter().try_for_each(|other| hosts.network.lose(other, SICK))?;
    let took = sessions.check_ended(&mut successor(&hosts)?).with_context(|| hosts.logs())?;
    println!("all sessions ended {took:?} after the failover");
    hosts.network.mend()?;
    hosts.wait_until("the old writer is a replica", |status| is(status, "db1", "replica")).map(drop)
}
