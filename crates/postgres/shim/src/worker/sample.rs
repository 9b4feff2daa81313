//! Samples the server's sessions from shared memory, without a transaction or a catalog (rule L110). The format is in
//! [`seam::sample`].

use std::ffi::{CStr, c_char, c_int};
use std::io::{self, Write as _};
use std::sync::atomic::{AtomicU32, Ordering::Relaxed};

use seam::sample::{DATABASE, SERVER, SESSION};
use seam::sql::{TEXT_BYTES_MAX, send_text};

use super::abi::{BackendStatus, Server};
use super::locks::wait_event_of;
use crate::{version, waits};

const STATEMENT_BYTES_MAX: usize = 1024;
const DATABASES_MAX: usize = 256;
/// Finding a session's blockers locks the whole lock table for a moment.
const BLOCKED_MAX: usize = 16;
const BLOCKERS_MAX: usize = 4;
/// `PG_WAIT_LOCK` and `PG_WAIT_IO`, the top byte of a wait event.
const LOCK: u32 = 3;
const INPUT_OUTPUT: u32 = 10;
/// A daemon that stalls must not keep the server from shutting down.
const SEND_TIMEOUT: libc::timeval = libc::timeval { tv_sec: 1, tv_usec: 0 };

/// Takes a sample and sends it.
pub(super) fn send(server: &Server, fd: c_int) {
    // SAFETY: all that the server allocates here is in a context of its own, which outlives every use of it.
    unsafe {
        let outer = *server.CurrentMemoryContext;
        let own = (server.AllocSetContextCreateInternal)(
            outer,
            c"sixfold sample".as_ptr(),
            0,
            8 << 10,
            8 << 20,
        );
        *server.CurrentMemoryContext = own;
        let text = std::slice::from_raw_parts_mut((server.palloc)(TEXT_BYTES_MAX), TEXT_BYTES_MAX);
        let mut room = &mut *text;
        // The daemon drops a last record that is cut off.
        let _fits = write(server, &mut room);
        let length = TEXT_BYTES_MAX - room.len();
        let (timeout, size) = (SEND_TIMEOUT, size_of::<libc::timeval>() as libc::socklen_t);
        libc::setsockopt(
            fd,
            libc::SOL_SOCKET,
            libc::SO_SNDTIMEO,
            (&raw const timeout).cast(),
            size,
        );
        let _sent = send_text(fd, text.get(..length).unwrap_or_default());
        (server.pgstat_clear_snapshot)();
        *server.CurrentMemoryContext = outer;
        (server.MemoryContextDelete)(own);
    }
}

fn write(server: &Server, out: &mut &mut [u8]) -> io::Result<()> {
    let types = &version::abi().backend_types;
    // SAFETY: the entries are this process's copies, until the snapshot is cleared. The counters stay in shared memory.
    unsafe {
        let numbers = 1..=(server.pgstat_fetch_stat_numbackends)();
        let all =
            numbers.filter_map(|number| (server.pgstat_fetch_stat_local_beentry)(number).as_ref());
        let all = all.filter(|backend| backend.database != 0 && backend.kind != types.wal_sender);
        let clients = all.clone().filter(|backend| backend.kind == types.client).count();
        let counters = (*server.ShmemVariableCache).read_volatile();
        let age = (counters.next_xid as u32).wrapping_sub(counters.oldest_xid);
        let (postmaster, limit) = (*server.PostmasterPid, *server.MaxConnections);
        write!(out, "{SERVER}\0{postmaster}\0{clients}\0{limit}\0{age}\0")?;
        write_databases(server, all.clone().map(|backend| backend.database), out)?;
        let (now, mut blocked) = ((server.GetCurrentTimestamp)(), 0);
        let mut busy = all.filter(|backend| is_running(backend) || backend.transaction_start != 0);
        busy.try_for_each(|backend| write_session(server, backend, now, &mut blocked, out))
    }
}

fn is_running(backend: &BackendStatus) -> bool {
    backend.state == version::abi().running_state
}

fn write_databases(
    server: &Server,
    used: impl Iterator<Item = u32>,
    out: &mut &mut [u8],
) -> io::Result<()> {
    /// Those that have had a session, which may be gone at the next sample. Before the first, the server may still be
    /// loading its statistics.
    static SEEN: [AtomicU32; DATABASES_MAX] = [const { AtomicU32::new(0) }; DATABASES_MAX];
    // SAFETY: both functions take a database's id, and never return NULL.
    let count = |function, database: u32| unsafe {
        (server.DirectFunctionCall1Coll)(function, 0, database as usize)
    };
    for database in used {
        let slot = SEEN.iter().find(|slot| [0, database].contains(&slot.load(Relaxed)));
        if let Some(slot) = slot.or(SEEN.get(database as usize % DATABASES_MAX)) {
            slot.store(database, Relaxed);
        }
    }
    for database in SEEN.iter().map(|slot| slot.load(Relaxed)).take_while(|id| *id != 0) {
        let hits = count(server.pg_stat_get_db_blocks_hit, database);
        let reads = count(server.pg_stat_get_db_blocks_fetched, database).saturating_sub(hits);
        write!(out, "{DATABASE}\0{database}\0{hits}\0{reads}\0")?;
    }
    Ok(())
}

fn write_session(
    server: &Server,
    backend: &BackendStatus,
    now: i64,
    blocked: &mut usize,
    out: &mut &mut [u8],
) -> io::Result<()> {
    // SAFETY: `PGPROC`s stay in shared memory for good. The names and the statement are null or terminated.
    unsafe {
        let process = (server.BackendPidGetProc)(backend.pid);
        if process.is_null() {
            return Ok(());
        }
        let bytes =
            |text: *const c_char| text.as_ref().map_or(c"", |_| CStr::from_ptr(text)).to_bytes();
        let place = wait_event_of(server, process);
        let (event, age) =
            (place.read_volatile(), now.saturating_sub(backend.statement_start).max(0));
        write!(out, "{SESSION}\0{}\0{}\0{age}\0", backend.pid, u8::from(is_running(backend)))?;
        if event >> 24 == INPUT_OUTPUT && waits::is_for_storage(place.addr()) {
            out.write_all(b"Storage\0Read\0")?;
        } else {
            for name in [server.pgstat_get_wait_event_type, server.pgstat_get_wait_event] {
                out.write_all(bytes(name(event)))?;
                out.write_all(b"\0")?;
            }
        }
        if event >> 24 == LOCK && *blocked < BLOCKED_MAX {
            *blocked += 1;
            blockers(server, backend.pid)
                .iter()
                .take(BLOCKERS_MAX)
                .try_for_each(|pid| write!(out, "{pid} "))?;
        }
        let statement = bytes(backend.statement);
        out.write_all(b"\0")?;
        out.write_all(statement.get(..STATEMENT_BYTES_MAX).unwrap_or(statement))?;
        out.write_all(b"\0")
    }
}

/// In the current memory context. Zero stands for a prepared transaction.
fn blockers(server: &Server, pid: c_int) -> &[c_int] {
    // The words of an `ArrayType` without NULLs: its number of dimensions, the first one's length, and the elements.
    const DIMENSIONS: usize = 1;
    const LENGTH: usize = 4;
    const ELEMENTS: usize = 6;
    // SAFETY: the function takes a process id, and returns such an array of integers with at most one dimension.
    unsafe {
        let array = (server.DirectFunctionCall1Coll)(
            server.pg_blocking_pids,
            0,
            pid.unsigned_abs() as usize,
        ) as *const c_int;
        if *array.add(DIMENSIONS) == 0 {
            return &[];
        }
        std::slice::from_raw_parts(
            array.add(ELEMENTS),
            (*array.add(LENGTH)).unsigned_abs() as usize,
        )
    }
}
