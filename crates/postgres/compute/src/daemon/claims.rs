//! Authenticates routers, and replicas that forward writes, when they state a client's address (`shim` L24).
//!
//! A backend lends its connection here. After a mutual TLS handshake on it, a router's address for the client goes
//! back to the backend. Anyone else gets nothing, and the backend then closes the connection. There is one thread
//! for each waiting backend, so the postmaster's limit on children bounds them.

use std::io::{self, Read as _, Write as _};
use std::net::TcpStream;
use std::os::fd::{AsRawFd as _, FromRawFd as _};
use std::os::unix::net::{UnixListener, UnixStream};
use std::thread::Builder;
use std::time::Duration;

use anyhow::Context as _;
use daemon::region;
use pgwire::routed::{ACCEPTED, ADDRESS_BYTES, Note};
use seam::Instance;
use tls::{Channel, Identity, Role};

const ACTION: &str = "state a client's address";
/// Pause when no connection can be accepted.
const ACCEPT_AGAIN_AFTER: Duration = Duration::from_millis(200);

/// Listens as long as this process lives.
#[expect(unsafe_code, reason = "takes over a new descriptor")]
pub(crate) fn start(instance: &Instance) -> anyhow::Result<()> {
    let path = instance.claims_socket();
    let listener = seam::socket::listen_at(instance, &path).map_err(io::Error::from_raw_os_error);
    let listener = listener.with_context(|| format!("cannot listen on {}", path.as_str()))?;
    // SAFETY: the descriptor was just made, and nothing else owns it.
    let listener = unsafe { UnixListener::from_raw_fd(listener) };
    let thread = || Builder::new().name("claims".to_owned());
    let accept = move || {
        for backend in listener.incoming() {
            let serve = |backend| {
                if let Err(error) = serve(&backend) {
                    tracing::debug!(%error, "no client address was accepted");
                }
            };
            if let Err(error) = backend.and_then(|backend| thread().spawn(move || serve(backend))) {
                tracing::warn!(%error, "cannot authenticate a router");
                std::thread::sleep(ACCEPT_AGAIN_AFTER);
            }
        }
    };
    thread().spawn(accept).map(drop).context("cannot start a thread")
}

#[expect(unsafe_code, reason = "takes over a new descriptor")]
fn serve(mut backend: &UnixStream) -> io::Result<()> {
    let lent =
        seam::descriptor::receive(backend.as_raw_fd()).map_err(io::Error::from_raw_os_error)?;
    // SAFETY: the descriptor was just received, and nothing else owns it.
    let mut caller = unsafe { TcpStream::from_raw_fd(lent) };
    let from = caller.peer_addr()?.to_string();
    let Some(credentials) = tls::installed() else {
        tls::audit::refused(None, &from, ACTION, "this instance runs without --tls");
        return caller.write_all(&Note::Declined.encode());
    };
    let own = credentials.identity().clone();
    caller.write_all(&Note::Proceed.encode())?;
    let channel = Channel::accept(caller, Some(credentials)).inspect_err(|error| {
        // A router that has found another server just closes the connection.
        if error.kind() == io::ErrorKind::PermissionDenied {
            tls::audit::refused(None, &from, ACTION, &error.to_string());
        }
    })?;
    let mut address = [0; ADDRESS_BYTES];
    (&channel).read_exact(&mut address)?;
    let identity = channel.identity();
    let is_allowed = |who: &Identity| {
        who.role() == Role::Router && who.volume().is_none_or(|only| own.is_instance_of(only))
            || region::is_peer(&own, who)
    };
    if !identity.as_ref().is_some_and(is_allowed) {
        let why = "only a router or an instance of this volume may";
        tls::audit::refused(identity.as_ref(), &from, ACTION, why);
        return (&channel).write_all(&[!ACCEPTED]);
    }
    channel.clear_deadline()?;
    (&channel).write_all(&[ACCEPTED])?;
    // This process must not keep the connection open.
    drop(channel);
    backend.write_all(&address)
}
