//! Ports for the servers of a test.

use std::collections::VecDeque;
use std::hash::{BuildHasher as _, RandomState};
use std::net::TcpListener;
use std::os::linux::net::SocketAddrExt as _;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::sync::{Mutex, PoisonError};

use anyhow::{Context, Result, bail};

/// Below the range from which the system takes ports for outgoing connections.
const PORTS: std::ops::Range<u16> = 12_000..32_000;
/// Each reservation takes a file descriptor, so the oldest are released.
const RESERVED_MAX: usize = 256;

static RESERVED: Mutex<VecDeque<UnixDatagram>> = Mutex::new(VecDeque::new());

/// Keeps other tests and every `dev up` off a free port, also while its server is down.
fn reserve(port: u16) -> Option<UnixDatagram> {
    let name = SocketAddr::from_abstract_name(format!("sixfold-port-{port}")).ok()?;
    UnixDatagram::bind_addr(&name).ok().filter(|_| TcpListener::bind(("127.0.0.1", port)).is_ok())
}

/// A port that is free together with the one above it (the reader endpoint).
///
/// # Errors
/// When there is none.
pub fn free_port_pair() -> Result<u16> {
    free_port_pairs(1)
}

/// The first of so many free pairs, 100 apart: the endpoints of a global database's regions.
///
/// # Errors
/// When there are none.
pub fn free_port_pairs(count: u16) -> Result<u16> {
    for _ in 0..1000 {
        let random = RandomState::new().hash_one(());
        let port = PORTS.start + u16::try_from(random % PORTS.len() as u64)?;
        let ports = (0..count).flat_map(|at| [port + 100 * at, port + 100 * at + 1]);
        if let Some(new) = ports.map(reserve).collect::<Option<Vec<_>>>() {
            let mut reserved = RESERVED.lock().unwrap_or_else(PoisonError::into_inner);
            reserved.extend(new);
            let excess = reserved.len().saturating_sub(RESERVED_MAX);
            reserved.drain(..excess);
            return Ok(port);
        }
    }
    bail!("no free pair of ports")
}

/// The port of `host:port`.
///
/// # Errors
/// When there is none.
pub fn port_of(address: &str) -> Result<u16> {
    let (_, port) = address.rsplit_once(':').with_context(|| format!("no port in `{address}`"))?;
    Ok(port.parse()?)
}
