//! The way to this instance's server for the volume's replicas, wherever they run.
//!
//! - D39: PostgreSQL takes a superuser without a password through its own socket only. A replica calls the daemon
//!   here, which passes on what a replica has to say ([`allowlist`]) and nothing else: it can read the log, as it can
//!   at the storage nodes, and change nothing. With TLS the caller must be an instance of the same volume, and reaches
//!   the relay through its own daemon's `tunnel`.

pub mod allowlist;
mod answers;
pub(crate) mod tunnel;

use std::io::{self, BufRead as _, BufReader, ErrorKind, Read, Write};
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
use tls::{Channel, audit};

#[doc(hidden)]
pub use allowlist as speech;
use allowlist::{Purpose, Refused, admit_as};

use crate::server::process::ServerConfig;
use crate::server::worker::Worker;

/// Fifteen replicas have three sessions each at most.
const SESSIONS_MAX: usize = 64;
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
    tunnel::enable(server);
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
fn serve(mut socket: &TcpStream, server: &Arc<Target>) {
    let from = socket.peer_addr().map_or_else(|_| "?".to_owned(), |from| from.to_string());
    // One is the listener's.
    if Arc::strong_count(server) > SESSIONS_MAX + 1 {
        let message = format!("too many replica connections (the limit is {SESSIONS_MAX})");
        audit::refused(None, &from, "connect to the relay", &message);
        socket.write_all(&fatal("53300", &message, "")).ok(); // it may be gone already
        return;
    }
    let accept = |socket| Channel::accept(socket, tls::installed());
    let caller = match link::configure(socket).and_then(|()| socket.try_clone()).and_then(accept) {
        Ok(caller) => caller,
        Err(error) if error.kind() == ErrorKind::PermissionDenied => {
            audit::refused(None, &from, "connect to the relay", &error.to_string());
            socket.write_all(&fatal("28000", &error.to_string(), "")).ok();
            return;
        }
        Err(_) => return,
    };
    let reply = match relay(&caller, server) {
        Err(Ended::Refused { sqlstate, message }) => {
            if sqlstate != "57P03" {
                audit::refused(caller.identity().as_ref(), &from, "use the relay", &message);
            }
            tracing::warn!(from, message, "refused a connection to the replication relay");
            fatal(sqlstate, &message, "")
        }
        Err(Ended::Unavailable(message)) => fatal("57P03", &message, ""),
        Ok(()) | Err(Ended::Gone) => return,
    };
    (&caller).write_all(&reply).ok(); // it may be gone already
}

/// Refuses an authenticated caller that is not an instance of this one's volume.
fn authorize(caller: &Channel) -> Result<(), Ended> {
    let (Some(who), Some(own)) = (caller.identity(), tls::installed()) else { return Ok(()) };
    let is_replica = own.identity().volume().is_some_and(|volume| who.is_instance_of(volume));
    if is_replica || who.role().is_unrestricted() {
        return Ok(());
    }
    let message = format!("permission denied: {who} is not an instance of this volume");
    Err(Ended::Refused { sqlstate: "28000", message })
}

fn relay(caller: &Channel, target: &Target) -> Result<(), Ended> {
    let user = if target.worker.is_some() { seam::worker::REPLICATION_USER } else { "postgres" };
    let packet = first_packet(caller)?;
    authorize(caller)?;
    let (purpose, greeting) = admit_as(&packet, user)?;
    caller.clear_deadline()?;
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
        answers.spawn_scoped(scope, || {
            pass_on(&server, caller);
            caller.socket().shutdown(Shutdown::Read).ok(); // ends `listen`; it may be gone
        })?;
        let ended =
            listen(purpose, caller, |head, body| Ok((&server).write_all(&[head, body].concat())?));
        server.shutdown(Shutdown::Both).ok(); // ends the other thread; it may have done so
        ended
    })
}

/// Serves a replica's daemon in the server's place.
fn answer(caller: &Channel, worker: &Worker) -> Result<(), Ended> {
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
fn first_packet(mut caller: &Channel) -> Result<Vec<u8>, Ended> {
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
    caller: &Channel,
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

/// Copies bytes until either side is gone.
fn pass_on(mut from: impl Read, mut to: impl Write) {
    let mut buffer = vec![0; BUFFER_BYTES];
    loop {
        match from.read(&mut buffer) {
            Err(error) if error.kind() == ErrorKind::Interrupted => {}
            Ok(count @ 1..) if to.write_all(&buffer[..count]).is_ok() => {}
            _ => break,
        }
    }
}
