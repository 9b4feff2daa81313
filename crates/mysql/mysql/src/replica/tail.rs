//! Reads the writer's binary log from the volume, from a pin on.

use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context as _, bail, ensure};
use innodb::keys::{self, CHUNK_BYTES, Key};
use mysql_seam::binlog_number;
use types::Lsn;
use volume::Route;

use super::binlog::{Group, Splitter, TOO_LARGE};
use crate::activity::Activity;
use crate::catalog::lock;
use crate::progress::Place;
use crate::storage::Storage;

/// Chunks in the first request as of a position, and in the later ones.
const FIRST_CHUNKS: u32 = 4;
const MORE_CHUNKS: u32 = 64;
/// A server that has crashed does not name its successor's file, so that is searched for.
const SEARCH_EVERY: Duration = Duration::from_millis(200);
const RESET: &str = "the binary log was purged or reset";

/// Marks an error after which the same read may succeed.
#[derive(Debug)]
pub struct Unreachable;

impl std::fmt::Display for Unreachable {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("cannot read the binary log from storage")
    }
}

pub struct Tail {
    storage: Arc<Storage>,
    /// As of the pin.
    pub activity: Activity,
    /// The log's number, and its file in the volume.
    number: u64,
    file: u64,
    pub splitter: Splitter,
    /// As of where the file was read to its end, and as of where it had no successor.
    pub read_at: Lsn,
    newest_at: Lsn,
    searched: Instant,
}

impl Tail {
    /// Begins after the last whole group at the pin. Those are the groups that recovery commits.
    pub fn open(storage: &Arc<Storage>) -> anyhow::Result<Tail> {
        let (number, file) = lock(&storage.catalog).binlogs().pop().context(RESET)?;
        let route = storage.first_route()?;
        let mut tail = Tail {
            storage: Arc::clone(storage),
            activity: storage.activity()?,
            number,
            file,
            splitter: Splitter::default(),
            read_at: route.read_point,
            newest_at: route.read_point,
            searched: Instant::now(),
        };
        while tail.read(&route, MORE_CHUNKS, &mut |_, _| Ok(()))? {}
        ensure!(tail.splitter.format.is_some(), "the writer is beginning a new binary log");
        Ok(tail)
    }

    /// The end of what has been read.
    pub fn place(&self) -> Place {
        (self.number, self.splitter.length())
    }

    /// Passes on the groups up to the route's read point, each with its end.
    pub fn advance(
        &mut self,
        route: &Route,
        take: &mut dyn FnMut(Group, Place) -> anyhow::Result<()>,
    ) -> anyhow::Result<()> {
        let (at, before) = (route.read_point, self.place());
        loop {
            let mut chunks = FIRST_CHUNKS;
            while self.read_at < at && self.read(route, chunks, take)? {
                ensure!(!self.splitter.is_in_large_group(), TOO_LARGE);
                chunks = MORE_CHUNKS;
            }
            self.read_at = at;
            if self.place() != before {
                self.searched = Instant::now();
            }
            let is_due = self.splitter.is_rotated || self.searched.elapsed() >= SEARCH_EVERY;
            if self.newest_at == at || !is_due || !self.find_next(route)? {
                return Ok(());
            }
        }
    }

    /// Returns whether the file may go on.
    fn read(
        &mut self,
        route: &Route,
        chunks: u32,
        take: &mut dyn FnMut(Group, Place) -> anyhow::Result<()>,
    ) -> anyhow::Result<bool> {
        let first = (self.splitter.length() / CHUNK_BYTES as u64) as u32;
        let mut wanted = vec![keys::activity(), Key::File(self.file).encode()];
        wanted.extend((first..first + chunks).map(|chunk| Key::Chunk(self.file, chunk).encode()));
        let pages = self.storage.read_at(route, &wanted).context(Unreachable)?;
        if let Some(why) = self.activity.obstacle(Activity::decode(pages[0].as_deref())) {
            bail!(why);
        }
        ensure!(pages[1].as_deref().and_then(binlog_number) == Some(self.number), RESET);
        for chunk in pages[2..].iter().map(|chunk| chunk.as_deref().unwrap_or_default()) {
            let new = chunk.get(self.splitter.length() as usize % CHUNK_BYTES..).context(RESET)?;
            for group in self.splitter.take(new).context("the binary log is malformed")? {
                let end = (self.number, group.end);
                take(group, end)?;
            }
            if chunk.len() < CHUNK_BYTES {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Goes on to the next file, if there is one. A group that a crash has cut short is dropped, as by recovery.
    fn find_next(&mut self, route: &Route) -> anyhow::Result<bool> {
        let (later, mut found) = (Key::File(self.file + 1).encode()..keys::catalog().end, None);
        let scanned = self.storage.scan_at(route, later, &mut |key, path| {
            if let (Some(Key::File(file)), Some(number)) = (Key::decode(&key), binlog_number(&path))
            {
                found.get_or_insert((number, file));
            }
            Ok(())
        });
        scanned.context(Unreachable)?;
        self.searched = Instant::now();
        let Some((number, file)) = found else {
            self.newest_at = route.read_point;
            return Ok(false);
        };
        ensure!(number == self.number + 1, RESET);
        (self.number, self.file) = (number, file);
        self.splitter = Splitter::default();
        self.read_at = Lsn::ZERO;
        Ok(true)
    }
}
