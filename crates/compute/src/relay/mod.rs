//! The way to this instance's server for the volume's replicas, wherever they run.
//!
//! - D39: PostgreSQL takes a superuser without a password through its own socket only. A replica calls the daemon
//!   here, which passes on what a replica has to say ([`allowlist`]) and nothing else: it can read the log, as it can
//!   at the storage nodes, and change nothing.

pub mod allowlist;
mod answers;

use std::io::{self, BufRead as _, BufReader, ErrorKind, Read as _, Write as _};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::os::unix::net::UnixStream;
use std::path::PathBuf;
use std::sync::Arc;
use std::thread::Builder;
use std::time::Duration;

use anyhow::Context as _;
use pgwire::messages::fatal;
use pgwire::replies;
use pgwire::startup::{Asked, parse};

#[doc(hidden)]
pub use allowlist as speech;
use allowlist::{Purpose, Refused, admit_as};

use crate::server::process::ServerConfig;
use crate::server::worker::Worker;

/// Fifteen replicas have three sessions each at most.
const SESSIONS_MAX: usize = 64;
/// A replica sends its first packet at once.
const PACKET_WITHIN: Duration = Duration::from_secs(10);
/// Longest message of a replica, which are all short.
const MESSAGE_BYTES_MAX: usize = 4096;
/// As much of the log as is passed on at once.
const BUFFER_BYTES: usize = 128 << 10;
/// Pause when no connection can be taken, for want of files perhaps.
const ACCEPT_AGAIN_AFTER: Duration = Duration::from_millis(200);

/// Why a session ends, unless its replica is gone.
enum Ended {
    /// It is told so.
    Refused { sqlstate: &'static str, message: String },
    /// The server is not a running writer. Replicas keep asking, so this is not logged.
    Unavailable(String),
    /// Nobody is left to be told.
    Gone,
}

impl From<io::Error> for Ended {
    fn from(_: io::Error) -> Ended {
        Ended::Gone
    }
}

impl From<Refused> for Ended {
    fn from(why: Refused) -> Ended {
        Ended::Refused { sqlstate: why.sqlstate(), message: why.to_string() }
    }
}

/// The server behind a relay.
struct Target {
    socket: PathBuf,
    /// None without the preload library: everything then goes through sessions of the role `postgres`.
    worker: Option<Worker>,
}

/// Listens as long as this process lives, for an instance's server; returns the address.
///
/// # Errors
/// When the address cannot be had.
pub fn start_for(listen: &str, server: &ServerConfig) -> anyhow::Result<SocketAddr> {
    spawn(listen, Target { socket: server.socket(), worker: Some(server.worker()) })
}

/// The same for a server with this socket that runs without the preload library.
///
/// # Errors
/// When the address cannot be had.
pub fn start(listen: &str, server: PathBuf) -> anyhow::Result<SocketAddr> {
    spawn(listen, Target { socket: server, worker: None })
}

fn spawn(listen: &str, server: Target) -> anyhow::Result<SocketAddr> {
    let listener = TcpListener::bind(listen).with_context(|| {
        format!("cannot listen for replicas at {listen}; free it or choose another (--relay)")
    })?;
    let address = listener.local_addr().context("a bound socket has an address")?;
    let sessions = Arc::new(server);
    let take = move || {
        for caller in listener.incoming() {
            let taken = caller.and_then(|caller| {
                let server = Arc::clone(&sessions);
                let serve = move || serve(&caller, &server);
                Builder::new().name("relay".to_owned()).spawn(serve)
            });
            if let Err(error) = taken {
                tracing::warn!(%error, "cannot accept a replica's connection");
                std::thread::sleep(ACCEPT_AGAIN_AFTER);
            }
        }
    };
    Builder::new().name("relay".to_owned()).spawn(take).context("cannot start a thread")?;
    Ok(address)
}

/// Serves one session to its end. The server is shared by those that run.
fn serve(caller: &TcpStream, server: &Arc<Target>) {
    // One is the listener's.
    let crowded = Arc::strong_count(server) > SESSIONS_MAX + 1;
    let ended = if crowded {
        let message = format!("too many replica connections (the limit is {SESSIONS_MAX})");
        Err(Ended::Refused { sqlstate: "53300", message })
    } else {
        relay(caller, server)
    };
    let reply = match ended {
        Err(Ended::Refused { sqlstate, message }) => {
            let from = caller.peer_addr().map_or_else(|_| "?".to_owned(), |from| from.to_string());
            tracing::warn!(from, message, "refused a connection to the replication relay");
            fatal(sqlstate, &message, "")
        }
        Err(Ended::Unavailable(message)) => fatal("57P03", &message, ""),
        Ok(()) | Err(Ended::Gone) => return,
    };
    let mut caller = caller;
    caller.write_all(&reply).ok(); // it may be gone already
}

fn relay(caller: &TcpStream, target: &Target) -> Result<(), Ended> {
    link::configure(caller)?;
    caller.set_read_timeout(Some(PACKET_WITHIN))?;
    let user = if target.worker.is_some() { seam::worker::REPLICATION_USER } else { "postgres" };
    let (purpose, greeting) = admit_as(&first_packet(caller)?, user)?;
    caller.set_read_timeout(None)?;
    if let (Purpose::Questions, Some(worker)) = (purpose, &target.worker) {
        return answer(caller, worker);
    }
    let server = UnixStream::connect(&target.socket).map_err(|error| Ended::Refused {
        sqlstate: "57P03",
        message: format!("PostgreSQL is not running on this instance ({error})"),
    })?;
    (&server).write_all(&greeting)?;
    std::thread::scope(|scope| {
        let answers = Builder::new().name("relay".to_owned());
        answers.spawn_scoped(scope, || pass_on(&server, caller))?;
        let ended =
            listen(purpose, caller, |head, body| Ok((&server).write_all(&[head, body].concat())?));
        server.shutdown(Shutdown::Both).ok(); // ends the other thread; it may have done so
        ended
    })
}

/// Serves a replica's daemon in the server's place.
fn answer(caller: &TcpStream, worker: &Worker) -> Result<(), Ended> {
    let mut to = caller;
    to.write_all(&replies::welcome())?;
    listen(Purpose::Questions, caller, |head, body| {
        let ([b'Q', ..], [query @ .., 0]) = (head, body) else { return Err(Ended::Gone) };
        let rows = answers::rows(worker, &String::from_utf8_lossy(query));
        let unavailable = |error| Ended::Unavailable(format!("{error:#}"));
        Ok(to.write_all(&replies::result(&rows.map_err(unavailable)?))?)
    })
}

/// A caller's first packet. Its length is checked before so much is read.
fn first_packet(mut caller: &TcpStream) -> Result<Vec<u8>, Ended> {
    let mut length = [0; 4];
    caller.read_exact(&mut length)?;
    parse(&length, &mut Asked::default()).map_err(Refused::from)?;
    let mut packet = length.to_vec();
    packet.resize(u32::from_be_bytes(length) as usize, 0);
    if let Some(rest) = packet.get_mut(length.len()..) {
        caller.read_exact(rest)?;
    }
    Ok(packet)
}

/// Passes a caller's messages on, each once it is whole and found to be a replica's.
fn listen(
    purpose: Purpose,
    caller: &TcpStream,
    mut take: impl FnMut(&[u8], &[u8]) -> Result<(), Ended>,
) -> Result<(), Ended> {
    let mut caller = BufReader::with_capacity(MESSAGE_BYTES_MAX, caller);
    let (mut head, mut body) = ([0; 5], Vec::new());
    while !caller.fill_buf()?.is_empty() {
        caller.read_exact(&mut head)?;
        let [kind, length @ ..] = head;
        let size = (u32::from_be_bytes(length) as usize).checked_sub(4);
        let size = size.filter(|size| *size <= MESSAGE_BYTES_MAX).ok_or(Refused::Statement)?;
        body.resize(size, 0);
        caller.read_exact(&mut body)?;
        if !purpose.allows(kind, &body) {
            return Err(Refused::Statement.into());
        }
        take(&head, &body)?;
    }
    Ok(())
}

/// Passes on what the server says until either side is gone, and has whoever listens to the caller know.
fn pass_on(mut server: &UnixStream, mut caller: &TcpStream) {
    let mut buffer = vec![0; BUFFER_BYTES];
    loop {
        match server.read(&mut buffer) {
            Err(error) if error.kind() == ErrorKind::Interrupted => {}
            Ok(count @ 1..) if caller.write_all(&buffer[..count]).is_ok() => {}
            _ => break,
        }
    }
    caller.shutdown(Shutdown::Read).ok(); // it may be gone
}
