//! The part of the board that guards against the local disk: checksums of the newest WAL, and what was found damaged
//! (rule `wal-is-checked`). Boards of earlier releases end before it.

use std::sync::atomic::{AtomicU32, AtomicU64, Ordering::SeqCst};

use ipc::hash;

use crate::{BLOCK_BYTES, Page, SegmentName};

/// WAL pages whose checksums are kept: the last 2 GB. The daemon is never more than a segment behind.
const WAL_PAGES: usize = 1 << 18;
/// Classes into which a standby's blocks are hashed. Each block is in several, and its bound is the lowest of theirs: with
/// one, a write to another block of its class could make a repair wait for a record that is itself waiting for the repair.
const BLOCK_CLASSES: usize = 1024;
const CLASSES_PER_BLOCK: usize = 4;
/// The offset of `pd_flags` in PostgreSQL's page header, and `PD_ALL_VISIBLE`.
const FLAGS_AT: usize = 10;
const ALL_VISIBLE: u8 = 4;

/// Damage that no fetch repairs. The server stops, and its directory is discarded.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Damage {
    /// A page of `pg_xact`, `pg_multixact` or their like.
    StatusPage = 1,
    /// The WAL that crash recovery reads.
    Wal = 2,
    /// A relation's file has no map.
    MissingMap = 3,
    /// A `pg_filenode.map`.
    RelationMap = 4,
    /// `pg_control`.
    Control = 5,
    /// A relation's file, or one of the above, has gone.
    MissingFile = 6,
}

impl Damage {
    const ALL: [Damage; 6] = [
        Damage::StatusPage,
        Damage::Wal,
        Damage::MissingMap,
        Damage::RelationMap,
        Damage::Control,
        Damage::MissingFile,
    ];

    /// What is damaged, for messages.
    #[must_use]
    pub fn subject(self) -> &'static str {
        match self {
            Damage::StatusPage => "a page of transaction status",
            Damage::Wal => "the local WAL",
            Damage::MissingMap => "a presence map",
            Damage::RelationMap => "a pg_filenode.map",
            Damage::Control => "pg_control",
            Damage::MissingFile => "a file that has gone from the data directory",
        }
    }
}

/// See the module's description. Never constructed: it is mapped.
#[repr(C, align(64))]
#[derive(Debug)]
pub struct Checks {
    damage: AtomicU32,
    damaged_temporary: AtomicU32,
    wal_floor: AtomicU64,
    under_way: [AtomicU64; BLOCK_CLASSES],
    marked_under_way: [AtomicU64; BLOCK_CLASSES],
    /// The ends of the records that may have set all-visible marks.
    markable: [AtomicU64; BLOCK_CLASSES],
    /// By page number, modulo their count: a tag that tells the page from others there, and its hash. Zero for none.
    wal_pages: [AtomicU64; WAL_PAGES],
}

/// A page of the WAL.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct WalPage {
    /// The timeline of its file.
    pub timeline: u32,
    /// The position of any of its bytes.
    pub position: u64,
}

impl WalPage {
    fn index(self) -> usize {
        (self.position / BLOCK_BYTES % WAL_PAGES as u64) as usize
    }

    fn tag(self) -> u32 {
        (self.position / BLOCK_BYTES / WAL_PAGES as u64) as u32 ^ self.timeline.rotate_left(20)
    }
}

impl Checks {
    /// Says why the server is about to be stopped.
    pub fn set_damage(&self, damage: Damage) {
        self.damage.store(damage as u32, SeqCst);
    }

    /// What one of the server's processes has found damaged.
    #[must_use]
    pub fn damage(&self) -> Option<Damage> {
        let stored = self.damage.load(SeqCst);
        Damage::ALL.into_iter().find(|damage| *damage as u32 == stored)
    }

    /// A read of a temporary file has found damage.
    pub fn count_damaged_temporary(&self) {
        self.damaged_temporary.fetch_add(1, SeqCst);
    }

    /// How many have since the last call.
    pub fn take_damaged_temporary(&self) -> u32 {
        // The load spares the commit path's cache line.
        if self.damaged_temporary.load(SeqCst) == 0 {
            0
        } else {
            self.damaged_temporary.swap(0, SeqCst)
        }
    }

    /// The daemon has sent a record that begins at this position.
    pub fn raise_wal_floor(&self, position: u64) {
        self.wal_floor.fetch_max(position - position % BLOCK_BYTES, SeqCst);
    }

    /// A server that writes below this position has lost WAL that was sent: its crash recovery has ended too early.
    #[must_use]
    pub fn wal_floor(&self) -> u64 {
        self.wal_floor.load(SeqCst)
    }

    /// Call it before a page is written.
    pub fn forget_wal_page(&self, page: WalPage) {
        self.wal_pages[page.index()].store(0, SeqCst);
    }

    /// Call it after the page has been written, and before that write is counted.
    pub fn set_wal_page(&self, page: WalPage, content: &Page) {
        let stored = u64::from(page.tag()) << 32 | u64::from(hash::of(content));
        self.wal_pages[page.index()].store(stored, SeqCst);
    }

    /// The hash of a page, unless that is old or being written. Ask before reading it.
    #[must_use]
    pub fn wal_page(&self, page: WalPage) -> Option<u32> {
        let stored = self.wal_pages[page.index()].load(SeqCst);
        (stored != 0 && (stored >> 32) as u32 == page.tag()).then_some(stored as u32)
    }

    /// Whether what was read is not what was written. `before` is what [`Checks::wal_page`] said before the read. A page
    /// that has been written since is not judged: it is read again for that write.
    #[must_use]
    pub fn is_wal_damaged(&self, page: WalPage, before: Option<u32>, content: &[u8]) -> bool {
        before.is_some()
            && before != content.try_into().ok().map(hash::of)
            && self.wal_page(page) == before
    }

    /// Call it before the replay of a record that may mark this block all-visible, which can leave its LSN as it is.
    pub fn note_markable(&self, name: &SegmentName, block: u32, end: u64) {
        raise(&self.markable, name, block, end);
    }

    /// The same for a record whose blocks are not known.
    pub fn note_all_markable(&self, end: u64) {
        for bound in &self.markable {
            bound.fetch_max(end, SeqCst);
        }
    }

    /// [`super::Board::note_under_way`] for one block, and what is written to it if that is known.
    ///
    /// A page of a main fork shows whether the record has changed it: by its LSN, or else by its all-visible mark. That
    /// matters when the record is about to read this very block, because replay then waits for the block's repair.
    pub fn note_under_way(&self, name: &SegmentName, block: u32, page: Option<&Page>, end: u64) {
        let Some(page) = page.filter(|page| name.fork == 0 && lsn_of(page) != 0) else {
            return raise(&self.under_way, name, block, end);
        };
        raise(&self.under_way, name, block, end.min(lsn_of(page)));
        if page[FLAGS_AT] & ALL_VISIBLE != 0 {
            // While a query holds replay up, enough pages with older marks may be written to reach every class.
            let marked = end.min(bound_of(&self.markable, name, block));
            raise(&self.marked_under_way, name, block, marked);
        }
    }

    /// What a standby has written to this block shows no record beyond this end, apart from an all-visible mark. Unlike
    /// the board's bound for all blocks, replay has usually passed it, even while replay waits for this very block.
    #[must_use]
    pub fn under_way(&self, name: &SegmentName, block: u32) -> u64 {
        bound_of(&self.under_way, name, block)
    }

    /// If this block was written with an all-visible mark, no record beyond this end has set it.
    #[must_use]
    pub fn marked_under_way(&self, name: &SegmentName, block: u32) -> u64 {
        bound_of(&self.marked_under_way, name, block)
    }
}

fn classes_of(name: &SegmentName, block: u32) -> [usize; CLASSES_PER_BLOCK] {
    let hash = name.hash_of_block(block);
    std::array::from_fn(|number| (hash >> (16 * number)) as usize % BLOCK_CLASSES)
}

fn raise(bounds: &[AtomicU64], name: &SegmentName, block: u32, to: u64) {
    for class in classes_of(name, block) {
        bounds[class].fetch_max(to, SeqCst);
    }
}

fn bound_of(bounds: &[AtomicU64], name: &SegmentName, block: u32) -> u64 {
    classes_of(name, block)
        .map(|class| bounds[class].load(SeqCst))
        .into_iter()
        .fold(u64::MAX, u64::min)
}

/// PostgreSQL stores a page's LSN as two 32-bit halves, the upper one first.
fn lsn_of(page: &Page) -> u64 {
    page.first_chunk().map_or(0, |bytes| u64::from_le_bytes(*bytes).rotate_left(32))
}
