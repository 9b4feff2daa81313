//! Compares one chunk of a table on a replica with the writer's, in snapshots at one place of the binary log.
//!
//! The replica holds its replay, calls the writer's relay and names the chunk. The writer takes its snapshot and sends
//! the place. The replica replays up to there, takes its own and says so. The writer then sends what it has found.

use std::io::Write as _;
use std::path::Path;
use std::sync::Mutex;
use std::time::Duration;

use anyhow::{Context as _, Result, anyhow};
use serde::{Deserialize, Serialize};
use tls::Channel;

use super::exchange::{Hold, receive, send, snapshot, snapshot_with_place};
use crate::compare::{Chunk, Key, Sql as _, Table, TableName};
use crate::dialect::Dialect;
use crate::progress::{Place, Progress};
use crate::server::Session;

pub const PREAMBLE: [u8; 16] = *b"sixfold chunks 1";
const CHUNK_ROWS: u64 = 5000;
/// Replay is held while the replica waits for the place.
const PLACE_WITHIN: Duration = Duration::from_millis(250);
const ANSWER_WITHIN: Duration = Duration::from_secs(10);

#[derive(PartialEq, Eq, Serialize, Deserialize)]
struct Found {
    shape: String,
    chunk: Chunk,
    checksum: Vec<Vec<String>>,
}

/// How a chunk compares.
pub enum Verdict {
    /// With its last key, unless it is the last chunk.
    Same(Option<Key>),
    Different,
    /// The writer has no such table, or cannot read it in time.
    Skipped,
}

/// A table without a usable key is one chunk, and is left out if reading it exceeds the limits.
fn describe(session: &mut Session, dialect: &Dialect, name: &TableName) -> Result<Option<Table>> {
    session.query(dialect.reader.chunk_limits)?;
    Ok(Table::describe(session, name)?.filter(|table| !table.is_sequence))
}

fn read(session: &mut Session, table: &Table, chunk: Chunk) -> Result<Found> {
    let checksum = session.rows(&table.checksum(&chunk, table.stored())?)?;
    Ok(Found { shape: table.shape(), chunk, checksum })
}

/// The writer's side.
pub fn answer(replica: &Channel, dir: &Path, dialect: &Dialect) -> Result<()> {
    replica.clear_deadline()?;
    replica.socket().set_read_timeout(Some(ANSWER_WITHIN))?;
    let mut session = crate::server::Reconnecting::new(dir, None).open()?;
    send(replica, &())?;
    let (name, after): (TableName, Option<Key>) = receive(replica)?;
    send(replica, &snapshot_with_place(&mut session, dialect)?)?;
    receive::<()>(replica)?;
    let work = || {
        let table = describe(&mut session, dialect, &name)?.context("no such table")?;
        let chunk = table.chunk(&mut session, after, CHUNK_ROWS)?;
        read(&mut session, &table, chunk)
    };
    send(replica, &{ work }().ok())
}

/// The replica's side.
pub fn compare(
    relay: &str,
    dialect: &Dialect,
    (session, progress): (&mut Session, &Mutex<Progress>),
    (name, after): (&TableName, Option<&Key>),
) -> Result<Verdict> {
    let writer = daemon::relay::connect(relay, None)?;
    (&writer).write_all(&PREAMBLE)?;
    writer.socket().set_read_timeout(Some(ANSWER_WITHIN))?;
    receive::<()>(&writer).map_err(|error| anyhow!(Unsupported).context(error))?;
    let hold = Hold::take(progress)?;
    writer.socket().set_read_timeout(Some(PLACE_WITHIN))?;
    send(&writer, &(name, after))?;
    hold.replay_to(receive::<Place>(&writer)?, PLACE_WITHIN * 4)?;
    snapshot(session, dialect)?;
    drop(hold);
    writer.socket().set_read_timeout(Some(ANSWER_WITHIN))?;
    send(&writer, &())?;
    let Some(theirs) = receive::<Option<Found>>(&writer)? else { return Ok(Verdict::Skipped) };
    let Some(table) =
        describe(session, dialect, name)?.filter(|table| table.shape() == theirs.shape)
    else {
        return Ok(Verdict::Different);
    };
    Ok(match read(session, &table, theirs.chunk.clone()) {
        Ok(ours) if ours == theirs => Verdict::Same(ours.chunk.last),
        Ok(_) => Verdict::Different,
        Err(_) => Verdict::Skipped,
    })
}

/// Marks the error from a writer that does not take such calls, as up to release 0.3.0.
#[derive(Debug)]
pub struct Unsupported;

impl std::fmt::Display for Unsupported {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("the writer does not compare chunks")
    }
}
