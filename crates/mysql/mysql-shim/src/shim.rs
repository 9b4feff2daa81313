//! The state of the process, set up before the server's `main` runs.

use std::ffi::c_int;
use std::sync::{Mutex, OnceLock};

use mysql_seam::inventory::Inventory;
use mysql_seam::requests::receive_frame;
use mysql_seam::{INHERITED, INSTANCE, Setup, SharedBoard};

use crate::cache::Cache;
use crate::checked::Files;
use crate::dialect::{self, Dialect};
use crate::log::capture::Capture;
use crate::requests::Requests;
use crate::stream::Stream;
use crate::support::fatal;

pub struct Shim {
    pub dialect: &'static Dialect,
    pub setup: Setup,
    pub board: &'static SharedBoard,
    pub stream: Stream,
    pub log: Mutex<Box<dyn Capture>>,
    /// The start of InnoDB's log as the daemon made it. The rest is zeros.
    pub fresh_log: Vec<u8>,
    pub requests: &'static Requests,
    pub cache: Cache,
    pub files: Files,
    /// The socket on which the daemon passes its inspections.
    pub inspection: c_int,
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
    let [daemon, port, board, service, clients, stream, inspection, pages @ ..] = &numbers[..]
    else {
        return;
    };
    if std::os::unix::process::parent_id() != daemon.cast_unsigned() {
        return;
    }
    for fd in &numbers[2..] {
        // SAFETY: no memory is involved.
        unsafe { libc::fcntl(*fd, libc::F_SETFD, libc::FD_CLOEXEC) };
    }
    let (setup, inventory) =
        receive_setup(*stream).unwrap_or_else(|| fatal("the daemon sent no setup"));
    let board = SharedBoard::map(*board).unwrap_or_else(|_| fatal("cannot map shared memory"));
    let board: &'static SharedBoard = Box::leak(Box::new(board));
    let dialect = dialect::of_this_process();
    (dialect.declare)(&std::env::var(INSTANCE).unwrap_or_default());
    let requests: &'static Requests = Box::leak(Box::new(Requests::new(pages.to_vec())));
    SHIM.get_or_init(|| Shim {
        port: *port as u16,
        clients: (*clients >= 0).then_some(*clients),
        service: *service,
        stream: Stream::new((!setup.is_replica).then_some(*stream), board, setup.next_lsn),
        log: Mutex::new((dialect.capture)(&setup)),
        fresh_log: inventory.log,
        requests,
        cache: Cache::new(&setup, inventory.spaces, board, requests),
        files: Files::new(inventory.files),
        inspection: *inspection,
        board,
        dialect,
        setup,
    });
}

fn receive_setup(stream: c_int) -> Option<(Setup, Inventory)> {
    let setup = Setup::decode(&receive_frame(stream).ok()?)?;
    Some((setup, Inventory::decode(&receive_frame(stream).ok()?)?))
}
