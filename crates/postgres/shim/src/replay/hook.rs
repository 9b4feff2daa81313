//! Runs before the redo of each record that changes relation pages, for two kinds of page on which replay would end
//! the server: a placeholder (rule L130), and an empty page that a generic record fills (L131). On a standby it
//! first lets [`cold`](super::cold) skip the record.
//!
//! Where this does nothing, replay meets the page as a stock server would, and stops: never does a wrong page come of
//! it. PostgreSQL's functions may raise errors, so nothing here needs dropping.

use std::ffi::{CStr, c_int};
use std::sync::OnceLock;

use super::abi::{self, Block, Buffer, Files, Page, Reader, Redo, Server};
use crate::{checked, process};

pub(super) const HEAP_CLEANUP: usize = 9;
pub(super) const HEAP: usize = 10;
const GENERIC: usize = 20;
/// The resource managers that read pages, by number and name.
const MANAGERS: [(usize, &CStr); 9] = [
    (HEAP_CLEANUP, c"Heap2"),
    (HEAP, c"Heap"),
    (11, c"Btree"),
    (12, c"Hash"),
    (13, c"Gin"),
    (14, c"Gist"),
    (16, c"SPGist"),
    (17, c"BRIN"),
    (GENERIC, c"Generic"),
];
/// `BM_VALID`.
const VALID: u32 = 1 << 24;
/// `RBM_ZERO_ON_ERROR`, which extends the relation, and `RBM_NORMAL_NO_LOG`. Both accept an empty page.
const EXTENDING: c_int = 3;
const EXISTING: c_int = 4;
/// `BUFFER_LOCK_EXCLUSIVE`.
const EXCLUSIVE: c_int = 2;
/// `INVALID_PROC_NUMBER`: the relation is not a temporary one.
pub(super) const SHARED: c_int = -1;
/// The least `temp_buffers`, which is more than a record has blocks.
const LOCAL_BUFFERS: c_int = 100;
const HEADER_BYTES: usize = 24;
const LOWER_AT: usize = 12;
const UPPER_AT: usize = 14;

pub(super) struct Hook {
    pub(super) server: Server,
    /// The server's own functions, by resource manager.
    redo: [Option<Redo>; GENERIC + 1],
}

pub(super) static HOOK: OnceLock<Hook> = OnceLock::new();

/// Puts the hook into the server's table of resource managers.
pub fn install() {
    let Some(server) = abi::find() else { return };
    let (table, mut redo) = (server.RmgrTable, [None; GENERIC + 1]);
    for (number, name) in MANAGERS {
        // SAFETY: the table has 256 entries, and a name is null or a C string.
        let manager = unsafe { &*table.add(number) };
        // SAFETY: as above.
        if manager.name.is_null() || unsafe { CStr::from_ptr(manager.name) } != name {
            return;
        }
        redo.get_mut(number).into_iter().for_each(|own| *own = manager.redo);
    }
    if HOOK.set(Hook { server, redo }).is_err() {
        return;
    }
    let hooks: [Redo; MANAGERS.len()] = [
        replay::<9>,
        replay::<10>,
        replay::<11>,
        replay::<12>,
        replay::<13>,
        replay::<14>,
        replay::<16>,
        replay::<17>,
        replay::<GENERIC>,
    ];
    for ((number, _), hook) in MANAGERS.into_iter().zip(hooks) {
        // SAFETY: the table is writable, and the program has not begun to run.
        unsafe { (*table.add(number)).redo = Some(hook) };
    }
}

/// The redo function of one resource manager.
unsafe extern "C" fn replay<const MANAGER: usize>(reader: *mut Reader) {
    // SAFETY: the server calls this as it would call its own function.
    HOOK.get().inspect(|hook| unsafe { hook.replay(MANAGER, reader) });
}

impl Hook {
    /// # Safety
    /// `reader` has a record of this resource manager, and this is the process that replays.
    unsafe fn replay(&self, manager: usize, reader: *mut Reader) {
        let Some(Some(redo)) = self.redo.get(manager) else { return };
        // SAFETY: the caller's promise. No reference to a block lasts across `redo`.
        unsafe {
            let (record, end) = ((*reader).record, (*reader).end);
            let is_as_expected = !record.is_null()
                && ((*record).start, (*record).end) == ((*reader).start, end)
                && usize::from((*record).manager) == manager;
            // Only these records mark a page all-visible without giving it their LSN.
            let marks = checked::checks().filter(|_| manager == HEAP_CLEANUP);
            if !is_as_expected {
                marks.inspect(|checks| checks.note_all_markable(end));
                return redo(reader);
            }
            let first = (&raw mut (*record).blocks).cast::<Block>();
            let count = usize::try_from((*record).last_block + 1).unwrap_or(0);
            let blocks = || std::slice::from_raw_parts_mut(first, count);
            if let Some(checks) = marks {
                for (name, within) in blocks().iter().filter(|of| of.is_read()).map(Block::place) {
                    checks.note_markable(&name, within, end);
                }
            }
            let apply = || {
                for block in blocks().iter_mut().filter(|of| of.is_read() && !of.has_stand_in()) {
                    if self.is_placeholder(block) {
                        self.skip(block, end);
                    } else if manager == GENERIC {
                        self.fill_if_empty(block, end);
                    }
                }
                redo(reader);
                self.drop_stand_ins(blocks());
            };
            let cold = self.hide_cold(manager, blocks(), end);
            apply();
            if cold.is_some_and(|cold| !self.confirm_cold(&cold, blocks(), end)) {
                apply();
            }
        }
    }

    /// Undoes [`Hook::stand_in`].
    unsafe fn drop_stand_ins(&self, blocks: &mut [Block]) {
        for block in blocks.iter_mut().filter(|block| block.has_stand_in()) {
            // SAFETY: replay has released the buffer.
            unsafe { (self.server.DropRelationAllLocalBuffers)(block.locator) };
            block.recent_buffer = 0;
        }
    }

    /// The relation's files, if they have the block. Replay itself creates a missing file, too.
    pub(super) unsafe fn files_with(&self, block: &Block) -> Option<Files> {
        // SAFETY: the calls with which replay begins to read a block.
        unsafe {
            let files = (self.server.smgropen)(block.locator, SHARED);
            (self.server.smgrcreate)(files, block.fork, true);
            (block.number < (self.server.smgrnblocks)(files, block.fork)).then_some(files)
        }
    }

    /// Whether this buffer has the block's page.
    unsafe fn is_in(&self, buffer: Buffer, block: &Block) -> bool {
        // SAFETY: any buffer may be asked; it is pinned if the answer is yes.
        unsafe {
            let is_there = buffer != 0
                && (self.server.ReadRecentBuffer)(block.locator, block.fork, block.number, buffer);
            if is_there {
                (self.server.ReleaseBuffer)(buffer);
            }
            is_there
        }
    }

    /// Whether replay would read a placeholder. A page in shared buffers is never one, whatever storage has.
    unsafe fn is_placeholder(&self, block: &mut Block) -> bool {
        /// As direct I/O needs it.
        #[repr(align(4096))]
        struct Aligned(Page);

        // SAFETY: the block exists when it is looked up and read, and the page has a block's size.
        unsafe {
            if self.is_in(block.recent_buffer, block) {
                return false;
            }
            let Some(files) = self.files_with(block) else { return false };
            let buffer = (self.server.PrefetchSharedBuffer)(files, block.fork, block.number).buffer;
            if self.is_in(buffer, block) {
                block.recent_buffer = buffer;
                return false;
            }
            let mut page = Aligned([0; size_of::<Page>()]);
            let into = &raw mut page.0;
            if let Some(read) = self.server.smgrread {
                read(files, block.fork, block.number, into);
            } else if let Some(read) = self.server.smgrreadv {
                read(files, block.fork, block.number, &raw const into, 1);
            }
            seam::placeholder::is_one(&page.0)
        }
    }

    /// Keeps replay from a placeholder, which sessions go on reading.
    unsafe fn skip(&self, block: &mut Block, lsn: u64) {
        // The placeholder must stay until this record is replayed: a page as of before it would miss the change.
        let (name, within) = block.place();
        if let Ok(board) = process::board() {
            super::note_under_way(board, &name, within..within + 1, None);
        }
        // SAFETY: the caller's promise.
        unsafe { self.stand_in(block, lsn) };
    }

    /// Has replay find the block in a buffer of this process alone, with the record applied already.
    pub(super) unsafe fn stand_in(&self, block: &mut Block, lsn: u64) {
        // SAFETY: the local buffer is pinned until it is released, and its page is allocated.
        unsafe {
            let Some(files) = self.files_with(block) else { return };
            if let Some(make_room_for_pin) = self.server.ResourceOwnerEnlargeBuffers {
                make_room_for_pin(*self.server.CurrentResourceOwner);
            }
            let mut was_there = false;
            // The first call decides how many local buffers there are. Each gets used in turn, and dropping one scans them all.
            let temp_buffers = self.server.num_temp_buffers.replace(LOCAL_BUFFERS);
            let local =
                (self.server.LocalBufferAlloc)(files, block.fork, block.number, &raw mut was_there);
            *self.server.num_temp_buffers = temp_buffers;
            let Ok(index) = usize::try_from(-2 - (*local).id) else { return };
            if (*local).number != block.number {
                return;
            }
            let page = *(*self.server.LocalBufferBlockPointers).add(index);
            (self.server.PageInit)(page, size_of::<Page>(), 0);
            // No free space is recorded for it.
            (*page).copy_within(LOWER_AT..LOWER_AT + 2, UPPER_AT);
            set_lsn(&mut *page, lsn);
            (*local).state |= VALID;
            block.recent_buffer = (*local).id + 1;
            (self.server.ReleaseBuffer)(block.recent_buffer);
        }
    }

    /// Applies a generic record's delta if the page is empty and the delta is against an empty page.
    unsafe fn fill_if_empty(&self, block: &Block, lsn: u64) {
        if block.data.is_null() || block.data_length == 0 {
            return;
        }
        // SAFETY: the record's data has that length. The page is changed under its buffer's pin and exclusive lock.
        unsafe {
            let delta = std::slice::from_raw_parts(block.data, block.data_length.into());
            let Some(filled) = applied_to_empty_page(delta) else { return };
            let mode = if self.files_with(block).is_some() { EXISTING } else { EXTENDING };
            let read = self.server.XLogReadBufferExtended;
            let buffer = read(block.locator, block.fork, block.number, mode, 0);
            let Ok(index) = usize::try_from(buffer - 1) else { return };
            (self.server.LockBuffer)(buffer, EXCLUSIVE);
            let page = &mut *(*self.server.BufferBlocks).add(index);
            if number_at(page, UPPER_AT) == Some(0) {
                *page = filled;
                set_lsn(page, lsn);
                (self.server.MarkBufferDirty)(buffer);
            }
            (self.server.UnlockReleaseBuffer)(buffer);
        }
    }
}

/// The page that a delta makes of zeros, if it can have been computed against them (`redo` X11).
fn applied_to_empty_page(mut delta: &[u8]) -> Option<Page> {
    const FRAGMENT_HEADER: usize = 4;
    let (at, length) = (number_at(delta, 0)?, number_at(delta, 2)?);
    if at != 0 || length < HEADER_BYTES || length != number_at(delta, FRAGMENT_HEADER + LOWER_AT)? {
        return None;
    }
    let mut page = [0; size_of::<Page>()];
    while !delta.is_empty() {
        let (at, length) = (number_at(delta, 0)?, number_at(delta, 2)?);
        let (bytes, rest) = delta.get(FRAGMENT_HEADER..)?.split_at_checked(length)?;
        page.get_mut(at..at + length)?.copy_from_slice(bytes);
        delta = rest;
    }
    Some(page)
}

fn number_at(bytes: &[u8], at: usize) -> Option<usize> {
    Some(u16::from_le_bytes(*bytes.get(at..)?.first_chunk()?).into())
}

/// The upper half comes first.
fn set_lsn(page: &mut Page, lsn: u64) {
    page[..8].copy_from_slice(&lsn.rotate_left(32).to_le_bytes());
}
