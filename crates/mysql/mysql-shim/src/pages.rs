//! The server's writes to a tablespace. Storage builds most pages from redo, so their writes only fill the cache. Those
//! that it cannot build are shipped, and a sample of the others is compared (rule `writes-are-compared`).

use std::ffi::c_int;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::{Relaxed, SeqCst};

use innodb::log::PageId;
use innodb::page::{self, PAGE_BYTES};
use mysql_seam::images::MysqlEvent;

use crate::sessions::refusals::refuse;
use crate::shim::Shim;
use crate::space::Space;
use crate::support::{Outcome, fatal, lock};

const PAGE: u64 = PAGE_BYTES as u64;
const NOT_SUPPORTED: u32 = 1235;

/// Fails if the volume has reached its limit, unless the server needs this tablespace to delete anything.
pub fn check_growth(shim: &Shim, space: &Space) -> Outcome<()> {
    let is_own = space.id().is_some_and(|id| shim.dialect.flavor.is_own_space(id));
    if !is_own && shim.board.is_full.load(Relaxed) { Err(libc::ENOSPC) } else { Ok(()) }
}

pub fn write(shim: &Shim, fd: c_int, space: &Arc<Space>, bytes: &[u8], at: u64) -> Outcome {
    if !at.is_multiple_of(PAGE) {
        fatal("the server wrote into the middle of a page");
    }
    if at + bytes.len() as u64 > space.length() && page::is_blank(bytes) {
        check_growth(shim, space)?;
    }
    if !shim.setup.is_replica {
        for (written, number) in bytes.chunks(PAGE_BYTES).zip((at / PAGE) as u32..) {
            if !page::is_blank(written) {
                make_durable(shim, space, number, written)?;
            }
        }
    }
    shim.cache.write(fd, space, bytes, at);
    Ok(bytes.len() as i64)
}

/// Afterwards the page may be evicted.
fn make_durable(shim: &Shim, space: &Space, number: u32, written: &[u8]) -> Outcome<()> {
    let Some(id) = space.id().map(|space| PageId { space, page: number }) else {
        return name_space(shim, space, number, written);
    };
    if lock(&shim.log).needs_image(id, written) {
        ship(shim, space, id, written, b"");
        return Ok(());
    }
    // A short page is compressed.
    let is_whole = written.len() == PAGE_BYTES;
    shim.stream.sync_redo(if is_whole {
        (shim.dialect.position_of)(page::lsn(written))
    } else {
        u64::MAX
    });
    if is_sampled(shim) && !page::is_compressed(written) {
        compare(shim, space, id, written);
    }
    Ok(())
}

/// Takes the first write to a file whose tablespace the log has not announced.
fn name_space(shim: &Shim, space: &Space, number: u32, written: &[u8]) -> Outcome<()> {
    if number == 0 && shim.dialect.flavor.file_pages(written).is_err() {
        return Err(refuse(
            NOT_SUPPORTED,
            "ROW_FORMAT=COMPRESSED, KEY_BLOCK_SIZE, FILE_BLOCK_SIZE, ENCRYPTION and DATA DIRECTORY are not supported: \
             Sixfold stores plain 16 KiB pages in its volume; remove the option",
        ));
    }
    // The file can be neither renamed nor named by another thread meanwhile.
    let path = lock(&space.path);
    let id = PageId { space: page::identity(written).space, page: number };
    let name = path.as_ref().map(|path| &path.as_bytes()[shim.setup.directory.len() + 1..]);
    lock(&shim.log).needs_image(id, written);
    ship(shim, space, id, written, name.filter(|_| space.id().is_none()).unwrap_or_default());
    space.set_id(id.space);
    Ok(())
}

fn ship(shim: &Shim, space: &Space, id: PageId, content: &[u8], new_path: &[u8]) {
    if !shim.dialect.flavor.is_sealed(content) || page::identity(content) != id {
        fatal(&format!(
            "{id:?} is compressed, encrypted or damaged, so the volume cannot store it"
        ));
    }
    let events = shim.stream.sender().send_for_mysql(MysqlEvent::Image { id, content, new_path });
    space.last_image.fetch_max(events, SeqCst);
}

fn is_sampled(shim: &Shim) -> bool {
    static WRITES: AtomicU64 = AtomicU64::new(1);
    shim.setup.compares_writes
        || WRITES.fetch_add(1, Relaxed).is_multiple_of(shim.dialect.compared_one_in)
}

/// Stops the server if storage has built another page than this one.
fn compare(shim: &Shim, space: &Space, id: PageId, written: &[u8]) {
    let (flavor, fetch) = (shim.dialect.flavor, |id: PageId| {
        let mut stored = vec![0; PAGE_BYTES];
        shim.cache.fetch(space, id.page, &mut stored);
        stored
    });
    let stored = fetch(id);
    let Some(at) = flavor.difference(written, &stored) else { return };
    // The log drops a tablespace before the server has finished writing to it.
    if page::is_blank(&stored) && page::is_blank(&fetch(PageId { page: 0, ..id })) {
        return;
    }
    shim.stream.sync();
    if flavor.is_leftover(id, fetch) {
        return;
    }
    if shim.dialect.compared_one_in > 0 {
        // The next server is to get the right page.
        ship(shim, space, id, written, b"");
        shim.stream.sync();
    }
    fatal(&format!(
        "{} differs from storage at byte {at} (LSN {} here, {} there); please report this, and run `sixfold verify-volume`",
        space.describe(id.page),
        page::lsn(written),
        page::lsn(&stored)
    ));
}
