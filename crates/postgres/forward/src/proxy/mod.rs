//! The I/O around a [`Session`](crate::session::Session): one thread for each client, with up to three sockets.
//!
//! Reading order: here (the interface), `stream`, `offer`, `tls`, `certificate`, `scram`, `catch_up` and `login` (the
//! client at the replica), `writer` (the proxy at the writer), `process_id`, `cancel`, `serve`.

mod cancel;
mod catch_up;
mod certificate;
mod login;
mod offer;
mod process_id;
mod scram;
mod serve;
mod stream;
mod tls;
mod writer;

use std::io;
use std::net::{SocketAddr, TcpStream};
use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use crate::session::Event;
use login::Opened;
use stream::Stream;

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Where writes go.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Writer {
    /// Its PostgreSQL, as `host:port`.
    pub address: String,
    /// A simulated round-trip time, for regions on one machine.
    pub added_latency: Duration,
}

/// How far the replica is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Replay {
    /// Everything before this WAL position is visible.
    At(u64),
    /// It has become the writer.
    Promoted,
}

/// What the proxy needs from its surroundings.
pub trait Cluster: Send + Sync {
    /// The writer, while there is one that is ready.
    fn writer(&self) -> Option<Writer>;

    /// A number that changes whenever commits may have been lost, as when another region becomes the primary.
    fn term(&self) -> u64;

    /// The replica's position; none if it does not answer.
    fn replay(&self) -> Option<Replay>;

    /// The end of the writer's durable WAL at some moment during this call; none if that cannot be had soon.
    fn writer_position(&self) -> Option<u64> {
        None
    }

    /// Cancels the statement of the replica's backend with this process ID.
    fn cancel_backend(&self, _process: u32) {}

    /// The PEM files with the replica's certificate chain and its key.
    fn certificate_files(&self) -> (PathBuf, PathBuf);

    /// The key in that file, as unencrypted PEM.
    ///
    /// # Errors
    /// If it cannot be read or decrypted. The message names the file.
    #[doc(hidden)]
    fn read_key(&self, file: &Path) -> io::Result<Vec<u8>> {
        std::fs::read(file).map_err(|error| certificate::unusable(file, &error))
    }

    /// Makes the writer take this new, blocking connection for one from the client's address.
    ///
    /// # Errors
    /// `PermissionDenied` if trying again cannot help.
    fn state_address(&self, writer: &TcpStream, client: SocketAddr) -> io::Result<()>;

    /// Counts an event.
    fn count(&self, event: Event);
}

/// How long a request waits.
#[derive(Clone, Copy, Debug)]
pub struct Timeouts {
    /// For a session on the writer; long enough for a failover.
    pub connect: Duration,
    /// For the replica to catch up.
    pub replay: Duration,
}

impl Default for Timeouts {
    fn default() -> Timeouts {
        Timeouts { connect: Duration::from_secs(20), replay: Duration::from_secs(1) }
    }
}

/// Looks up a role's stored password. It is called only after the replica has authenticated that role.
type Verifier = Box<dyn FnOnce(&str) -> Option<String>>;

/// A new client, of which nothing has been read.
pub struct Connection {
    /// The client's socket.
    pub client: TcpStream,
    /// The address under which the replica knows the client.
    pub address: SocketAddr,
    /// A socket to a backend of the replica that applies `pg_hba.conf` to that address.
    pub replica: OwnedFd,
    /// Returns `pg_authid.rolpassword` of the role, once the backend has authenticated it.
    pub verifier: Verifier,
}

/// What a replica's sessions share.
pub struct Proxy {
    cluster: Box<dyn Cluster>,
    timeouts: Timeouts,
    certificate: certificate::ServerCertificate,
    sessions: cancel::Sessions,
    catch_up: catch_up::CatchUp,
    early_logins: process_id::EarlyLogins,
}

impl Proxy {
    /// A proxy without sessions.
    #[must_use]
    pub fn new(cluster: impl Cluster + 'static, timeouts: Timeouts) -> Proxy {
        let (certificate, sessions, catch_up, early_logins) = Default::default();
        Proxy {
            cluster: Box::new(cluster),
            timeouts,
            certificate,
            sessions,
            catch_up,
            early_logins,
        }
    }

    /// Serves a connection to its end, on the calling thread.
    pub fn serve(&self, connection: Connection) {
        let Connection { client, address, replica, verifier } = connection;
        let is_peer_local =
            client.peer_addr().is_ok_and(|peer| peer.ip().to_canonical().is_loopback());
        let origin = writer::Origin {
            address,
            is_on_this_host: is_peer_local && address.ip().is_loopback(),
        };
        let (mut client, mut replica) = (Stream::new(client.into()), Stream::new(replica));
        let served = match login::open(self, &mut client, &mut replica, verifier) {
            Ok(Opened::Session(login)) => {
                serve::run(self, &mut client, &mut replica, *login, origin)
            }
            Ok(Opened::Replication) => stream::join(&mut client, &mut replica),
            Ok(Opened::Finished) => Ok(()),
            Err(error) => Err(error),
        };
        if let Err(error) = served {
            tracing::debug!(%address, %error, "a client's connection failed");
        }
        // The backend may hold locks, so it must not wait for a slow client.
        replica.close(Duration::ZERO);
        client.close(stream::LAST_BYTES_WITHIN);
    }
}
