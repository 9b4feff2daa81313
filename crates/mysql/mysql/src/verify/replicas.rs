//! Compares replicas with the writer: every table's checksum and definition, in snapshots at one place of the binary log.
//!
//! The writer calls each replica's relay, and they exchange lines of JSON. The replica holds its replay and says so.
//! The writer takes its snapshot and sends the place. The replica replays up to there, takes its own, and goes on.

use std::collections::{BTreeMap, BTreeSet};
use std::io::Write as _;
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context as _, anyhow};
use tls::Channel;

use super::exchange::{Hold, receive, send, snapshot, snapshot_with_place};
use crate::catalog::lock;
use crate::compare::{Chunk, Table, TableName, quoted};
use crate::dialect::{self, Dialect};
use crate::host::Shared;
use crate::progress::Place;
use crate::server::{Reconnecting, Session};
use crate::storage::Storage;

pub const PREAMBLE: [u8; 16] = *b"sixfold verify 1";
/// What differs is compared so often, after this pause.
const ROUNDS: usize = 4;
const PAUSE: Duration = Duration::from_secs(1);
/// The longest that each step holds a replica's replay.
const STEP_WITHIN: Duration = Duration::from_secs(5);
/// A pattern follows, for the tables in which each server keeps its own statistics, logs and replication position.
const TABLES: &str = "
    SELECT table_schema, table_name, IF(table_type = 'SEQUENCE', 'sequence', 'table') FROM information_schema.tables
    WHERE table_type IN ('BASE TABLE', 'SYSTEM VERSIONED', 'SEQUENCE') AND table_schema <> 'performance_schema'
      AND NOT (table_schema = 'mysql' AND table_name RLIKE";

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
    let (mut findings, dialect) = (Findings::default(), dialect::of(lock(&storage.catalog).flavor));
    let mut suspects: Option<BTreeSet<String>> = None;
    // The writer's checksums in each round, and whether no DDL or XA statement ran meanwhile.
    let (mut rounds, mut failure) = (Vec::new(), None);
    for _ in 0..ROUNDS {
        let before = storage.activity().ok().filter(|activity| activity.is_quiet());
        match exchange(dir, dialect, relay, suspects.as_ref()) {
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
    dialect: &Dialect,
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
    let mut session = Reconnecting::new(dir, None).open()?;
    let place = snapshot_with_place(&mut session, dialect)?;
    send(&replica, &(place, only))?;
    let ours = checksums(&mut session, dialect, only)?;
    // The replica's cache may be cold.
    replica.socket().set_read_timeout(Some(20 * (begun.elapsed() + STEP_WITHIN)))?;
    let theirs: Result<Checksums, String> = receive(&replica)?;
    Ok((ours, theirs.map_err(|why| anyhow!(why))?))
}

/// The replica's side.
pub fn answer(writer: &Channel, dir: &Path, shared: &Shared) {
    let dialect = dialect::of(*lock(&shared.flavor));
    let work = || {
        let current = lock(&shared.replica).clone();
        let current = current.and_then(|(progress, number)| Some((progress.upgrade()?, number)));
        let (progress, number) = current.context("it runs no server")?;
        let hold = Hold::take(&progress)?;
        writer.clear_deadline()?;
        writer.socket().set_read_timeout(Some(STEP_WITHIN))?;
        send(writer, &Ok::<(), String>(()))?;
        let (place, only): (Place, Option<BTreeSet<String>>) = receive(writer)?;
        hold.replay_to(place, STEP_WITHIN)?;
        let mut session = Reconnecting::new(dir, number).open()?;
        snapshot(&mut session, dialect)?;
        drop(hold);
        checksums(&mut session, dialect, only.as_ref())
    };
    send(writer, &work().map_err(|error| format!("{error:#}"))).ok(); // the writer may have gone
}

/// `None` if the table is gone.
fn checksum(
    session: &mut Session,
    dialect: &Dialect,
    name: &TableName,
) -> anyhow::Result<Option<String>> {
    if dialect.reader.has_table_checksums {
        let sum = session.query(&format!("CHECKSUM TABLE {} EXTENDED", quoted(name)))?;
        return Ok(sum.get("Checksum").map(str::to_owned));
    }
    let Some(table) = Table::describe(session, name)? else { return Ok(None) };
    match session.query(&table.checksum(&Chunk::default(), table.stored())?) {
        Ok(sum) => Ok(Some(format!("{:?}", sum.rows))),
        // DDL has replaced the table since the snapshot.
        Err(error) if error.code().is_some() => Ok(None),
        Err(error) => Err(error.into()),
    }
}

fn checksums(
    session: &mut Session,
    dialect: &Dialect,
    only: Option<&BTreeSet<String>>,
) -> anyhow::Result<Checksums> {
    let mut found = Checksums::new();
    for row in session.query(&format!("{TABLES} '{}')", dialect.reader.own_tables))?.rows {
        let [Some(database), Some(table), Some(kind)] = &row[..] else { continue };
        let name = (database.clone(), table.clone());
        let description = format!("{kind} {}", quoted(&name));
        if only.is_none_or(|only| only.contains(&description)) {
            let sum = checksum(session, dialect, &name)?;
            let definition =
                session.query(&format!("SHOW CREATE TABLE {}", quoted(&name))).unwrap_or_default();
            session.query("ROLLBACK TO unlocked")?;
            let both = sum.zip(definition.get("Create Table"));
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
