//! Compares replicas with the writer: every table's checksum and definition, in snapshots at one place of the binary log.
//!
//! The writer calls each replica's relay, and they exchange lines of JSON. The replica holds its replay and says so.
//! The writer takes its snapshot and sends the place. The replica replays up to there, takes its own, and goes on.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::path::Path;
use std::sync::Mutex;
use std::time::{Duration, Instant};

use anyhow::{Context as _, anyhow, ensure};
use mysql_seam::binlog_number;
use mywire::identifier;
use serde::Serialize;
use serde::de::DeserializeOwned;
use tls::Channel;

use crate::catalog::lock;
use crate::host::Shared;
use crate::progress::{Place, Progress};
use crate::server::{Reconnecting, Session};
use crate::storage::Storage;

pub const PREAMBLE: [u8; 16] = *b"sixfold verify 1";
/// What differs is compared so often, after this pause.
const ROUNDS: usize = 4;
const PAUSE: Duration = Duration::from_secs(1);
/// The longest that each step holds a replica's replay.
const STEP_WITHIN: Duration = Duration::from_secs(5);
const LINE_BYTES_MAX: u64 = 256 << 20;
/// Each server keeps its own statistics, logs, replication position and times of events.
const TABLES: &str = "
    SELECT table_schema, table_name, IF(table_type = 'SEQUENCE', 'sequence', 'table') FROM information_schema.tables
    WHERE table_type IN ('BASE TABLE', 'SYSTEM VERSIONED', 'SEQUENCE') AND table_schema <> 'performance_schema'
      AND NOT (table_schema = 'mysql' AND table_name RLIKE '_stats$|_log$|^gtid_slave_pos|^event$')";

/// By description, such as ``table `shop`.`orders` ``. `None` if it could not be read.
type Checksums = BTreeMap<String, Option<String>>;

/// How one replica compares.
#[derive(Default)]
pub struct Findings {
    pub equal: u64,
    pub differences: Vec<String>,
    pub unsettled: Vec<String>,
}

/// The writer's side.
pub fn compare(dir: &Path, storage: &Storage, (name, relay): (&str, &str)) -> Findings {
    let mut findings = Findings::default();
    let mut suspects: Option<BTreeSet<String>> = None;
    // The writer's checksums in each round, and whether no DDL or XA statement ran meanwhile.
    let (mut rounds, mut failure) = (Vec::new(), None);
    for _ in 0..ROUNDS {
        let before = storage.activity().ok().filter(|activity| activity.is_quiet());
        match exchange(dir, relay, suspects.as_ref()) {
            Ok((ours, theirs)) => {
                let is_equal = |table: &&String| {
                    ours.get(*table) == theirs.get(*table) && ours[*table].is_some()
                };
                findings.equal += ours.keys().filter(is_equal).count() as u64;
                let unequal = ours.keys().chain(theirs.keys()).filter(|table| !is_equal(table));
                if suspects.insert(unequal.cloned().collect()).is_empty() {
                    return findings;
                }
                rounds.push((ours, before.is_some() && before == storage.activity().ok()));
            }
            Err(error) => failure = Some(error),
        }
        std::thread::sleep(PAUSE);
    }
    if let Some(error) = failure.filter(|_| rounds.len() < 2) {
        findings.unsettled.push(format!("replica {name}: {error:#}"));
        return findings;
    }
    for table in suspects.unwrap_or_default() {
        let value = rounds[0].0.get(&table);
        let is_steady = rounds.iter().all(|(ours, _)| ours.get(&table) == value);
        // A snapshot does not cover sequences.
        let was_calm = table.starts_with("table") && rounds.iter().any(|(_, is_calm)| *is_calm);
        let is_certain = value != Some(&None) && (is_steady || was_calm);
        let list = if is_certain { &mut findings.differences } else { &mut findings.unsettled };
        list.push(format!("{table} on replica {name}"));
    }
    findings
}

fn exchange(
    dir: &Path,
    relay: &str,
    only: Option<&BTreeSet<String>>,
) -> anyhow::Result<(Checksums, Checksums)> {
    let replica =
        daemon::relay::connect(relay, None).with_context(|| format!("cannot reach {relay}"))?;
    (&replica).write_all(&PREAMBLE)?;
    replica.socket().set_read_timeout(Some(STEP_WITHIN))?;
    let held: Result<(), String> =
        receive(&replica).context("no answer; is it of an earlier release?")?;
    held.map_err(|why| anyhow!(why))?;
    let begun = Instant::now();
    let mut session = snapshot(dir, None)?;
    let status = session.query("SHOW STATUS LIKE 'binlog_snapshot_%'")?.rows;
    let value = |row: usize| status.get(row)?.get(1)?.as_deref();
    let file = value(0).and_then(|name| binlog_number(name.as_bytes()));
    let place: Place = file
        .zip(value(1).and_then(|at| at.parse().ok()))
        .context("the writer has no binary log")?;
    send(&replica, &(place, only))?;
    let ours = checksums(&mut session, only)?;
    // The replica's cache may be cold.
    replica.socket().set_read_timeout(Some(20 * (begun.elapsed() + STEP_WITHIN)))?;
    let theirs: Result<Checksums, String> = receive(&replica)?;
    Ok((ours, theirs.map_err(|why| anyhow!(why))?))
}

/// The replica's side.
pub fn answer(writer: &Channel, dir: &Path, shared: &Shared) {
    let work = || {
        let current = lock(&shared.replica).clone();
        let current = current.and_then(|(progress, number)| Some((progress.upgrade()?, number)));
        let (progress, number) = current.context("it runs no server")?;
        let hold = Hold::take(&progress)?;
        writer.clear_deadline()?;
        writer.socket().set_read_timeout(Some(STEP_WITHIN))?;
        send(writer, &Ok::<(), String>(()))?;
        let (place, only): (Place, Option<BTreeSet<String>>) = receive(writer)?;
        hold.replay_to(place)?;
        let mut session = snapshot(dir, number)?;
        drop(hold);
        checksums(&mut session, only.as_ref())
    };
    send(writer, &work().map_err(|error| format!("{error:#}"))).ok(); // the writer may have gone
}

/// Limits a server's replay until it is dropped.
struct Hold<'a>(&'a Mutex<Progress>);

impl<'a> Hold<'a> {
    fn take(progress: &'a Mutex<Progress>) -> anyhow::Result<Hold<'a>> {
        let mut locked = lock(progress);
        ensure!(locked.limit.is_none(), "another comparison is running");
        locked.limit = Some(locked.place);
        Ok(Hold(progress))
    }

    fn replay_to(&self, place: Place) -> anyhow::Result<()> {
        lock(self.0).limit = Some(place);
        let begun = Instant::now();
        loop {
            std::thread::sleep(Duration::from_millis(10));
            let progress = lock(self.0);
            ensure!(progress.stopped.is_none(), "it is starting a new server");
            ensure!(
                progress.place <= place && begun.elapsed() < STEP_WITHIN,
                "it is not at the writer's position"
            );
            if progress.place == place && progress.is_idle() {
                return Ok(());
            }
        }
    }
}

impl Drop for Hold<'_> {
    fn drop(&mut self) {
        lock(self.0).limit = None;
    }
}

fn snapshot(dir: &Path, server: Option<u64>) -> Result<Session, mywire::Error> {
    let mut session = Reconnecting::new(dir, server).open()?;
    session.query(
        "SET old_mode = '', sql_quote_show_create = 1, time_zone = '+00:00', \
         lock_wait_timeout = 5; SET SESSION TRANSACTION ISOLATION LEVEL REPEATABLE READ; \
         START TRANSACTION WITH CONSISTENT SNAPSHOT; SAVEPOINT unlocked",
    )?;
    Ok(session)
}

fn checksums(session: &mut Session, only: Option<&BTreeSet<String>>) -> anyhow::Result<Checksums> {
    let mut found = Checksums::new();
    for row in session.query(TABLES)?.rows {
        let [Some(database), Some(table), Some(kind)] = &row[..] else { continue };
        let name = format!("{}.{}", identifier(database), identifier(table));
        let description = format!("{kind} {name}");
        if only.is_none_or(|only| only.contains(&description)) {
            let sum = session.query(&format!("CHECKSUM TABLE {name} EXTENDED"))?;
            let definition =
                session.query(&format!("SHOW CREATE TABLE {name}")).unwrap_or_default();
            session.query("ROLLBACK TO unlocked")?;
            let both = sum.get("Checksum").zip(definition.get("Create Table"));
            found.insert(
                description,
                both.map(|(sum, definition)| format!("{sum} {}", digest(definition))),
            );
        }
    }
    Ok(found)
}

/// Leaves out the counter, and the partitions, which a server may add by itself.
fn digest(definition: &str) -> u32 {
    let words = definition.split("\n PARTITION BY").take(1).flat_map(|table| table.split(' '));
    let kept = words.filter(|word| !word.starts_with("AUTO_INCREMENT="));
    kept.fold(0, |sum, word| crc32c::crc32c_append(sum, word.as_bytes()))
}

fn send(mut peer: &Channel, value: &impl Serialize) -> anyhow::Result<()> {
    Ok(peer.write_all((serde_json::to_string(value)? + "\n").as_bytes())?)
}

/// Each side sends one line and then waits, so no buffered bytes are lost.
fn receive<T: DeserializeOwned>(peer: &Channel) -> anyhow::Result<T> {
    let mut line = String::new();
    BufReader::new(peer.take(LINE_BYTES_MAX)).read_line(&mut line)?;
    Ok(serde_json::from_str(&line)?)
}
