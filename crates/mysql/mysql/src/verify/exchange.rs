//! What a comparison of a replica with the writer needs: snapshots at one place of the binary log, and lines of JSON.

use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::sync::Mutex;
use std::time::{Duration, Instant};

use anyhow::{Context as _, ensure};
use mysql_seam::binlog_number;
use serde::Serialize;
use serde::de::DeserializeOwned;
use tls::Channel;

use crate::catalog::lock;
use crate::compare;
use crate::dialect::Dialect;
use crate::progress::{Place, Progress};
use crate::server::Session;

const LINE_BYTES_MAX: u64 = 256 << 20;

/// Limits a server's replay until it is dropped.
pub struct Hold<'a>(&'a Mutex<Progress>);

impl<'a> Hold<'a> {
    pub fn take(progress: &'a Mutex<Progress>) -> anyhow::Result<Hold<'a>> {
        let mut locked = lock(progress);
        ensure!(locked.limit.is_none(), "another comparison is running");
        locked.limit = Some(locked.place);
        Ok(Hold(progress))
    }

    pub fn replay_to(&self, place: Place, within: Duration) -> anyhow::Result<()> {
        lock(self.0).limit = Some(place);
        let begun = Instant::now();
        loop {
            let progress = lock(self.0);
            ensure!(progress.stopped.is_none(), "it is starting a new server");
            ensure!(
                progress.place <= place && begun.elapsed() < within,
                "it is not at the writer's position"
            );
            if progress.place == place && progress.is_idle() {
                return Ok(());
            }
            drop(progress);
            std::thread::sleep(Duration::from_millis(2));
        }
    }
}

impl Drop for Hold<'_> {
    fn drop(&mut self) {
        lock(self.0).limit = None;
    }
}

fn prepare(session: &mut Session, dialect: &Dialect) -> Result<(), mywire::Error> {
    let prepared = session.query(&format!(
        "{}; SET sql_quote_show_create = 1, lock_wait_timeout = 5",
        compare::settings(dialect.flavor)
    ));
    prepared.map(drop)
}

/// Begins a transaction with a snapshot, and the savepoint `unlocked`.
pub fn snapshot(session: &mut Session, dialect: &Dialect) -> Result<(), mywire::Error> {
    prepare(session, dialect)?;
    session.query("START TRANSACTION WITH CONSISTENT SNAPSHOT; SAVEPOINT unlocked").map(drop)
}

/// The same on the writer, which also returns the snapshot's place.
pub fn snapshot_with_place(session: &mut Session, dialect: &Dialect) -> anyhow::Result<Place> {
    prepare(session, dialect)?;
    let status = session.query(dialect.reader.snapshot_with_place)?.rows;
    session.query("SAVEPOINT unlocked")?;
    let value = |row: usize| status.get(row)?.get(1)?.as_deref();
    let file = value(0).and_then(|name| binlog_number(name.as_bytes()));
    file.zip(value(1).and_then(|at| at.parse().ok())).context("the writer has no binary log")
}

pub fn send(mut peer: &Channel, value: &impl Serialize) -> anyhow::Result<()> {
    Ok(peer.write_all((serde_json::to_string(value)? + "\n").as_bytes())?)
}

/// Each side sends one line and then waits, so no buffered bytes are lost.
pub fn receive<T: DeserializeOwned>(peer: &Channel) -> anyhow::Result<T> {
    let mut line = String::new();
    BufReader::new(peer.take(LINE_BYTES_MAX)).read_line(&mut line)?;
    Ok(serde_json::from_str(&line)?)
}
