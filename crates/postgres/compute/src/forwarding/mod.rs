//! Write forwarding in the daemon: gives the `forward` crate its clients and its view of the cluster.
//!
//! - D110: a replica's backend lends its client here before reading from it (`shim` L60). So there is no further
//!   port, routers need no change, and PostgreSQL's limit on connections bounds the threads.
//!
//! Reading order: here, `target` (where the writer is), `position` (how far it is), `instance` (the rest that the proxy asks for).

mod instance;
mod position;
mod target;

use std::io::{self, Read as _};
use std::net::TcpStream;
use std::os::fd::{AsRawFd as _, FromRawFd as _};
use std::os::unix::net::{UnixListener, UnixStream};
use std::sync::Arc;
use std::thread::Builder;
use std::time::Duration;

use anyhow::Context as _;
use forward::{Connection, Proxy, Timeouts};
use pgwire::routed::{ADDRESS_BYTES, FORWARDING_SOCKET, decode_address};
use telemetry::Metrics;

use crate::daemon::host::Host;
pub(crate) use target::{follow, follow_relay};

/// Pause when no connection can be accepted.
const ACCEPT_AGAIN_AFTER: Duration = Duration::from_millis(200);
/// Longest wait for each message of a backend.
const BACKEND_WITHIN: Duration = Duration::from_secs(10);

/// Accepts clients from the instance's backends as long as this process lives.
#[expect(unsafe_code, reason = "takes over a new descriptor")]
pub(crate) fn start(host: &Host<'_>, metrics: &Metrics) -> anyhow::Result<()> {
    let mut path = host.instance.shm();
    path.push(FORWARDING_SOCKET);
    let listener =
        seam::socket::listen_at(&host.instance, &path).map_err(io::Error::from_raw_os_error);
    let listener = listener.with_context(|| format!("cannot listen on {}", path.as_str()))?;
    // SAFETY: the descriptor was just made, and nothing else owns it.
    let listener = unsafe { UnixListener::from_raw_fd(listener) };
    let target = target::watch(&host.control).context("cannot start a thread")?;
    let proxy =
        Arc::new(Proxy::new(instance::Instance::new(host, target, metrics), Timeouts::default()));
    let thread = || Builder::new().name("forward".to_owned());
    let accept = move || {
        for backend in listener.incoming() {
            let proxy = Arc::clone(&proxy);
            let serve = move |backend| match borrow(backend) {
                Ok(connection) => proxy.serve(connection),
                Err(error) => tracing::warn!(%error, "cannot take a client from its backend"),
            };
            if let Err(error) = backend.and_then(|backend| thread().spawn(move || serve(backend))) {
                tracing::warn!(%error, "cannot accept a client for write forwarding");
                std::thread::sleep(ACCEPT_AGAIN_AFTER);
            }
        }
    };
    thread().spawn(accept).map(drop).context("cannot start a thread")
}

/// Takes a backend's client, and gives the backend a socket to the proxy instead.
#[expect(unsafe_code, reason = "takes over a new descriptor")]
fn borrow(mut backend: UnixStream) -> io::Result<Connection> {
    // Other local users must not choose an address for the writer to see.
    if rustix::net::sockopt::socket_peercred(&backend)?.uid != rustix::process::geteuid() {
        return Err(io::ErrorKind::PermissionDenied.into());
    }
    backend.set_read_timeout(Some(BACKEND_WITHIN))?;
    let lent =
        seam::descriptor::receive(backend.as_raw_fd()).map_err(io::Error::from_raw_os_error)?;
    // SAFETY: the descriptor was just received, and nothing else owns it.
    let client = unsafe { TcpStream::from_raw_fd(lent) };
    let mut address = [0; ADDRESS_BYTES];
    backend.read_exact(&mut address)?;
    let (ours, theirs) = UnixStream::pair()?;
    seam::descriptor::send(backend.as_raw_fd(), theirs.as_raw_fd())
        .map_err(io::Error::from_raw_os_error)?;
    let verifier = Box::new(move |_: &str| io::read_to_string(backend).ok());
    Ok(Connection { client, address: decode_address(address), replica: ours.into(), verifier })
}
