//! Gives each process of a development cluster its ports.
//!
//! A port is unbound while its process is down, so the supervisor also reserves it against other clusters on this host.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::net::{Ipv4Addr, TcpListener, ToSocketAddrs as _};
use std::os::linux::net::SocketAddrExt as _;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::sync::{Mutex, PoisonError};
use std::{fs, io};

use anyhow::{Context as _, bail};

use super::names::{CONTROL, REPLICAS, ROUTER, WRITER};
use super::saved::Saved;

/// Below the range from which the system takes ports for outgoing connections.
const PORTS: std::ops::Range<u16> = 12_000..32_000;

impl Saved {
    /// Gives every process addresses: the ones it had, unless somebody else has them now.
    pub(crate) fn assign_addresses(&mut self) -> anyhow::Result<()> {
        let mut held = Vec::new();
        let mut taken = BTreeSet::from([self.port, self.port.saturating_add(1)]);
        let mut next = PORTS.start + random()? % (PORTS.end - PORTS.start);
        taken.extend(self.regions.ports(self.port));
        for port in &taken {
            reserve(*port); // whoever chose the endpoints may hold them for us
        }
        let names = self.nodes().chain([CONTROL, WRITER]).chain(self.api_member());
        let listening: Vec<_> = names.map(|name| (name, true)).collect();
        let metrics: Vec<_> = self
            .nodes()
            .chain([WRITER, ROUTER])
            .chain(self.api_member())
            .chain(self.replicas())
            .map(|name| (name, false))
            .collect();
        for (name, is_listening) in listening.into_iter().chain(metrics) {
            let known = if is_listening { &mut self.addresses } else { &mut self.http };
            if let Some(listener) = known.get(name).and_then(|old| take_again(old)) {
                held.push(listener);
                continue;
            }
            let listener = free_port(&mut next, &mut taken)?;
            let address = listener.local_addr().context("a bound socket has an address")?;
            known.insert(name.to_owned(), address.to_string());
            held.push(listener);
        }
        for name in self.replicas() {
            held.push(self.place_replica(name, &mut next, &mut taken)?);
        }
        Ok(())
    }

    /// Gives a replica a port: the one that it had, or one behind the two endpoints where that is free and
    /// out of the way of outgoing connections.
    fn place_replica(
        &mut self,
        name: &str,
        next: &mut u16,
        taken: &mut BTreeSet<u16>,
    ) -> anyhow::Result<TcpListener> {
        let before = self.replicas.get(name).copied().filter(|port| *port > 0);
        let at = REPLICAS.iter().position(|known| *known == name).unwrap_or(0);
        let usual = u16::try_from(usize::from(self.port) + 2 + at).ok();
        let wanted = before.into_iter().chain(usual.filter(|usual| *usual < PORTS.end));
        let listener = match wanted.filter(|port| taken.insert(*port)).find_map(take) {
            Some(listener) => listener,
            None => free_port(next, taken)?,
        };
        let port = listener.local_addr().context("a bound socket has an address")?.port();
        self.replicas.insert(name.to_owned(), port);
        Ok(listener)
    }

    /// Gives a new read replica its ports, while the others run.
    pub(crate) fn add_replica(&mut self, name: &str) -> anyhow::Result<()> {
        self.replicas.remove(name);
        let mut next = PORTS.start + random()? % (PORTS.end - PORTS.start);
        let mut taken = BTreeSet::from([self.port, self.port.saturating_add(1)]);
        taken.extend(self.replicas.values());
        let addresses = self.addresses.values().chain(self.http.values());
        taken.extend(addresses.filter_map(|address| port_of(address)));
        let held = self.place_replica(name, &mut next, &mut taken)?;
        let http = free_port(&mut next, &mut taken)?;
        let address = http.local_addr().context("a bound socket has an address")?;
        self.http.insert(name.to_owned(), address.to_string());
        drop(held);
        Ok(())
    }
}

/// Reserves a port until this process ends, unless another process has. A reservation is an abstract Unix socket, which
/// belongs to the network namespace as the port does and leaves nothing behind. The end-to-end tests use the same names.
fn reserve(port: u16) -> bool {
    static OWN: Mutex<BTreeMap<u16, UnixDatagram>> = Mutex::new(BTreeMap::new());
    let mut own = OWN.lock().unwrap_or_else(PoisonError::into_inner);
    let Entry::Vacant(entry) = own.entry(port) else { return true };
    let refusal = reservation(port).map(|socket| entry.insert(socket)).err();
    refusal.is_none_or(|error| error.kind() != io::ErrorKind::AddrInUse)
}

fn reservation(port: u16) -> io::Result<UnixDatagram> {
    UnixDatagram::bind_addr(&SocketAddr::from_abstract_name(format!("sixfold-port-{port}"))?)
}

/// The reservation comes first: even a short bind can make the owner's restart fail.
fn take(port: u16) -> Option<TcpListener> {
    reserve(port).then(|| TcpListener::bind((Ipv4Addr::LOCALHOST, port)).ok())?
}

fn take_again(address: &str) -> Option<TcpListener> {
    reserve(port_of(address)?).then(|| TcpListener::bind(address).ok())?
}

fn port_of(address: &str) -> Option<u16> {
    Some(address.to_socket_addrs().ok()?.next()?.port())
}

fn free_port(next: &mut u16, taken: &mut BTreeSet<u16>) -> anyhow::Result<TcpListener> {
    for _ in PORTS {
        let port = *next;
        *next = if port + 1 < PORTS.end { port + 1 } else { PORTS.start };
        if taken.insert(port)
            && let Some(listener) = take(port)
        {
            return Ok(listener);
        }
    }
    bail!("no free port between {} and {} on 127.0.0.1", PORTS.start, PORTS.end)
}

pub(crate) fn random() -> anyhow::Result<u16> {
    use std::io::Read as _;
    let mut bytes = [0; 2];
    fs::File::open("/dev/urandom")
        .and_then(|mut source| source.read_exact(&mut bytes))
        .context("cannot read /dev/urandom")?;
    Ok(u16::from_le_bytes(bytes))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_port_of_another_clusters_stopped_process_is_not_taken() -> anyhow::Result<()> {
        let unused = |port| {
            let reserved = reservation(port).ok()?;
            TcpListener::bind((Ipv4Addr::LOCALHOST, port)).ok().map(|_| (port, reserved))
        };
        let (theirs, _reserved) = PORTS.into_iter().find_map(unused).context("a free port")?;
        assert!(take_again(&format!("127.0.0.1:{theirs}")).is_none());
        let ours = free_port(&mut { theirs }, &mut BTreeSet::new())?.local_addr()?.port();
        assert_ne!(ours, theirs);
        assert!(reservation(ours).is_err(), "it stays reserved while nothing listens");
        Ok(())
    }
}
