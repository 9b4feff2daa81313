//! Three hosts set up as the guide tells, from its example files: clients on a fourth reach them, zones are restarted
//! one after the other, and cables are pulled.

mod full;

use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use postgres::NoTls;
use serde_json::Value;
use tests::cluster::{PATIENCE, Question, sixfold_binary};
use tests::hosts::{HOSTS, deploy, is};
use tests::{Hosts, Ledger};

/// The routers' ports, to write and to read.
const WRITE: u16 = 5432;
const READ: u16 = 5433;

/// The instance that writes, and takes writes.
fn writer(status: &Value) -> Option<String> {
    let instances = status["instances"].as_array()?;
    let writer = instances.iter().find(|i| i["role"] == "writer" && i["state"] == "ready")?;
    Some(writer["name"].as_str()?.to_owned())
}

/// Clients that write through the routers.
fn follow(hosts: &Hosts, first: i32) -> Result<Ledger> {
    let config = hosts.clients(WRITE);
    let ledger = hosts.as_client(|| Ok(Ledger::connecting(&config, first, 4).paced()))?;
    ledger.wait_for_progress(100, PATIENCE).with_context(|| hosts.logs())?;
    Ok(ledger)
}

#[test]
fn zones_are_restarted_one_by_one_while_clients_elsewhere_write_and_read() -> Result<()> {
    let Some(mut hosts) = Hosts::start()? else { return Ok(()) };
    let (write, read) = (hosts.clients(WRITE), hosts.clients(READ));
    hosts.as_client(|| Ledger::create(&mut write.connect(NoTls)?))?;
    // Nobody is let in without the password.
    let refused = hosts.as_client(|| {
        let mut config = hosts.clients(WRITE);
        Ok(config.password("wrong").connect(NoTls).err().map(|error| format!("{error:?}")))
    })?;
    ensure!(refused.as_ref().is_some_and(|why| why.contains("28P01")), "{refused:?}");

    // Rules for clients that change count without a restart.
    let rules = hosts.rules("host1")?;
    let closed = format!("host all app all reject\n{rules}");
    for (rules, lets_in) in [(&closed, false), (&rules, true)] {
        hosts.change_rules("host1", rules)?;
        let began = Instant::now();
        while hosts.as_client(|| Ok(write.connect(NoTls).is_ok()))? != lets_in {
            ensure!(began.elapsed() < PATIENCE, "these rules do not count:\n{rules}");
        }
    }

    let ledger = follow(&hosts, 0)?;
    for host in HOSTS {
        hosts.sixfold(&["node", "wait"])?;
        for node in ["node-1", "node-2"] {
            hosts.stop(host, node)?;
        }
        ledger.wait_for_progress(100, PATIENCE).context("with a zone away")?;
        for node in ["node-1", "node-2"] {
            hosts.launch(host, node)?;
        }
    }
    hosts.sixfold(&["node", "wait"])?;
    ensure!(ledger.errors() == 0, "{} statements failed\n{}", ledger.errors(), hosts.logs());
    let promises = ledger.stop();
    hosts.as_client(|| {
        promises.verify(&mut write.connect(NoTls)?)?;
        let started = Instant::now();
        let mut reader = loop {
            // A replica that lags is spared for a while.
            let mut reader = read.connect(NoTls)?;
            if reader.query_one("select pg_is_in_recovery()", &[])?.get(0) {
                break reader;
            }
            ensure!(started.elapsed() < PATIENCE, "readers are led to the writer");
            std::thread::sleep(Duration::from_millis(100));
        };
        while promises.verify(&mut reader).is_err() {
            ensure!(started.elapsed() < PATIENCE, "the replica does not follow");
            std::thread::sleep(Duration::from_millis(100));
        }
        Ok(())
    })?;
    hosts.sixfold(&["verify-volume"]).map(drop)
}

#[test]
fn a_writers_host_that_is_cut_off_or_hears_no_other_is_replaced_and_gets_a_replica() -> Result<()> {
    let Some(hosts) = Hosts::start()? else { return Ok(()) };
    let write = hosts.clients(WRITE);
    hosts.as_client(|| Ledger::create(&mut write.connect(NoTls)?))?;
    let count = || -> Result<i64> {
        let sql = "select count(*) from ledger_a";
        hosts.as_client(|| Ok(write.connect(NoTls)?.query_one(sql, &[])?.get(0)))
    };
    for (round, is_deaf) in [(0, false), (1, true)] {
        let ledger = follow(&hosts, round * 10)?;
        let status = hosts.wait_until("somebody writes", |status| writer(status).is_some())?;
        let old = writer(&status).context("a writer")?;
        let host = old.replace("db", "host");
        let session = hosts.superuser(&host)?;
        if is_deaf {
            // Clients reach it still, and it is heard by all.
            let others = HOSTS.iter().filter(|other| **other != host);
            others.into_iter().try_for_each(|other| hosts.network.lose(other, &host))?;
        } else {
            hosts.network.cut(&host)?;
        }
        hosts.wait_until("another host writes", |status| {
            writer(status).is_some_and(|writer| writer != old)
        })?;
        let question = Question::ask(session);
        ledger.wait_for_progress(100, PATIENCE).with_context(|| hosts.logs())?;
        let promises = ledger.stop();
        let before = count()?;
        hosts.network.mend()?;
        hosts.wait_until("the old writer is a replica", |status| is(status, &old, "replica"))?;
        question.was_never_answered()?;
        hosts.as_client(|| promises.verify(&mut write.connect(NoTls)?))?;
        let after = count()?;
        ensure!(before == after, "{} late rows of the old writer", after - before);
    }
    hosts.sixfold(&["node", "wait"])?;
    hosts.sixfold(&["verify-volume"]).map(drop)
}

#[test]
fn systemd_has_no_complaint_about_the_units() -> Result<()> {
    let units = tempfile::tempdir()?;
    let mut check = Command::new("systemd-analyze");
    check.arg("verify");
    for entry in std::fs::read_dir(deploy().join("systemd"))? {
        let path = entry?.path();
        let name = path.file_name().context("a file")?.to_string_lossy().into_owned();
        // Where the program is installed there; what is wrong otherwise is said on standard error only.
        let program = sixfold_binary().display().to_string();
        let text = std::fs::read_to_string(&path)?.replace("/usr/local/bin/sixfold", &program);
        // The tests' etcd is not installed either, and systemd only checks that there is a program.
        let text = text.replace("/usr/bin/etcd", &program);
        let copy = units.path().join(name);
        std::fs::write(&copy, text)?;
        check.arg(copy);
    }
    let Ok(output) = check.output() else {
        eprintln!("skipped: systemd-analyze is not installed");
        return Ok(());
    };
    let said = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.success() && !said.contains("sixfold"), "{said}");
    Ok(())
}
