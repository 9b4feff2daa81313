//! The background worker `sixfold`: its registration in the postmaster, and its main loop.
//!
//! It is registered directly rather than through `shared_preload_libraries`, which belongs to the user. It
//! connects to no database and takes no heavyweight lock, snapshot or connection slot.

use std::ffi::{CStr, c_int, c_void};
use std::sync::atomic::{AtomicBool, AtomicI32, Ordering::SeqCst};

use seam::sample::{PAUSE_REPLAY, TAKE};
use seam::worker::hold::WATCH_REPLAY;
use seam::worker::{LOAD_BUFFERS, answer_with_others};
use seam::{PathText, socket, sys};

use super::abi::{self, BackgroundWorker, Magic, Server, padded};
use super::{buffers, checks, commands, locks, login, rds, sample};
use crate::replay::hold;
use crate::{driver, process, symbols};

const SHMEM_ACCESS: c_int = 1;
const DATABASE_CONNECTION: c_int = 2;
const START_WITH_POSTMASTER: c_int = 0;
const START_WHEN_CONSISTENT: c_int = 1;
const START_AFTER_RECOVERY: c_int = 2;
const NEVER_RESTART: c_int = -1;
/// `PGC_POSTMASTER` and `PGC_S_OVERRIDE`.
const AT_START: (c_int, c_int) = (1, 10);
/// `WL_LATCH_SET | WL_SOCKET_READABLE | WL_EXIT_ON_PM_DEATH`.
const WAKE_EVENTS: c_int = 1 | SOCKET_READABLE | 32;
const SOCKET_READABLE: c_int = 2;
/// `PG_WAIT_EXTENSION`.
const WAIT_CLASS: u32 = 0x0700_0000;
/// A daemon that connects and then stalls must not keep the server from shutting down.
const RECEIVE_TIMEOUT: libc::timeval = libc::timeval { tv_sec: 5, tv_usec: 0 };
const RETRY_MILLISECONDS: u32 = 100;

/// This library's file. The server loads the worker through it: the path may be too long for a registration, and a
/// package upgrade may replace the file while the server runs.
static LIBRARY: AtomicI32 = AtomicI32::new(-1);

/// Opens this library's file; called while it is being loaded.
pub fn keep_library_open() {
    // SAFETY: zeros are a valid `Dl_info`; on success `dladdr` sets its name to a terminated string.
    let path = unsafe {
        let mut found: libc::Dl_info = std::mem::zeroed();
        if libc::dladdr(keep_library_open as *const c_void, &mut found) == 0 {
            return;
        }
        CStr::from_ptr(found.dli_fname)
    };
    if let Ok(fd) = sys::open(path, libc::O_RDONLY, 0).and_then(sys::move_high) {
        LIBRARY.store(fd, SeqCst);
    }
}

/// Registers the worker, once the postmaster has read its settings and before it sizes shared memory.
///
/// # Errors
/// An errno when the server cannot run the worker; the reason is in its log.
pub fn register() -> Result<(), i32> {
    static REGISTERED: AtomicBool = AtomicBool::new(false);
    let server = abi::server().map_err(lacks)?;
    crate::checks::before_start()?;
    if symbols::uses_io_uring() {
        driver::complain(
            b"sixfold: io_method = io_uring bypasses the volume; use sync or worker\n",
        );
        return Err(libc::ENOTSUP);
    }
    // SAFETY: a variable of the program.
    if !unsafe { *server.IsPostmasterEnvironment } || REGISTERED.swap(true, SeqCst) {
        return Ok(());
    }
    let worker = describe(b"sixfold", b"sixfold_worker_main")?;
    crate::sql::register().map_err(lacks)?;
    hold::install().map_err(lacks)?;
    crate::waits::share();
    // SAFETY: this is the postmaster before it loads libraries, which is when they may do all of this.
    unsafe {
        if *server.max_worker_processes == 0 {
            let (name, (context, source)) = (c"max_worker_processes", AT_START);
            (server.SetConfigOption)(name.as_ptr(), c"1".as_ptr(), context, source);
        }
        *server.process_shared_preload_libraries_in_progress = true;
        worker.pass(|worker| (server.RegisterBackgroundWorker)(worker));
        rds::define(server);
        *server.process_shared_preload_libraries_in_progress = false;
        *server.ClientAuthentication_hook = Some(login::after_authentication);
    }
    Ok(())
}

fn lacks(symbol: &str) -> i32 {
    crate::checks::lacks(symbol.as_bytes())
}

/// A worker that runs a function of this library from the postmaster's start on.
fn describe(name: &[u8], function: &[u8]) -> Result<BackgroundWorker, i32> {
    let fd = u64::try_from(LIBRARY.load(SeqCst)).map_err(|_| {
        driver::complain(b"sixfold: cannot open the preload library's own file\n");
        libc::ENOENT
    })?;
    let mut library = PathText::new();
    library.push(b"/proc/self/fd/").push_number(fd);
    Ok(BackgroundWorker {
        name: padded(name),
        kind: padded(name),
        flags: SHMEM_ACCESS,
        start_time: START_WITH_POSTMASTER,
        restart_seconds: 0,
        library: padded(library.as_bytes()),
        function: padded(function),
        argument: 0,
        extra: [0; 128],
        notify_pid: 0,
    })
}

/// Has the postmaster start a worker that runs the daemon's SQL in one database (rule L52).
pub(super) fn start_script(server: &Server, database: u32) -> Result<(), i32> {
    let worker = describe(b"sixfold functions", b"sixfold_script_main")?;
    start_in(server, database, START_AFTER_RECOVERY, &worker)
}

/// The same for a worker that loads a replica's buffers (rule L101).
fn start_prewarming(server: &Server, database: u32) -> Result<(), i32> {
    if !buffers::has_room(server) {
        return Err(libc::ENOSPC);
    }
    let worker = describe(b"sixfold prewarm", b"sixfold_buffers_main")?;
    start_in(server, database, START_WHEN_CONSISTENT, &worker)
}

fn start_in(
    server: &Server,
    database: u32,
    start_time: c_int,
    worker: &BackgroundWorker,
) -> Result<(), i32> {
    let worker = BackgroundWorker {
        flags: SHMEM_ACCESS | DATABASE_CONNECTION,
        start_time,
        restart_seconds: NEVER_RESTART,
        argument: database as usize,
        ..*worker
    };
    // SAFETY: the server copies the struct, and no handle is asked for.
    let register =
        |worker| unsafe { (server.RegisterDynamicBackgroundWorker)(worker, std::ptr::null_mut()) };
    if worker.pass(register) { Ok(()) } else { Err(libc::EAGAIN) }
}

/// Lets the server load this library as a module.
#[unsafe(export_name = "Pg_magic_func")]
extern "C" fn magic() -> &'static Magic {
    abi::magic()
}

#[unsafe(no_mangle)]
extern "C" fn sixfold_worker_main(_argument: usize) {
    let Ok(server) = abi::server() else { return };
    checks::at_start(server);
    // SAFETY: a background worker's usual start. The handler only sets a flag and the latch.
    unsafe {
        (server.pqsignal)(libc::SIGTERM, server.SignalHandlerForShutdownRequest);
        (server.BackgroundWorkerUnblockSignals)();
    }
    let listener = process::instance()
        .ok_or(libc::EIO)
        .and_then(|instance| socket::listen_at(instance, &instance.worker_socket()));
    match listener {
        Ok(listener) => {
            serve(server, listener);
            // Otherwise a consumer is sent some transactions again.
            let _marked = crate::slots::save_at_shutdown();
        }
        Err(_) => {
            driver::complain(
                b"sixfold: the background worker cannot create its socket; retrying\n",
            );
            sys::sleep(RETRY_MILLISECONDS);
        }
    }
    // SAFETY: the way out of any server process. Status 1 has the postmaster restart it unless it is shutting down.
    unsafe { (server.proc_exit)(1) }
}

/// Answers the daemon until the postmaster asks this process to stop.
fn serve(server: &Server, listener: c_int) {
    // SAFETY: the flag and the latch are this process's own.
    unsafe {
        while server.ShutdownRequestPending.read_volatile() == 0 {
            let latch = *server.MyLatch;
            let events = (server.WaitLatchOrSocket)(latch, WAKE_EVENTS, listener, -1, WAIT_CLASS);
            (server.ResetLatch)(latch);
            if events & SOCKET_READABLE != 0 {
                answer_one(server, listener);
            }
        }
    }
}

fn answer_one(server: &Server, listener: c_int) {
    let Ok(fd) = socket::accept(listener, &RECEIVE_TIMEOUT) else {
        return sys::sleep(RETRY_MILLISECONDS);
    };
    let mut wants_sample = false;
    let mut replay = None;
    let other = |kind, argument| match kind {
        LOAD_BUFFERS => start_prewarming(server, argument),
        PAUSE_REPLAY => commands::pause_replay(server, argument == 1),
        WATCH_REPLAY => {
            hold::watch(argument, locks::replay_waits_for_a_reader).map(|seen| replay = Some(seen))
        }
        TAKE => {
            wants_sample = true;
            Ok(())
        }
        _ => Err(libc::EPROTO),
    };
    // A daemon that got no answer asks again.
    let answered = answer_with_others(fd, |command| commands::execute(server, command), other);
    if answered.is_ok() && wants_sample {
        sample::send(server, fd);
    }
    if let (Ok(()), Some(replay)) = (answered, replay) {
        replay.send(fd).ok();
    }
    sys::close(fd);
}
