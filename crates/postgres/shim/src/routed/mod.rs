//! Connections that come from a router (rules L23 to L25).
//!
//! A new backend makes its socket non-blocking before it registers it for events, looks up the client's address or
//! reads anything. At that moment both the socket and the address can still be exchanged, and waiting delays only
//! this connection. Nothing in shared memory has been touched, so the process may simply exit.
//!
//! Reading order: here, [`port`] (the server's view of the connection), [`claim`] (the client's address),
//! [`handoff`] (the client's socket), [`forwarding`].

mod claim;
pub mod forwarding;
pub mod handoff;
pub mod port;

use std::ffi::c_int;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};

use pgwire::routed::{Note, PREAMBLE_BYTES, Preamble};
use seam::{descriptor, socket};

use crate::worker::Port;
use crate::{driver, process};

/// A router sends at once. After this long PostgreSQL takes over, with its `authentication_timeout`.
const FIRST_BYTES_SECONDS: u32 = 5;
/// Longest wait for each later step of a router or the daemon.
const STEP_SECONDS: u32 = 10;
/// A router gives up on a silent writer after this long.
const PAUSED_SECONDS: u32 = 60;
const LOOKS_PER_SECOND: u32 = 50;

static GREETED: AtomicBool = AtomicBool::new(false);

/// Serves a router's preambles, if `fd` is this backend's TCP connection and this is the first call for it.
pub fn greet(fd: c_int) {
    // SAFETY: null, or the connection. A backend has one thread.
    let Some(port) = (unsafe { port::current().as_mut() }) else {
        return;
    };
    if port.socket != fd
        || GREETED.swap(true, SeqCst)
        || c_int::from(port.local.address.ss_family) == libc::AF_UNIX
    {
        return;
    }
    let mut preamble = next_preamble(fd);
    if preamble.is_some() {
        admit(port);
    }
    if preamble == Some(Preamble::Claim) {
        claim::serve(port);
        preamble = next_preamble(fd);
    }
    match preamble {
        Some(Preamble::Handoff { name, token }) => handoff::take(fd, name, token),
        Some(Preamble::Claim) => leave(fd),
        None => {}
    }
    forwarding::divert(port);
}

/// Reads a preamble if one is next; anything else stays for PostgreSQL. A router sends it in one segment.
fn next_preamble(fd: c_int) -> Option<Preamble> {
    let mut bytes = [0; PREAMBLE_BYTES];
    if !wait_readable(fd, FIRST_BYTES_SECONDS) {
        return None;
    }
    let count = socket::peek(fd, &mut bytes).ok()?;
    let preamble = Preamble::decode(bytes.get(..count)?)?;
    socket::receive(fd, &mut bytes).ok()?;
    Some(preamble)
}

/// Returns once this server can serve a client. Until then the client stays with the router, which may find another.
fn admit(port: &Port) {
    let fd = port.socket;
    let Ok(board) = process::board() else { refuse(fd) };
    // A router takes any answer as a sign that the lease holds (`router` T250).
    if port::is_dead_end() && !board.may_answer() {
        leave(fd);
    }
    if port::is_refused(port::current()) {
        refuse(fd);
    }
    for _ in 0..PAUSED_SECONDS * LOOKS_PER_SECOND {
        if board.may_answer() {
            return;
        }
        // The router is silent unless it gives up.
        if board.is_fenced()
            || is_terminated()
            || descriptor::is_readable(fd, 1000 / LOOKS_PER_SECOND)
        {
            break;
        }
    }
    refuse(fd);
}

/// Waits for bytes. SIGTERM is still blocked, and must not be kept waiting: a shutdown waits for this process.
fn wait_readable(fd: c_int, seconds: u32) -> bool {
    (0..seconds * LOOKS_PER_SECOND)
        .find_map(|_| match descriptor::is_readable(fd, 1000 / LOOKS_PER_SECOND) {
            true => Some(true),
            false => is_terminated().then_some(false),
        })
        .unwrap_or(false)
}

fn is_terminated() -> bool {
    let mut pending = 0_u64;
    // SAFETY: the kernel writes one signal set of the given size.
    unsafe { libc::syscall(libc::SYS_rt_sigpending, &raw mut pending, size_of::<u64>()) };
    pending & (1 << (libc::SIGTERM - 1)) != 0
}

fn tell(fd: c_int, note: Note) -> Result<(), i32> {
    socket::send(fd, &note.encode(), true)
}

fn refuse(fd: c_int) -> ! {
    let _told = tell(fd, Note::NotNow);
    leave(fd)
}

/// Ends this process and its connection, which the daemon may still be waiting on.
fn leave(fd: c_int) -> ! {
    // SAFETY: no memory is involved.
    unsafe { libc::syscall(libc::SYS_shutdown, fd, libc::SHUT_RDWR) };
    driver::exit_process(0)
}
