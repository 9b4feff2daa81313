//! Ports for the servers of a test.

use std::hash::{BuildHasher as _, RandomState};
use std::net::TcpListener;

use anyhow::{Context, Result, bail};

/// Below the range from which the system takes ports for outgoing connections.
const PORTS: std::ops::Range<u16> = 12_000..32_000;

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
    let is_free = |port| TcpListener::bind(("127.0.0.1", port)).is_ok();
    for _ in 0..1000 {
        let random = RandomState::new().hash_one(());
        let port = PORTS.start + u16::try_from(random % PORTS.len() as u64)?;
        if (0..count).map(|at| port + 100 * at).all(|port| is_free(port) && is_free(port + 1)) {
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
