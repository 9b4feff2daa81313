//! Which host runs an instance or serves an endpoint, and on which address (rule C61).

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::net::SocketAddr;

use registry::annotations::ZONES;
use registry::kubernetes;
use registry::sizes::Size;
use registry::{
    DbCluster, DbInstance, EndpointTarget, HostMark, HostSpec, Listener, Problem, ProblemCode,
    RESTORE_WRITER,
};

use super::Fleet;
use super::validate::{invalid, shown};
use crate::error::problem;

/// Longest name of a daemon.
const PROCESS_BYTES_MAX: usize = 15;

/// Where an instance is to run.
pub(super) struct Place {
    pub zone: String,
    pub listener: Listener,
    pub slot: u16,
}

fn listeners(cluster: &DbCluster) -> impl Iterator<Item = &Listener> {
    let endpoints = cluster.endpoints.iter().flat_map(|endpoint| &endpoint.listeners);
    endpoints.chain(cluster.instances.iter().map(|instance| &instance.listener))
}

fn free_address(host: &HostSpec, port: u16, used: &BTreeSet<SocketAddr>) -> Option<SocketAddr> {
    let addresses = host.addresses.iter().flat_map(|block| block.iter());
    addresses.map(|ip| SocketAddr::new(ip, port)).find(|address| !used.contains(address))
}

/// On the cluster's port if the host has an address left for it; otherwise on the next free port.
fn any_address(host: &HostSpec, port: u16, used: &BTreeSet<SocketAddr>) -> Option<SocketAddr> {
    (port..=u16::MAX).find_map(|port| free_address(host, port, used))
}

fn no_agent() -> Problem {
    let message = "no host agent is responding; start `sixfold agent` and retry";
    problem(ProblemCode::TooFewNodes, message)
}

impl Fleet<'_> {
    /// All clusters, with `own` in place of its stored record.
    pub(super) fn with<'b>(&'b self, own: &'b DbCluster) -> impl Iterator<Item = &'b DbCluster> {
        self.records.clusters.values().filter(|other| other.name != own.name).chain([own])
    }

    fn used(&self, own: &DbCluster) -> BTreeSet<SocketAddr> {
        self.with(own).flat_map(listeners).map(|listener| listener.address).collect()
    }

    /// Refuses a cluster that no host could run.
    pub(super) fn check_engine(&self, cluster: &DbCluster) -> Result<(), Problem> {
        self.responsive_hosts().next().ok_or_else(no_agent)?;
        let engines = || self.records.hosts.values().flat_map(|host| &host.engines);
        if engines().any(|engine| *engine == cluster.engine) {
            return Ok(());
        }
        let installed: BTreeSet<String> = engines().map(ToString::to_string).collect();
        Err(invalid(format!(
            "no host has {}; install it and restart the agents, or choose one of: {}",
            cluster.engine,
            Vec::from_iter(installed).join(", ")
        )))
    }

    /// The engine's usual port, or the next one for which every host has an address.
    pub(super) fn default_port(&self, cluster: &DbCluster) -> u16 {
        let (usual, used) = (cluster.engine.default_port(), self.used(cluster));
        let is_free =
            |port: &u16| self.responsive_hosts().all(|it| free_address(it, *port, &used).is_some());
        (usual..=u16::MAX).find(is_free).unwrap_or(usual)
    }

    /// Whether its host still has the listener's address. A host that is not registered may come back, unless it was
    /// removed.
    pub(super) fn is_valid(&self, listener: &Listener) -> bool {
        let has =
            |host: &HostSpec| host.addresses.iter().any(|it| it.contains(listener.address.ip()));
        let is_removed = self.has_mark(&listener.host, HostMark::Removed);
        listener.external || !is_removed && self.records.hosts.get(&listener.host).is_none_or(has)
    }

    /// The listeners that an endpoint should have, if they are not those that it has: one in every zone with a
    /// responsive host. A writer endpoint listens only on the cluster's port.
    pub(super) fn better_listeners(&self, cluster: &DbCluster, at: usize) -> Option<Vec<Listener>> {
        let endpoint = &cluster.endpoints[at];
        if endpoint.listeners.iter().any(|listener| listener.external) {
            return None;
        }
        let mut listeners = endpoint.listeners.clone();
        listeners.retain(|listener| self.is_valid(listener));
        let is_covered = |listeners: &[Listener], host: &HostSpec| {
            let serving = listeners.iter().filter(|listener| !self.is_lost(&listener.host));
            let mut serving = serving.filter_map(|listener| self.records.hosts.get(&listener.host));
            serving.any(|other| host.zones.iter().all(|zone| other.zones.contains(zone)))
        };
        let mut hosts: Vec<_> =
            self.responsive_hosts().filter(|host| !is_covered(&listeners, host)).collect();
        hosts.sort_by_cached_key(|host| {
            let all = self.with(cluster).flat_map(self::listeners);
            all.filter(|listener| listener.host == host.name).count()
        });
        let named_port = hosts.first().and_then(|_| self.named_port(cluster, at));
        for host in hosts {
            if is_covered(&listeners, host) {
                continue;
            }
            let mut used = self.used(cluster);
            used.extend(listeners.iter().map(|listener| listener.address));
            let address = match endpoint.target {
                EndpointTarget::Writer => free_address(host, cluster.port, &used),
                _ => named_port
                    .and_then(|port| free_address(host, port, &used))
                    .or_else(|| any_address(host, cluster.port, &used)),
            };
            let listener = |address| Listener { host: host.name.clone(), address, external: false };
            listeners.extend(address.map(listener));
        }
        listeners.sort_by_key(|listener| listener.address.port() != cluster.port);
        (!listeners.is_empty() && listeners != endpoint.listeners).then_some(listeners)
    }

    /// With a domain, the port that an endpoint should have on every host, since its DNS name goes with only one.
    fn named_port(&self, cluster: &DbCluster, at: usize) -> Option<u16> {
        self.domain()?;
        let used = self.used(cluster);
        let is_free = |port: &u16| {
            self.responsive_hosts().all(|host| free_address(host, *port, &used).is_some())
        };
        cluster.dns_port(&cluster.endpoints[at]).or_else(|| (cluster.port..=u16::MAX).find(is_free))
    }

    /// Gives the cluster's last endpoint its first listeners.
    pub(super) fn place_endpoint(&self, cluster: &mut DbCluster) -> Result<(), Problem> {
        self.responsive_hosts().next().ok_or_else(no_agent)?;
        let at = cluster.endpoints.len() - 1;
        cluster.endpoints[at].listeners = self.better_listeners(cluster, at).ok_or_else(|| {
            invalid(format!(
                "port {} is in use on every address of every host; choose another port, or give \
                 the agents more addresses",
                cluster.port
            ))
        })?;
        Ok(())
    }

    /// A place with room for `size`, in the zone with the fewest of the cluster's instances, on the least loaded host.
    pub(super) fn place_instance(
        &self,
        cluster: &DbCluster,
        zone: Option<&str>,
        size: Option<Size>,
    ) -> Result<Place, Problem> {
        let wanted = |known: &str| zone.is_none_or(|zone| zone.eq_ignore_ascii_case(known));
        let mut zones: BTreeSet<&str> =
            self.records.hosts.values().flat_map(|host| &host.zones).map(String::as_str).collect();
        let allowed = cluster.annotations.get(ZONES);
        zones.retain(|zone| {
            allowed.is_none_or(|allowed| allowed.split(',').any(|one| one == *zone))
        });
        if let Some(zone) = zone.filter(|_| !zones.iter().any(|known| wanted(known))) {
            let zones = Vec::from_iter(zones).join(", ");
            return Err(invalid(format!(
                "there is no zone `{}`{}; choose one of {zones}",
                shown(zone),
                allowed.map_or("", |_| " in the subnet group")
            )));
        }
        let all: Vec<&DbInstance> = self.with(cluster).flat_map(|it| &it.instances).collect();
        let load = |(host, zone): &(&HostSpec, &String)| {
            let in_zone = |instance: &&DbInstance| instance.zone == **zone;
            let on_host = |instance: &&DbInstance| instance.listener.host == host.name;
            let offered = size
                .and_then(|size| self.offer(cluster, &host.name, "", size))
                .map(|size| size.memory_bytes);
            (
                // A smaller instance in another zone is worth more than a full one beside the writer.
                offered.is_none(),
                cluster.instances.iter().filter(in_zone).count(),
                Reverse(offered),
                cluster.instances.iter().filter(on_host).count(),
                all.iter().copied().filter(on_host).count(),
                all.iter().copied().filter(in_zone).count(),
            )
        };
        let hosts = self.records.hosts.values().filter(|host| self.can_run_instances(&host.name));
        let hosts = hosts.filter(|host| host.engines.contains(&cluster.engine));
        let places = hosts.flat_map(|host| host.zones.iter().map(move |zone| (host, zone)));
        let places = places.filter(|(_, zone)| zones.contains(zone.as_str()));
        let (host, zone) =
            places.filter(|(_, it)| wanted(it)).min_by_key(load).ok_or_else(|| {
                let place = zone.map_or_else(String::new, |zone| format!(" in zone {zone}"));
                let message = format!(
                    "no host{place} that has {} is responding and in service",
                    cluster.engine
                );
                problem(ProblemCode::TooFewNodes, message)
            })?;
        let address = any_address(host, cluster.port, &self.used(cluster))
            .ok_or_else(|| invalid(format!("host {} has no free port left", host.name)))?;
        let is_taken =
            |slot| all.iter().any(|other| other.listener.host == host.name && other.slot == slot);
        Ok(Place {
            zone: zone.clone(),
            listener: Listener { host: host.name.clone(), address, external: false },
            slot: (0..u16::MAX).find(|slot| !is_taken(*slot)).unwrap_or(u16::MAX),
        })
    }

    /// A daemon's name that nothing else has: the instance's own if possible.
    pub(super) fn process_name(&self, cluster: &DbCluster, name: &str, id: u64) -> String {
        let is_free = |process: &String| {
            let mut recorded = self.with(cluster).flat_map(|it| &it.instances);
            process.len() <= PROCESS_BYTES_MAX
                && process != RESTORE_WRITER
                && !self.instances.contains_key(process)
                && !self.records.hosts.values().any(|host| host.reserved.contains(process))
                && recorded.all(|other| other.process != *process)
        };
        let name = kubernetes::owner(cluster).map_or(name, |_| kubernetes::short_name(name));
        let start: String = name.chars().take(PROCESS_BYTES_MAX - 5).collect();
        let numbered =
            (0..=u16::MAX).map(|n| format!("{start}-{:04x}", (id as u16).wrapping_add(n)));
        std::iter::once(name.to_owned()).chain(numbered).find(is_free).unwrap_or_default()
    }
}
