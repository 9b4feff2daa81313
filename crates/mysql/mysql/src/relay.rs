//! What other instances of the volume may ask of this one, under the cluster's mutual TLS (rule M8): a writer and a
//! replica compare their tables, and a replica of release 0.2.0 reads the binary log from the writer's server.

use std::io::{self, Read as _, Write as _};
use std::net::Shutdown;
use std::os::unix::net::UnixStream;
use std::path::PathBuf;
use std::sync::Arc;
use std::thread::Builder;

use daemon::relay::{self as transport, Rejection, Service, pass_on};
use mywire::packet::{self, ServerError};
use registry::Client;
use tls::{Channel, audit};

use crate::catalog::lock;
use crate::dialect::define_account;
use crate::host::{Shared, served_volume};
use crate::server::{SOCKET, connect, in_run};
use crate::verify::{chunks, replicas};

/// The account with which the binary log is read.
const REPLICA_USER: &str = "sixfold_replica";
/// A reader of the log begins with this, because the relay tells plaintext from TLS by the caller's first bytes.
const PREAMBLE: [u8; 16] = *b"sixfold binlog 1";
/// A replica's packets are short.
const PAYLOAD_BYTES_MAX: usize = 64 << 10;
/// Quit, query, ping, dump the binary log, register, and a semi-synchronous acknowledgement. Not: change the user.
const COMMANDS: [u8; 6] = [0x01, 0x03, 0x0e, 0x12, 0x15, 0xef];
const TOO_MANY_CONNECTIONS: u16 = 1040;
const ACCESS_DENIED: u16 = 1045;
const UNAVAILABLE: u16 = 1053;

fn error(code: u16, message: &str) -> Vec<u8> {
    ServerError { code, message: message.to_owned() }.instead_of_greeting()
}

/// The server takes its callers for local ones, so they may log in only as [`REPLICA_USER`].
pub struct Relay {
    /// The instance's directory.
    pub dir: PathBuf,
    pub control: Client,
    pub shared: Arc<Shared>,
}

/// Why a session ends.
enum Ended {
    Refused(String),
    Gone,
}

impl From<io::Error> for Ended {
    fn from(_: io::Error) -> Ended {
        Ended::Gone
    }
}

impl Service for Relay {
    fn serve(&self, mut caller: &Channel, from: &str) {
        if let Err(Ended::Refused(message)) = self.relay(caller) {
            audit::refused(caller.identity().as_ref(), from, "use the relay", &message);
            tracing::warn!(from, message, "refused a connection to the replication relay");
            caller.write_all(&error(ACCESS_DENIED, &message)).ok(); // it may be gone already
        }
    }

    fn error(&self, why: Rejection, message: &str) -> Vec<u8> {
        match why {
            Rejection::Full => error(TOO_MANY_CONNECTIONS, message),
            Rejection::Unauthenticated => error(ACCESS_DENIED, message),
        }
    }
}

impl Relay {
    fn relay(&self, mut caller: &Channel) -> Result<(), Ended> {
        let mut preamble = [0; PREAMBLE.len()];
        caller.read_exact(&mut preamble)?;
        if ![PREAMBLE, replicas::PREAMBLE, chunks::PREAMBLE].contains(&preamble) {
            return Err(Ended::Refused("this port is only for the volume's replicas".to_owned()));
        }
        transport::authorize(caller, &|| self.regional_volumes()).map_err(Ended::Refused)?;
        if preamble == replicas::PREAMBLE {
            replicas::answer(caller, &self.dir, &self.shared);
            return Ok(());
        }
        if preamble == chunks::PREAMBLE {
            // The replica tries again.
            return chunks::answer(
                caller,
                &self.dir,
                crate::dialect::of(*lock(&self.shared.flavor)),
            )
            .map_err(|_| Ended::Gone);
        }
        if let Err(error) = self.provide_account() {
            tracing::warn!(%error, "cannot create the account {REPLICA_USER}");
        }
        let Ok(server) = in_run(&self.dir, SOCKET, UnixStream::connect) else {
            let message = "no database server is running on this instance";
            return Ok(caller.write_all(&error(UNAVAILABLE, message))?);
        };
        std::thread::scope(|scope| {
            Builder::new().name("relay".to_owned()).spawn_scoped(scope, || {
                pass_on(&server, caller);
                caller.socket().shutdown(Shutdown::Read).ok(); // ends `pass_requests`
            })?;
            let ended = pass_requests(caller, &server);
            server.shutdown(Shutdown::Both).ok(); // ends the other thread
            ended
        })
    }

    fn provide_account(&self) -> Result<(), mywire::Error> {
        let Some(password) = lock(&self.shared.replica_password).clone() else { return Ok(()) };
        let (mut session, hash) = (connect(&self.dir)?, mywire::password_hash(&password));
        let found = session.query(&format!("SHOW CREATE USER {REPLICA_USER}@localhost"));
        if !found
            .is_ok_and(|rows| rows.value().is_some_and(|definition| definition.contains(&hash)))
        {
            let create = define_account(REPLICA_USER, "localhost", &hash);
            session.query(&format!("SET sql_log_bin = 0; {create}; GRANT REPLICATION SLAVE ON *.* TO {REPLICA_USER}@localhost"))?;
        }
        Ok(())
    }

    /// What the regions of a global database call this volume.
    fn regional_volumes(&self) -> Vec<String> {
        let view = served_volume(&self.dir).and_then(|id| self.control.global_of(id, None).ok()?);
        let regions = view.map(|view| view.config.regions).unwrap_or_default();
        regions.into_iter().map(|region| region.volume).collect()
    }
}

/// Passes on each packet once it is whole and found to be a replica's.
fn pass_requests(caller: &Channel, mut server: &UnixStream) -> Result<(), Ended> {
    let login = read_packet(caller)?;
    if packet::first(&login).and_then(packet::plain_login) != Some(REPLICA_USER.as_bytes()) {
        return Err(Ended::Refused(format!("only {REPLICA_USER} may log in through the relay")));
    }
    server.write_all(&login)?;
    caller.clear_deadline()?;
    loop {
        let request = read_packet(caller)?;
        if !request.get(packet::HEADER_BYTES).is_some_and(|command| COMMANDS.contains(command)) {
            return Err(Ended::Refused("a replica does not need this command".to_owned()));
        }
        server.write_all(&request)?;
    }
}

fn read_packet(mut caller: &Channel) -> Result<Vec<u8>, Ended> {
    let mut header = [0; packet::HEADER_BYTES];
    caller.read_exact(&mut header)?;
    let length = packet::length(header);
    if length > PAYLOAD_BYTES_MAX {
        return Err(Ended::Refused(format!("a packet is longer than {PAYLOAD_BYTES_MAX} bytes")));
    }
    let mut bytes = header.to_vec();
    bytes.resize(header.len() + length, 0);
    caller.read_exact(&mut bytes[header.len()..])?;
    Ok(bytes)
}
