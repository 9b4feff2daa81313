//! What a volume would hold: the pages as redo and images make them, and the tables' counters.
//!
//! A page enters the model when the server first reads it. From then on the server reads the model's page instead of the
//! file's, as it would after an eviction.

use std::collections::{BTreeMap, BTreeSet};
use std::env;
use std::fs;
use std::path::Path;

use innodb::Error;
use innodb::log::PageId;
use innodb::mysql::log::{
    BLOCK_BYTES, FILE_HEADER_BYTES, Mtr, Mtrs, Position, Record, Records, Tail,
};
use innodb::mysql::{Counters, Unlogged, page};
use innodb::page::{PAGE_BYTES, identity, is_blank, lsn};

use crate::cut::{self, Volume};
use crate::files::{self, Kind};
use crate::report::Report;

/// A bug that the tests inject, to see that they notice it.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Fault {
    /// A page is taken to be unlogged only if it has no redo since its last write, as its LSN would say.
    LsnRule,
    LostCounters,
    /// No bug, but the control: the server keeps its own files when it is cut off. What fails then is the server's fault.
    Stock,
}

pub struct Model {
    pub report: Report,
    fault: Option<Fault>,
    /// The writes that are left until the server is cut off.
    writes_left: Option<u64>,
    is_off: bool,
    /// `None` until the server first writes to its log.
    tail: Option<Tail>,
    unlogged: Unlogged,
    has_redo: BTreeSet<PageId>,
    volume: Volume,
}

impl Model {
    pub fn from_environment() -> Option<Model> {
        let fault = env::var("SIXFOLD_ORACLE_FAULT").ok().map(|fault| match fault.as_str() {
            "lsn-rule" => Fault::LsnRule,
            "lost-counters" => Fault::LostCounters,
            "stock" => Fault::Stock,
            other => panic!("unknown fault {other}"),
        });
        Some(Model {
            report: Report {
                path: env::var_os("SIXFOLD_ORACLE_REPORT")?.into(),
                ..Report::default()
            },
            fault,
            writes_left: env::var("SIXFOLD_ORACLE_CUT").ok().and_then(|count| count.parse().ok()),
            // A new data directory has no log to begin with.
            is_off: env::args().any(|argument| argument.starts_with("--initialize"))
                || fault == Some(Fault::Stock),
            tail: None,
            unlogged: Unlogged::default(),
            has_redo: BTreeSet::new(),
            volume: Volume::default(),
        })
    }

    /// Stops checking, and says why.
    fn stop(&mut self, line: &str) {
        self.report.add(line);
        self.is_off = true;
    }

    pub fn read(&mut self, bytes: &mut [u8]) {
        for read in
            bytes.chunks_mut(PAGE_BYTES).filter(|read| !self.is_off && page::is_sealed(read))
        {
            let id = identity(read);
            read.copy_from_slice(self.volume.pages.entry(id).or_insert_with(|| read.to_vec()));
            page::seal(id, read).expect("the model's page has its own identity");
        }
    }

    pub fn delete(&mut self, path: &Path) {
        let Some(PageId { space, .. }) = files::first_page(path).map(|first| identity(&first))
        else {
            return;
        };
        self.unlogged.forget(space);
        self.volume.pages.retain(|id, _| id.space != space);
    }

    /// Counts a write, and returns whether it is the one at which the server is cut off.
    fn is_last_write(&mut self) -> bool {
        let left = self.writes_left.as_mut().filter(|_| self.tail.is_some() || self.is_off);
        left.is_some_and(|left| std::mem::replace(left, left.saturating_sub(1)) == 0)
    }

    fn cut(&mut self) -> ! {
        if self.fault == Some(Fault::LostCounters) {
            self.volume.counters.clear();
        }
        self.report.finish();
        self.volume.replace_files_and_exit()
    }

    pub fn write_pages(&mut self, bytes: &[u8]) {
        for written in bytes.chunks(PAGE_BYTES).filter(|written| !is_blank(written)) {
            if self.is_off {
                return;
            }
            if self.is_last_write() {
                self.cut();
            }
            match page::is_sealed(written) {
                true => self.write_page(identity(written), written),
                false => {
                    self.stop("off a page is compressed or encrypted, or has another checksum")
                }
            }
        }
        self.report.save_now_and_then();
    }

    fn write_page(&mut self, id: PageId, written: &[u8]) {
        let needs_image = match self.fault {
            Some(Fault::LsnRule) => !self.has_redo.remove(&id),
            _ => self.unlogged.needs_image(id, written),
        };
        let stored = self.volume.pages.get(&id).map_or(&[][..], Vec::as_slice);
        let (difference, stored_lsn) = (page::difference(written, stored), lsn(stored));
        let descriptor = self.volume.pages.get(&page::descriptor_of(id));
        match difference {
            _ if needs_image => {
                self.report.images += 1;
                self.report.needless_images += u64::from(difference.is_none());
                self.volume.lsn = self.volume.lsn.max(lsn(written));
                self.volume.pages.insert(id, written.to_vec());
            }
            None => self.report.compared += 1,
            Some(_) if descriptor.is_some_and(|descriptor| page::is_free(id, descriptor)) => {
                self.report.free += 1;
            }
            Some(at) => {
                let near =
                    |page: &[u8]| page.iter().skip(at).take(16).copied().collect::<Vec<u8>>();
                self.stop(&format!(
                    "wrong {id:?} of type {:02x?} at byte {at}: written {:02x?} with LSN {}, built {:02x?} with LSN {stored_lsn}",
                    &written[24..26],
                    near(written),
                    lsn(written),
                    near(stored),
                ));
            }
        }
    }

    pub fn write_log(&mut self, path: &Path, offset: u64, bytes: &[u8]) {
        if self.fault == Some(Fault::Stock) && self.is_last_write() {
            cut::exit();
        }
        if self.is_off || is_blank(bytes) {
            return;
        }
        match self.follow_log(path, offset, bytes) {
            Ok(()) => {}
            Err(error @ Error::Unsupported(_)) => self.stop(&format!("off {error}")),
            Err(error) => self.stop(&format!("wrong {error}")),
        }
    }

    fn follow_log(&mut self, path: &Path, offset: u64, bytes: &[u8]) -> Result<(), Error> {
        if self.tail.is_none() {
            self.tail = Some(self.read_log(path.parent().unwrap_or(path))?);
        }
        let is_last = self.is_last_write();
        let accepted = self.tail.as_mut().expect("it was just set").accept(offset, bytes)?;
        self.unlogged.observe(&accepted.bytes)?;
        let mut mtrs: Vec<_> =
            Mtrs::new(accepted.start, &accepted.bytes).collect::<Result<_, _>>()?;
        // Storage may have any prefix of a write.
        if is_last {
            mtrs.truncate(accepted.start.0 as usize % (mtrs.len() + 1));
        }
        mtrs.into_iter().try_for_each(|mtr| self.apply(mtr))?;
        if is_last {
            self.cut();
        }
        if let Some(checkpoint) = accepted.checkpoint {
            self.volume.counters.retain(|_, (_, logged)| *logged > checkpoint);
        }
        Ok(())
    }

    /// Reads the log that the server has started on, which must have no changes of pages after its checkpoint.
    fn read_log(&mut self, directory: &Path) -> Result<Tail, Error> {
        const HEADER_BYTES: usize = FILE_HEADER_BYTES as usize;
        let mut newest = None;
        for path in files::find(directory, Kind::Log).expect("the log's directory can be read") {
            let file = fs::read(&path).unwrap_or_default();
            let header = file.get(..HEADER_BYTES).unwrap_or_default();
            let checkpoint = Tail::new(Position(0)).accept(0, header)?.checkpoint;
            newest = newest.max(checkpoint.map(|checkpoint| (checkpoint, file)));
        }
        let unsupported = |what: &str| Error::Unsupported(what.to_owned());
        let (checkpoint, file) = newest.ok_or_else(|| unsupported("a start without a log"))?;
        let first_lsn = u64::from_be_bytes(*file[8..].first_chunk().expect("it has a header"));
        let recovery = || unsupported("a recovery from the server's own log");
        let blocks = file[HEADER_BYTES..].chunks(BLOCK_BYTES);
        let mut blocks =
            blocks.skip((checkpoint.lsn() - first_lsn) as usize / BLOCK_BYTES).peekable();
        let start = blocks.peek().map_or(Some(checkpoint), |block| start_before(checkpoint, block));
        let start = start.ok_or_else(recovery)?;
        let (mut tail, mut end) = (Tail::new(start), start);
        self.volume.lsn = self.volume.lsn.max(checkpoint.lsn());
        for block in blocks {
            let mut extended = tail.clone();
            let accepted = match extended.accept(FILE_HEADER_BYTES, block) {
                // The log ends at a block that does not continue it.
                Err(Error::Write { .. }) => break,
                accepted => accepted?,
            };
            for mtr in Mtrs::new(accepted.start, &accepted.bytes) {
                let mtr = mtr?;
                if mtr.end <= checkpoint {
                    continue;
                }
                if !Records::new(mtr.records).all(|record| matches!(record, Ok(Record::Counter(_))))
                {
                    return Err(recovery());
                }
                self.apply(mtr)?;
            }
            (tail, end) = (extended, accepted.start.plus(accepted.bytes.len()));
            if is_blank(block) {
                break;
            }
        }
        // The server writes over a mini-transaction that a crash has cut short.
        Ok(Tail::new(end))
    }

    fn apply(&mut self, mtr: Mtr<'_>) -> Result<(), Error> {
        let (mut records, mut changed) = (Records::new(mtr.records), BTreeMap::new());
        while let Some((kind, record)) = records.next_type().zip(records.next()) {
            self.report.types |= 1 << kind;
            match record? {
                Record::Page(id, _) => changed.entry(id).or_insert_with(Vec::new).push(kind),
                Record::Counter(counter) => {
                    let (counters, logged) = self.volume.counters.entry(counter.table).or_default();
                    Counters::add(counters, counter);
                    *logged = mtr.end;
                }
                _ => {}
            }
        }
        self.volume.lsn = self.volume.lsn.max(mtr.end.lsn());
        for (id, kinds) in changed {
            if self.fault == Some(Fault::LsnRule) {
                self.has_redo.insert(id);
            }
            let content = self.volume.pages.entry(id).or_default();
            if let Err(error) = page::apply(id, content, mtr.records, mtr.end.lsn()) {
                self.report.add(&format!("wrong records of types {kinds:?} for {id:?}"));
                return Err(error);
            }
        }
        Ok(())
    }
}

/// Where to begin reading the block that holds a checkpoint. A busy server's checkpoint may lie inside a mini-transaction,
/// so this is the block's first one. `None` if the checkpoint is inside one that began in an earlier block.
fn start_before(checkpoint: Position, block: &[u8]) -> Option<Position> {
    const USED_AT: usize = 4;
    const FIRST_MTR_AT: usize = 6;
    let field = |at: usize| u64::from(u16::from_be_bytes([block[at], block[at + 1]]));
    let within = checkpoint.lsn() % BLOCK_BYTES as u64;
    if (1..=within).contains(&field(FIRST_MTR_AT)) {
        return Some(Position::of_lsn(checkpoint.lsn() - within + field(FIRST_MTR_AT)));
    }
    let read = Tail::new(checkpoint).accept(FILE_HEADER_BYTES, block);
    let log_ends_here = field(USED_AT) <= within || matches!(read, Err(Error::Write { .. }));
    log_ends_here.then_some(checkpoint)
}
