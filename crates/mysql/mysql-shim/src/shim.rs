//! The state of the process, set up before the server's `main` runs.

use std::ffi::c_int;
use std::sync::{Mutex, OnceLock};

use mysql_seam::{INHERITED, INSTANCE, Setup, SharedBoard};

use crate::cache::Cache;
use crate::log::Log;
use crate::stream::Stream;
use crate::support::fatal;

pub struct Shim {
    pub setup: Setup,
    pub board: &'static SharedBoard,
    pub stream: Stream,
    pub log: Mutex<Log>,
    pub cache: Cache,
    /// The server's TCP port, and the socket on which the daemon passes its clients, if it does.
    pub port: u16,
    pub clients: Option<c_int>,
    /// The listening socket for the daemon's sessions.
    pub service: c_int,
}

static SHIM: OnceLock<Shim> = OnceLock::new();

#[used]
#[unsafe(link_section = ".init_array")]
static ON_LOAD: extern "C" fn() = on_load;

/// `None` in a process that the daemon did not start.
pub fn get() -> Option<&'static Shim> {
    SHIM.get()
}

extern "C" fn on_load() {
    let Ok(inherited) = std::env::var(INHERITED) else { return };
    let numbers: Vec<c_int> = inherited.split(',').filter_map(|text| text.parse().ok()).collect();
    let [daemon, port, board, service, clients, stream, pages @ ..] = &numbers[..] else { return };
    if std::os::unix::process::parent_id() != daemon.cast_unsigned() {
        return;
    }
    for fd in &numbers[2..] {
        // SAFETY: no memory is involved.
        unsafe { libc::fcntl(*fd, libc::F_SETFD, libc::FD_CLOEXEC) };
    }
    let setup = receive_setup(*stream).unwrap_or_else(|| fatal("the daemon sent no setup"));
    let board = SharedBoard::map(*board).unwrap_or_else(|_| fatal("cannot map shared memory"));
    let board: &'static SharedBoard = Box::leak(Box::new(board));
    crate::aurora::declare(&std::env::var(INSTANCE).unwrap_or_default());
    let files =
        crate::paths::files(&setup).unwrap_or_else(|_| fatal("cannot list the data directory"));
    SHIM.get_or_init(|| Shim {
        port: *port as u16,
        clients: (*clients >= 0).then_some(*clients),
        service: *service,
        stream: Stream::new((!setup.is_replica).then_some(*stream), board, setup.next_lsn, files),
        log: Mutex::new(Log::new(&setup)),
        cache: Cache::new(&setup, board, pages.to_vec()),
        board,
        setup,
    });
}

fn receive_setup(stream: c_int) -> Option<Setup> {
    let mut length = [0; 4];
    ipc::socket::receive(stream, &mut length).ok()?;
    let mut content = vec![0; u32::from_le_bytes(length) as usize];
    ipc::socket::receive(stream, &mut content).ok()?;
    Setup::decode(&content)
}
