//! Which host runs an instance or serves an endpoint, and on which address (rule C61).

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::net::SocketAddr;

use registry::kubernetes;
use registry::sizes::Size;
use registry::start_failures::Avoided;
use registry::{
    ClusterRecord, EndpointTarget, EngineVersion, HostMark, HostSpec, InstanceRecord, Listener,
    Problem, ProblemCode, RESTORE_WRITER,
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

pub(super) fn listeners(cluster: &ClusterRecord) -> impl Iterator<Item = &Listener> {
    let endpoints = cluster.endpoints.iter().flat_map(|endpoint| &endpoint.listeners);
    endpoints.chain(cluster.instances.iter().map(|instance| &instance.listener))
}

pub(super) fn free_address(
    host: &HostSpec,
    port: u16,
    used: &BTreeSet<SocketAddr>,
) -> Option<SocketAddr> {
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
    /// All clusters as they are planned, with `own` in place of its record.
    pub(super) fn with<'b>(
        &'b self,
        own: &'b ClusterRecord,
    ) -> impl Iterator<Item = &'b ClusterRecord> {
        let others = self.records.clusters.values().filter(|other| other.name != own.name);
        others.map(|other| self.planned.get(&other.name).unwrap_or(other)).chain([own])
    }

    /// Whether one of an endpoint's listeners serves the host's zones.
    fn is_covered(&self, listeners: &[Listener], host: &HostSpec) -> bool {
        let serving = listeners.iter().filter(|listener| !self.is_lost(&listener.host));
        let mut serving = serving.filter_map(|listener| self.records.hosts.get(&listener.host));
        serving.any(|other| host.zones.iter().all(|zone| other.zones.contains(zone)))
    }

    /// Refuses a cluster that no host could run.
    pub(super) fn check_engine(&self, cluster: &ClusterRecord) -> Result<(), Problem> {
        self.responsive_hosts().next().ok_or_else(no_agent)?;
        let engines = || self.records.hosts.values().flat_map(|host| &host.engines);
        if engines().any(|engine| *engine == cluster.engine) {
            return Ok(());
        }
        let installed: BTreeSet<String> = engines().map(EngineVersion::to_string).collect();
        Err(invalid(format!(
            "no host has {}; install it and restart the agents, or choose one of: {}",
            cluster.engine,
            Vec::from_iter(installed).join(", ")
        )))
    }

    /// The engine's usual port, or the next one for which every host has an address.
    pub(super) fn default_port(&self, cluster: &ClusterRecord) -> u16 {
        let usual = cluster.engine.default_port();
        self.free_everywhere(cluster, None, usual).unwrap_or(usual)
    }

    /// Whether its host still has the listener's address. A host that is not registered may come back, unless it was
    /// removed.
    pub(super) fn is_valid(&self, listener: &Listener) -> bool {
        let has =
            |host: &HostSpec| host.addresses.iter().any(|it| it.contains(listener.address.ip()));
        let is_removed = self.has_mark(&listener.host, HostMark::Removed);
        !is_removed && self.records.hosts.get(&listener.host).is_none_or(has)
    }

    /// The listeners that an endpoint should have, if they are not those that it has: one in every zone with a
    /// responsive host. A writer endpoint listens only on the cluster's port.
    pub(super) fn better_listeners(
        &self,
        cluster: &ClusterRecord,
        at: usize,
    ) -> Option<Vec<Listener>> {
        let endpoint = &cluster.endpoints[at];
        let mut listeners = endpoint.listeners.clone();
        listeners.retain(|listener| self.is_valid(listener));
        let mut hosts: Vec<_> =
            self.responsive_hosts().filter(|host| !self.is_covered(&listeners, host)).collect();
        hosts.sort_by_cached_key(|host| {
            let all = self.with(cluster).flat_map(self::listeners);
            all.filter(|listener| listener.host == host.name).count()
        });
        let common_port = hosts.first().and_then(|_| self.common_port(cluster, at));
        let is_writer = endpoint.target == EndpointTarget::Writer;
        for host in hosts {
            if self.is_covered(&listeners, host) {
                continue;
            }
            // A writer endpoint can have no other port, so once it exists it comes before other endpoints' reservations.
            let mut used = match is_writer && !endpoint.listeners.is_empty() {
                true => self.taken(cluster, Some(&endpoint.name)),
                false => self.unavailable(cluster, Some(&endpoint.name), host),
            };
            used.extend(listeners.iter().map(|listener| listener.address));
            let former = self.former_address(cluster, &endpoint.name, host);
            let on = |port: u16| {
                former.filter(|it| it.port() == port).or_else(|| free_address(host, port, &used))
            };
            let address = if is_writer {
                on(cluster.port)
            } else {
                // Without a domain, the RDS API can name only an endpoint that has the cluster's port.
                let usual = self.domain().is_none().then_some(cluster.port);
                let ports = former
                    .map(|it| it.port())
                    .filter(|_| usual.is_some())
                    .into_iter()
                    .chain(usual)
                    .chain(common_port);
                ports.into_iter().find_map(on).or_else(|| any_address(host, cluster.port, &used))
            };
            let listener = |address| Listener { host: host.name.clone(), address, external: false };
            listeners.extend(address.map(listener));
            listeners.sort_by_key(|listener| listener.address.port() != cluster.port);
        }
        (!listeners.is_empty() && listeners != endpoint.listeners).then_some(listeners)
    }

    /// The port that an endpoint should have on every host: the one that it has or had, or else the first that all have free.
    fn common_port(&self, cluster: &ClusterRecord, at: usize) -> Option<u16> {
        let endpoint = &cluster.endpoints[at];
        let former = cluster
            .options
            .former_addresses
            .iter()
            .flatten()
            .rfind(|it| it.endpoint == endpoint.name);
        let restored = cluster
            .options
            .endpoint_ports
            .as_ref()
            .and_then(|ports| ports.get(&endpoint.name).copied());
        let known = cluster.dns_port(endpoint).or(former.map(|it| it.address.port())).or(restored);
        known.or_else(|| self.free_everywhere(cluster, Some(&endpoint.name), cluster.port))
    }

    /// The first port from `from` on for which every responsive host has an address.
    fn free_everywhere(
        &self,
        cluster: &ClusterRecord,
        claimant: Option<&str>,
        from: u16,
    ) -> Option<u16> {
        let hosts: Vec<_> = self
            .responsive_hosts()
            .map(|host| (host, self.unavailable(cluster, claimant, host)))
            .collect();
        (from..=u16::MAX)
            .find(|port| hosts.iter().all(|(host, used)| free_address(host, *port, used).is_some()))
    }

    /// Gives the cluster's last endpoint its first listeners.
    pub(super) fn place_endpoint(&self, cluster: &mut ClusterRecord) -> Result<(), Problem> {
        self.responsive_hosts().next().ok_or_else(no_agent)?;
        let at = cluster.endpoints.len() - 1;
        cluster.endpoints[at].listeners = self.better_listeners(cluster, at).ok_or_else(|| {
            invalid(format!(
                "port {} is in use or reserved on every address of every host; choose another port, or give \
                 the agents more addresses",
                cluster.port
            ))
        })?;
        Ok(())
    }

    /// A place with room for `size` on a host that can serve the databases, in the zone with the fewest of the cluster's
    /// instances, on the least loaded host.
    pub(super) fn place_instance(
        &self,
        cluster: &ClusterRecord,
        zone: Option<&str>,
        size: Option<Size>,
    ) -> Result<Place, Problem> {
        self.place_except(cluster, zone, size, &[])
    }

    fn place_except(
        &self,
        cluster: &ClusterRecord,
        zone: Option<&str>,
        size: Option<Size>,
        excluded: &[String],
    ) -> Result<Place, Problem> {
        let wanted = |known: &str| zone.is_none_or(|zone| zone.eq_ignore_ascii_case(known));
        let mut zones: BTreeSet<&str> =
            self.records.hosts.values().flat_map(|host| &host.zones).map(String::as_str).collect();
        let allowed = cluster.options.zones.clone();
        zones.retain(|zone| {
            allowed.as_ref().is_none_or(|allowed| allowed.iter().any(|one| one == zone))
        });
        if let Some(zone) = zone.filter(|_| !zones.iter().any(|known| wanted(known))) {
            let zones = Vec::from_iter(zones).join(", ");
            return Err(invalid(format!(
                "there is no zone `{}`{}; choose one of {zones}",
                shown(zone),
                allowed.map_or("", |_| " in the subnet group")
            )));
        }
        let all: Vec<&InstanceRecord> = self.with(cluster).flat_map(|it| &it.instances).collect();
        let load = |(host, zone): &(&HostSpec, &String)| {
            let in_zone = |instance: &&InstanceRecord| instance.zone == **zone;
            let on_host = |instance: &&InstanceRecord| instance.listener.host == host.name;
            let offered = size
                .and_then(|size| self.offer(cluster, &host.name, "", size))
                .map(|size| size.memory_bytes);
            let unmet = self.reports.fitness.of_host(&host.name, cluster);
            (
                // A smaller instance in another zone is worth more than a full one beside the writer.
                offered.is_none(),
                unmet.shortfall(),
                cluster.instances.iter().filter(in_zone).count(),
                Reverse(offered),
                cluster.instances.iter().filter(on_host).count(),
                unmet.is_older(),
                all.iter().copied().filter(on_host).count(),
                all.iter().copied().filter(in_zone).count(),
            )
        };
        let hosts = self.records.hosts.values().filter(|host| self.can_run_instances(&host.name));
        let hosts = hosts.filter(|host| host.engines.contains(&cluster.engine));
        let hosts = hosts.filter(|host| !excluded.contains(&host.name));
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
        let address = any_address(host, cluster.port, &self.unavailable(cluster, None, host))
            .ok_or_else(|| invalid(format!("host {} has no free port left", host.name)))?;
        Ok(Place {
            zone: zone.clone(),
            listener: Listener { host: host.name.clone(), address, external: false },
            slot: self.free_slot(cluster, &host.name, &[]),
        })
    }

    pub(super) fn free_slot(&self, cluster: &ClusterRecord, host: &str, avoided: &[u16]) -> u16 {
        let all = self.with(cluster).flat_map(|cluster| &cluster.instances);
        let here = all.filter(|instance| instance.listener.host == host);
        let taken: BTreeSet<u16> = here.map(|it| it.slot).chain(avoided.iter().copied()).collect();
        (0..u16::MAX).find(|slot| !taken.contains(slot)).unwrap_or(u16::MAX)
    }

    pub(super) fn has_room(
        &self,
        cluster: &ClusterRecord,
        instance: &InstanceRecord,
        at: &Place,
    ) -> bool {
        let offer = |size| self.offer(cluster, &at.listener.host, &instance.name, size);
        Size::wanted_by(instance).is_none_or(|size| offer(size).is_some())
    }

    /// A new place with room for an instance. Its own zone is preferred, unless another can serve more.
    pub(super) fn other_place(
        &self,
        cluster: &ClusterRecord,
        instance: &InstanceRecord,
        avoided: &Avoided,
    ) -> Option<Place> {
        let size = Size::wanted_by(instance);
        [Some(instance.zone.as_str()), None]
            .into_iter()
            .filter_map(|zone| self.place_except(cluster, zone, size, &avoided.hosts).ok())
            .filter(|place| self.has_room(cluster, instance, place))
            .min_by_key(|it| self.reports.fitness.of_host(&it.listener.host, cluster).shortfall())
    }

    /// A place on the instance's own host, with a new address or a new slot or both.
    pub(super) fn other_ports(
        &self,
        cluster: &ClusterRecord,
        instance: &InstanceRecord,
        (needs_address, needs_slot): (bool, bool),
        avoided: &Avoided,
    ) -> Option<Place> {
        let host = self.records.hosts.get(&instance.listener.host)?;
        let (mut listener, mut slot) = (instance.listener.clone(), instance.slot);
        if needs_address {
            let mut used = self.unavailable(cluster, None, host);
            used.extend(&avoided.addresses);
            // A port that was taken on two addresses is probably taken on all.
            let is_open = |port: &u16| {
                avoided.addresses.iter().filter(|address| address.port() == *port).count() < 2
            };
            let mut ports = (cluster.port..=u16::MAX).filter(is_open);
            listener.address = ports.find_map(|port| free_address(host, port, &used))?;
        }
        if needs_slot {
            slot = self.free_slot(cluster, &host.name, &avoided.slots);
        }
        Some(Place { zone: instance.zone.clone(), listener, slot })
    }

    /// Records an instance's new place, what it gets there, and why it has left the old one.
    pub(super) fn move_instance(
        &self,
        cluster: &mut ClusterRecord,
        at: usize,
        to: Place,
        why: &str,
    ) {
        let instance = &mut cluster.instances[at];
        let Listener { host, address, .. } = &instance.listener;
        let note = if to.listener == instance.listener {
            format!("was given other internal ports on {host}: {why}")
        } else if self.has_mark(host, registry::HostMark::Removed) {
            format!(
                "was moved to {} on {}: its host was removed",
                to.listener.address, to.listener.host
            )
        } else {
            let new = &to.listener;
            format!("was moved from {address} on {host} to {} on {}: {why}", new.address, new.host)
        };
        instance.options.last_move = Some(note);
        (instance.zone, instance.listener, instance.slot) = (to.zone, to.listener, to.slot);
        self.grant(cluster, at).ok(); // without room it keeps its size
    }

    /// A daemon's name that nothing else has: the instance's own if possible.
    pub(super) fn process_name(&self, cluster: &ClusterRecord, name: &str, id: u64) -> String {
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
