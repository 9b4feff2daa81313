//! Gives each process of a development cluster its ports.

use std::collections::BTreeSet;
use std::fs;
use std::net::{Ipv4Addr, TcpListener};

use anyhow::{Context as _, bail, ensure};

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
            if let Some(listener) = known.get(name).and_then(|old| TcpListener::bind(old).ok()) {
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
        let free = |port| TcpListener::bind((Ipv4Addr::LOCALHOST, port)).ok();
        let listener = match wanted.filter(|port| taken.insert(*port)).find_map(free) {
            Some(listener) => listener,
            None => free_port(next, taken)?,
        };
        let port = listener.local_addr().context("a bound socket has an address")?.port();
        self.replicas.insert(name.to_owned(), port);
        Ok(listener)
    }

    /// Adds a read replica of this name, or of the first free one, while the others run.
    pub(crate) fn add_replica(&mut self, name: Option<&str>) -> anyhow::Result<&'static str> {
        let free = |name: &&str| !self.replicas.contains_key(*name);
        let name = match name {
            None => REPLICAS.into_iter().find(free).context(
                "the volume already has the maximum of 15 replicas; remove one first with `sixfold replica remove NAME`",
            )?,
            Some(name) => {
                let known = REPLICAS.into_iter().find(|known| *known == name);
                let known = known.with_context(|| {
                    format!("`{name}` is not a valid replica name; use replica-1 to replica-15")
                })?;
                ensure!(free(&known), "{name} already exists; omit the name to get the first unused one");
                known
            }
        };
        let mut next = PORTS.start + random()? % (PORTS.end - PORTS.start);
        let mut taken = BTreeSet::from([self.port, self.port.saturating_add(1)]);
        taken.extend(self.replicas.values());
        let held = self.place_replica(name, &mut next, &mut taken)?;
        let http = free_port(&mut next, &mut taken)?;
        let address = http.local_addr().context("a bound socket has an address")?;
        self.http.insert(name.to_owned(), address.to_string());
        drop(held);
        Ok(name)
    }
}

fn free_port(next: &mut u16, taken: &mut BTreeSet<u16>) -> anyhow::Result<TcpListener> {
    for _ in PORTS {
        let port = *next;
        *next = if port + 1 < PORTS.end { port + 1 } else { PORTS.start };
        if taken.insert(port)
            && let Ok(listener) = TcpListener::bind((Ipv4Addr::LOCALHOST, port))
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
