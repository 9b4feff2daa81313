//! The cluster policies on three hosts whose agents do as they are told.

mod awaited_ports;
mod failed_starts;
mod pools;
mod sizes;
mod unreadable;

use std::collections::BTreeSet;

use registry::{
    ClusterDefinition, ClusterUpdate, DbState, DefineRequest, EngineVersion, HostRegistration,
    InstanceAction, InstanceDefinition, ProblemCode, UpdateRequest, WriteForwarding,
};

use super::*;
use crate::fixtures;

const REPLACE_AFTER: Duration = Duration::from_secs(300);

struct World {
    state: State,
    records: Records,
    reports: Reports,
    instances: BTreeMap<String, Heard>,
    volume: VolumeRecord,
    began: Instant,
    now: Instant,
}

impl World {
    /// Hosts `a`, `b` and `c` in the zones of their names, each with this ending of its addresses.
    fn new(block: &str) -> World {
        let now = Instant::now();
        let host = |(number, name): (usize, &str)| HostSpec {
            name: name.to_owned(),
            zones: vec![name.to_owned()],
            addresses: vec![format!("10.0.{number}.{block}").parse().expect("valid")],
            engines: vec![EngineVersion::default()],
            reserved: vec!["writer".to_owned()],
        };
        let hosts = ["a", "b", "c"].into_iter().enumerate().map(host);
        let hosts = hosts.map(|host| (host.name.clone(), host)).collect();
        let (reports, instances) = Default::default();
        let volume = VolumeRecord { writer: None, ..fixtures::volume() };
        let records = Records { hosts, ..Records::default() };
        let volumes = [volume.clone()].into_iter().collect();
        let state = State { cluster: types::ClusterId(1), volumes, ..State::default() };
        World { state, records, reports, instances, volume, began: now, now }
    }

    fn fleet(&self) -> Fleet<'_> {
        let World { state, records, reports, instances, volume, began, now } = self;
        let (volumes, replace_after) = ([("main", volume)].into(), REPLACE_AFTER);
        Fleet {
            state,
            records,
            planned: BTreeMap::new(),
            reports,
            instances,
            volumes,
            began: *began,
            now: *now,
            replace_after,
        }
    }

    fn main(&self) -> &ClusterRecord {
        &self.records.clusters["main"]
    }

    fn store(&mut self, cluster: Option<ClusterRecord>) {
        self.records.clusters.extend(cluster.map(|cluster| (cluster.name.clone(), cluster)));
    }

    fn create(&mut self, name: &str, port: Option<u16>, all: &[&str]) -> Result<(), ProblemCode> {
        let instance =
            |name: &&str| InstanceDefinition { name: (*name).to_owned(), ..Default::default() };
        let (name, instances) = (name.to_owned(), all.iter().map(instance).collect());
        let spec = ClusterDefinition {
            name,
            port,
            instances,
            existing_volume: true,
            ..Default::default()
        };
        let created = requests::create(&self.fleet(), DefineRequest { request: 100, spec });
        self.store(created.map_err(|problem| problem.code)?);
        self.advance();
        Ok(())
    }

    fn change(&mut self, request: u64, changes: Vec<ClusterUpdate>) -> Result<(), ProblemCode> {
        let request = UpdateRequest { request, expected_version: None, changes };
        let changed = requests::change(&self.fleet(), "main", request);
        self.store(changed.map_err(|problem| problem.code)?);
        Ok(())
    }

    fn advance(&mut self) {
        self.store(progress::advance(&self.fleet(), self.main()));
    }

    fn actions(&self) -> Vec<InstanceAction> {
        let all = self.main().instances.iter();
        all.map(|instance| actions::action(&self.fleet(), self.main(), instance)).collect()
    }

    /// Every agent carries out its instance's action; the first instance that runs is the writer.
    fn obey(&mut self) {
        for (instance, action) in self.main().instances.clone().into_iter().zip(self.actions()) {
            let InstanceRecord { process, id, reboots, listener, .. } = instance;
            if action == InstanceAction::Run {
                let writes = *self.volume.writer.get_or_insert(process.clone()) == process;
                let role = if writes { InstanceRole::Writer } else { InstanceRole::Replica };
                let first = InstanceHeartbeat::first(process.clone(), role, fixtures::VOLUME);
                let (state, epoch) = ("ready".to_owned(), self.volume.epoch);
                let beat = InstanceHeartbeat { state, epoch, ..first };
                self.instances.insert(process.clone(), (beat, self.now));
            } else if action != InstanceAction::Wait {
                self.instances.remove(&process);
            }
            let pid = self.instances.get(&process).map(|(beat, _)| beat.daemon_pid);
            let removed = action == InstanceAction::Remove;
            let last = self.reports.agents.get(&listener.host);
            let last = last.and_then(|(beat, _)| beat.instances.get(&process));
            let forwards_writes = match last.filter(|last| last.reboots == reboots) {
                Some(last) => last.forwards_writes,
                None => self.main().forwards_writes(),
            };
            let report =
                InstanceReport { id, pid, reboots, removed, forwards_writes, ..Default::default() };
            let heartbeat = HostHeartbeat { instances: [(process, report)].into() };
            self.reports.agents.insert(listener.host, (heartbeat, self.now));
        }
        self.advance();
    }

    fn addresses(&self) -> Vec<std::net::SocketAddr> {
        let endpoints = self.main().endpoints.iter().flat_map(|endpoint| &endpoint.listeners);
        let instances = self.main().instances.iter().map(|instance| &instance.listener);
        endpoints.chain(instances).map(|listener| listener.address).collect()
    }
}

#[test]
fn with_enough_addresses_everything_has_the_clusters_port_and_all_zones_are_used() {
    let mut world = World::new("0/29");
    world.create("main", None, &["one", "writer", "a-name-of-more-than-15-bytes"]).expect("valid");
    let addresses = world.addresses();
    assert_eq!(BTreeSet::from_iter(&addresses).len(), 3 * 3);
    assert!(addresses.iter().all(|address| address.port() == 5432));
    let instances = &world.main().instances;
    assert_eq!(BTreeSet::from_iter(instances.iter().map(|it| &it.zone)).len(), 3);
    let names = Vec::from_iter(instances.iter().map(|it| it.process.as_str()));
    assert_eq!(names, ["one", "writer-0065", "a-name-of--0066"]);
}

#[test]
fn with_one_address_per_host_the_ports_differ_and_a_taken_port_is_refused() {
    let mut world = World::new("1");
    world.create("main", None, &["one"]).expect("valid");
    let ports = Vec::from_iter(world.addresses().iter().map(|address| address.port()));
    assert_eq!(ports, [5432, 5432, 5432, 5433, 5433, 5433, 5434]);
    assert_eq!(world.create("other", Some(5432), &[]), Err(ProblemCode::Invalid));
    assert_eq!(world.create("other", None, &["one"]), Err(ProblemCode::InUse));
    world.create("other", None, &[]).expect("valid");
    assert_eq!(world.records.clusters["other"].port, 5435);
}

#[test]
fn an_endpoint_has_one_port_on_all_hosts_and_with_a_domain_its_name_goes_with_that() {
    let custom = |has_domain: bool| {
        let (mut world, key) = (World::new("1"), registry::DOMAIN_DOCUMENT.to_owned());
        let document = registry::Document { key: key.clone(), version: 1, value: "db.test".into() };
        world.records.documents.extend(has_domain.then_some((key, document)));
        world.create("main", None, &["one"]).expect("created");
        world.obey();
        let (members, excluded, options) = Default::default();
        let target = registry::EndpointTarget::Custom { replicas_only: false, members, excluded };
        let change = ClusterUpdate::PutEndpoint { name: "any".to_owned(), target, options };
        world.change(7, vec![change]).expect("added");
        let shown = status::status(&world.fleet(), world.main()).cluster;
        let ports = shown.endpoints[2].listeners.iter().map(|listener| listener.address.port());
        (ports.collect::<BTreeSet<_>>(), shown)
    };
    let (ports, shown) = custom(false);
    assert_eq!(ports, [5435].into());
    assert_eq!(shown.client_host("writer").as_deref(), Some("10.0.0.1"));
    let (ports, shown) = custom(true);
    assert_eq!(ports, [5435].into());
    assert_eq!(shown.client_host("writer").as_deref(), Some("main.cluster.db.test"));
    assert_eq!(shown.client_host("reader"), None, "on the cluster's port it would be the writer");
    let address = shown.client_address("any");
    assert_eq!(address.as_deref(), Some("any.main.cluster-custom.db.test:5435"));
}

#[test]
fn the_writer_starts_first_and_stops_last() {
    use InstanceAction::{Remove, Run, Stop, Wait};
    let mut world = World::new("1");
    world.create("main", None, &["one", "two"]).expect("valid");
    let steps = |world: &mut World, expected: &[[InstanceAction; 2]]| {
        for actions in expected {
            assert_eq!(world.actions(), actions);
            world.obey();
        }
        let status = status::status(&world.fleet(), world.main());
        Vec::from_iter(status.instances.iter().map(|instance| instance.state))
    };
    assert_eq!(steps(&mut world, &[[Run, Wait]]), [DbState::Available, DbState::Creating]);
    assert_eq!(steps(&mut world, &[[Run, Run]]), [DbState::Available; 2]);
    assert!(progress::may_pause(&world.fleet(), world.main()));
    world.change(1, vec![ClusterUpdate::Stop]).expect("valid");
    assert_eq!(steps(&mut world, &[[Wait, Stop], [Stop, Stop]]), [DbState::Stopped; 2]);
    world.volume.writer = Some("two".to_owned());
    world.change(2, vec![ClusterUpdate::Start]).expect("valid");
    assert_eq!(steps(&mut world, &[[Wait, Run], [Run, Run]]), [DbState::Available; 2]);
    world.change(3, vec![ClusterUpdate::Delete { keep_volume: false }]).expect("valid");
    assert_eq!(steps(&mut world, &[[Remove, Remove]]), []);
}

#[test]
fn a_request_applies_whole_and_once() {
    let mut world = World::new("1");
    world.create("main", None, &["one"]).expect("valid");
    let (before, reboot) = (world.main().clone(), |name: &str| ClusterUpdate::Reboot(name.into()));
    let parameter = |name: &str, value: &str| {
        ClusterUpdate::Parameters([(name.to_owned(), value.to_owned())].into())
    };
    let protected = registry::ClusterEdits::default().deletion_protection(true);
    let delete = ClusterUpdate::Delete { keep_volume: true };
    for (changes, code) in [
        (vec![reboot("one"), reboot("two")], ProblemCode::NotFound),
        (vec![ClusterUpdate::Stop, reboot("one")], ProblemCode::NotReady),
        (vec![ClusterUpdate::Options(protected), delete], ProblemCode::Invalid),
        (vec![ClusterUpdate::RemoveEndpoint("writer".to_owned())], ProblemCode::Invalid),
        (vec![parameter("work_mem", "1\nfsync = off")], ProblemCode::Invalid),
        (vec![parameter("Include", "/etc/passwd")], ProblemCode::Invalid),
    ] {
        assert_eq!(world.change(1, changes), Err(code));
        assert_eq!(*world.main(), before);
    }
    for _ in 0..2 {
        world.change(1, vec![reboot("one")]).expect("valid");
        world.create("main", None, &["one"]).expect("a repetition");
    }
    assert_eq!(world.main().instances[0].reboots, 1);
}

#[test]
fn an_instance_leaves_a_lost_host_but_not_one_that_has_only_lost_its_agent() {
    let mut world = World::new("1");
    world.create("main", None, &["one", "two"]).expect("valid");
    world.obey();
    world.obey();
    world.now += REPLACE_AFTER;
    world.reports.agents.insert("c".to_owned(), (HostHeartbeat::default(), world.now));
    world.instances.get_mut("two").expect("it runs").1 = world.now;
    world.advance();
    let hosts = Vec::from_iter(world.main().instances.iter().map(|it| it.listener.host.as_str()));
    assert_eq!(hosts, ["c", "b"]);
}

#[test]
fn replicas_restart_one_at_a_time_for_write_forwarding_and_the_writer_does_not() {
    let mut world = World::new("1");
    world.create("main", None, &["one", "two", "three"]).expect("valid");
    world.obey();
    world.obey();
    let forwarding = WriteForwarding { local: true, global: false };
    world.change(1, vec![ClusterUpdate::WriteForwarding(forwarding)]).expect("valid");
    for (reboots, pending) in [([0, 1, 0], 2), ([0, 1, 1], 1), ([0, 1, 1], 0)] {
        world.obey();
        assert_eq!(Vec::from_iter(world.main().instances.iter().map(|it| it.reboots)), reboots);
        let instances = status::status(&world.fleet(), world.main()).instances;
        assert_eq!(instances.iter().filter(|it| it.pending_forwarding).count(), pending);
    }
}

/// What the agent of host `a` would send now.
fn registration(world: &World) -> HostRegistration {
    let (host, clusters) = (world.records.hosts["a"].clone(), vec![world.main().clone().into()]);
    HostRegistration { host, installation: Some(world.state.cluster), clusters, external: None }
}

#[test]
fn a_missing_cluster_comes_back_only_from_an_unknown_host_and_with_its_own_volume() {
    let mut world = World::new("1");
    world.create("main", None, &["one"]).expect("valid");
    let registration = registration(&world);
    world.records.clusters.clear();
    assert_eq!(hosts::recovered(&world.fleet(), &registration), []);
    let hosts = std::mem::take(&mut world.records.hosts);
    assert_eq!(hosts::recovered(&world.fleet(), &registration), registration.records());

    let mut renamed = registration.clone();
    renamed.clusters[0].name = "earlier".to_owned();
    assert_eq!(hosts::recovered(&world.fleet(), &renamed), []);
    renamed.clusters[0]
        .annotations
        .insert("operation".into(), r#"{"rename":{"to":"main"}}"#.into());
    assert_eq!(hosts::recovered(&world.fleet(), &renamed)[0].name, "main");

    // Another volume has the name.
    let other = VolumeRecord { id: types::VolumeId(8), ..fixtures::volume() };
    world.state.volumes = [other].into_iter().collect();
    assert_eq!(hosts::recovered(&world.fleet(), &registration), []);
    let check = |world: &World| hosts::check(&world.fleet(), &registration).map_err(|it| it.code);
    assert_eq!(check(&world), Ok(()));
    world.records.hosts = hosts;
    assert_eq!(check(&world), Err(ProblemCode::Internal), "the store is out of date");
    world.state.cluster = types::ClusterId(2);
    assert_eq!(check(&world), Err(ProblemCode::Mismatch));
}

#[test]
fn a_copy_with_a_later_request_replaces_a_record_however_far_that_has_advanced() {
    let mut world = World::new("1");
    world.create("main", None, &["one"]).expect("valid");
    let (backup, earlier) = (world.main().clone(), registration(&world));
    let parameters = registry::Parameters::from([("work_mem".to_owned(), "9MB".to_owned())]);
    world.change(1, vec![ClusterUpdate::Parameters(parameters.clone())]).expect("valid");
    assert_eq!(hosts::recovered(&world.fleet(), &earlier), []);
    let later = registration(&world);
    world.store(Some(ClusterRecord { version: 50, ..backup }));
    let recovered = hosts::recovered(&world.fleet(), &later);
    assert_eq!((&recovered[0].parameters, recovered[0].version), (&parameters, 51));
}

impl World {
    fn mark(&mut self, host: &str, mark: HostMark, is_set: bool) {
        let key = mark.key(host);
        self.records.documents.remove(&key);
        let document = registry::Document { key: key.clone(), version: 1, value: true.into() };
        self.records.documents.extend(is_set.then_some((key, document)));
    }

    fn hosts(&self) -> Vec<&str> {
        self.main().instances.iter().map(|instance| instance.listener.host.as_str()).collect()
    }
}

#[test]
fn a_drained_hosts_writer_stops_only_after_a_switchover_and_stays_in_its_zone() {
    use InstanceAction::{Run, Stop, Wait};
    let mut world = World::new("1");
    world.create("main", None, &["one", "two"]).expect("valid");
    (0..2).for_each(|_| world.obey());
    world.mark("a", HostMark::Drained, true);
    assert_eq!(world.actions(), [Wait, Run]);
    world.volume.writer = Some("two".to_owned());
    assert_eq!(world.actions(), [Stop, Run]);
    world.obey();
    let status = status::status(&world.fleet(), world.main());
    assert_eq!(status.instances[0].state, DbState::Stopped);
    assert_eq!(status.cluster.endpoints[0].listeners[2].host, "a");
    assert_eq!(world.hosts(), ["a", "b"]);
    world.create("other", None, &["x", "y", "z"]).expect("valid");
    assert!(world.records.clusters["other"].instances.iter().all(|new| new.listener.host != "a"));
    world.mark("a", HostMark::Drained, false);
    assert_eq!(world.actions(), [Run, Run]);
}

#[test]
fn a_clusters_only_instance_leaves_a_stopping_host_once_it_has_shut_down() {
    let mut world = World::new("1");
    world.create("main", None, &["one"]).expect("valid");
    world.obey();
    world.mark("a", HostMark::Stopped, true);
    world.advance();
    assert_eq!((world.hosts(), world.actions()), (vec!["a"], vec![InstanceAction::Stop]));
    world.obey();
    assert_eq!((world.hosts(), world.actions()), (vec!["b"], vec![InstanceAction::Run]));
}

#[test]
fn a_removed_host_loses_its_instances_and_listeners_and_cannot_register() {
    let mut world = World::new("1");
    world.create("main", None, &["one", "two", "three"]).expect("valid");
    world.mark("c", HostMark::Removed, true);
    assert_eq!(hosts::removed(&world.fleet()), ["c"]);
    let host = world.records.hosts.remove("c").expect("registered");
    world.advance();
    assert!(world.addresses().iter().all(|address| address.ip().to_string() != "10.0.2.1"));
    assert_eq!(world.main().instances.len(), 3);
    let registration =
        HostRegistration { host, installation: None, clusters: Vec::new(), external: None };
    let refusal = hosts::check(&world.fleet(), &registration).expect_err("removed");
    assert!(refusal.message.contains("was removed"), "{}", refusal.message);
}

#[test]
fn an_instance_of_mysql_gets_no_less_memory_than_its_server_needs() {
    use registry::sizes::{RESOURCES, Size, class_edits};
    let mut world = World::new("0/24");
    world.create("main", None, &[]).expect("valid");
    let mysql = EngineVersion::new("mysql", "8.4");
    world.store(Some(ClusterRecord { engine: mysql.clone(), ..world.main().clone() }));
    for (name, host) in &mut world.records.hosts {
        host.engines = vec![mysql.clone()];
        let (key, value) =
            (format!("{RESOURCES}{name}"), serde_json::json!({ "memory_bytes": 3_u64 << 30 }));
        world.records.documents.insert(key.clone(), registry::Document { key, version: 1, value });
    }
    let mut add = |request: u64, class: &str| {
        let options = class_edits(class, None).expect("a class").into();
        let spec =
            InstanceDefinition { name: format!("i{request}"), options, ..Default::default() };
        world.change(request, vec![ClusterUpdate::AddInstance(spec)])?;
        Ok(world.main().instances.last().and_then(Size::of).map(|size| size.memory_bytes >> 30))
    };
    assert_eq!(add(1, "db.t4g.micro"), Err(ProblemCode::Invalid));
    assert_eq!(add(2, "db.t4g.small"), Ok(Some(2)));
    assert_eq!(add(3, "db.r6g.large"), Ok(Some(2)));
}

#[test]
fn no_other_volume_takes_the_name_of_a_pods_daemon() {
    let mut world = World::new("1");
    world.create("main", None, &["one"]).expect("valid");
    let mut cluster = world.main().clone();
    cluster.instances[0].listener.host = registry::kubernetes::HOST.to_owned();
    let may =
        |volume| super::ownership::check_daemon([&cluster].into_iter(), "one", volume).is_ok();
    assert_eq!(["main", "other"].map(may), [true, false]);
}

/// What two instances or endpoints must not share: user ids, daemons' names, DNS names, certificates' names and Kubernetes objects.
fn built_names(cluster: &ClusterRecord) -> Vec<String> {
    let domain: registry::Domain = "db.test".parse().expect("a domain");
    let home = registry::kubernetes::Home::within(cluster, Some("ns")).expect("a namespace");
    let mut names = vec![cluster.options.user_id.expect("an id").to_string()];
    names.extend([
        domain.writer(&cluster.name),
        domain.reader(&cluster.name),
        domain.custom(&cluster.name, "*"),
    ]);
    names.extend(
        cluster.endpoints.iter().map(|endpoint| domain.custom(&cluster.name, &endpoint.name)),
    );
    names.extend(cluster.instances.iter().map(|instance| domain.instance(&instance.process)));
    names.extend(home.objects(cluster).iter().map(|(kind, name)| format!("{kind}/{name}")));
    names.into_iter().map(|name| name.to_ascii_lowercase()).collect()
}

#[test]
fn whatever_names_are_accepted_give_every_cluster_its_own_objects_and_dns_names() {
    const PIECES: [&str; 8] =
        ["a", "a", "A", "a-", "rw", "router", "a.a", "llllllllllllllllllllllll"];
    let mut clashes = 0;
    for seed in 0..40_u64 {
        let mut random = seed;
        let mut below = |limit: usize| {
            random = random
                .wrapping_mul(6_364_136_223_846_793_005)
                .wrapping_add(1_442_695_040_888_963_407);
            (random >> 33) as usize % limit
        };
        let mut world = World::new("0/24");
        let key = registry::kubernetes::NAMESPACE.to_owned();
        world
            .records
            .documents
            .insert(key.clone(), registry::Document { key, version: 1, value: "ns".into() });
        for request in 0..60 {
            let [cluster, instance, endpoint] = [(); 3].map(|()| {
                Vec::from_iter((0..=below(2)).map(|_| PIECES[below(PIECES.len())])).join("-")
            });
            let (fleet, spec) = (
                world.fleet(),
                ClusterDefinition {
                    name: cluster.clone(),
                    existing_volume: true,
                    ..Default::default()
                },
            );
            let created = requests::create(&fleet, DefineRequest { request: request << 8, spec });
            world.store(created.ok().flatten());
            let target = registry::EndpointTarget::Custom {
                members: Vec::new(),
                excluded: Vec::new(),
                replicas_only: false,
            };
            let changes = [
                ClusterUpdate::AddInstance(InstanceDefinition {
                    name: instance,
                    ..Default::default()
                }),
                ClusterUpdate::PutEndpoint {
                    name: endpoint,
                    target,
                    options: registry::EndpointEdits::default(),
                },
            ];
            for (number, change) in (1..).zip(changes) {
                let request = UpdateRequest {
                    request: (request << 8) + number,
                    expected_version: None,
                    changes: vec![change],
                };
                let changed = requests::change(&world.fleet(), &cluster, request);
                clashes += usize::from(
                    changed.as_ref().is_err_and(|problem| problem.message.contains(" ns/")),
                );
                world.store(changed.ok().flatten());
            }
        }
        let mut seen = BTreeSet::new();
        for name in world.records.clusters.values().flat_map(built_names) {
            assert!(seen.insert(name.clone()), "seed {seed}: {name} is used twice");
        }
    }
    assert!(clashes > 0, "no name has clashed");
}

#[test]
fn an_instance_does_not_wait_for_a_writer_that_hangs() {
    let mut world = World::new("0/24");
    world.create("main", None, &["one", "two"]).expect("created");
    world.obey();
    world.instances.values_mut().for_each(|(beat, _)| "opening".clone_into(&mut beat.state));
    assert_eq!(world.actions(), [InstanceAction::Run, InstanceAction::Wait]);
    world.now += DOWN_AFTER;
    world.reports.agents.values_mut().for_each(|(_, at)| *at = world.now);
    assert_eq!(world.actions(), [InstanceAction::Run, InstanceAction::Run]);
}

fn listener(address: &str) -> registry::Listener {
    let address = address.parse().expect("valid");
    registry::Listener { host: "a".to_owned(), address, external: false }
}

fn place_endpoint(name: &str, address: &str) -> ClusterUpdate {
    ClusterUpdate::PlaceEndpoint { name: name.to_owned(), listener: listener(address) }
}

fn place_instance(process: &str, address: &str) -> ClusterUpdate {
    let spec = InstanceDefinition { name: format!("of-{process}"), ..Default::default() };
    let listener = Some(listener(address));
    ClusterUpdate::PlaceInstance { process: process.to_owned(), spec, listener }
}

#[test]
fn chosen_places_stay_and_every_endpoint_keeps_a_listener_on_the_clusters_port() {
    let mut world = World::new("0/24");
    world.records.hosts.retain(|name, _| name == "a");
    world.create("main", None, &[]).expect("created");
    let changes = vec![
        place_endpoint("writer", "10.0.0.9:6000"),
        place_endpoint("reader", "10.0.0.9:6001"),
        place_instance("writer", "10.0.0.9:7000"),
    ];
    for request in [1, 2] {
        world.change(request, changes.clone()).expect("placed");
        world.obey();
        let addresses: Vec<_> = world.addresses().iter().map(ToString::to_string).collect();
        assert_eq!(addresses, ["10.0.0.9:6000", "10.0.0.9:6001", "10.0.0.1:6000", "10.0.0.9:7000"]);
    }
    assert_eq!((world.main().port, &*world.main().instances[0].process), (6000, "writer"));

    world.create("other", Some(8000), &["taken"]).expect("created");
    for (change, code) in [
        (place_endpoint("writer", "10.0.0.1:8000"), ProblemCode::InUse),
        (place_endpoint("writer", "10.9.9.9:6000"), ProblemCode::Invalid),
        (place_endpoint("nowhere", "10.0.0.9:6002"), ProblemCode::NotFound),
        (place_instance("taken", "10.0.0.9:7001"), ProblemCode::InUse),
        (place_instance("longer-than-fifteen", "10.0.0.9:7001"), ProblemCode::Invalid),
    ] {
        assert_eq!(world.change(3, vec![change.clone()]), Err(code), "{change:?}");
    }
}

#[test]
fn the_record_of_an_earlier_dev_up_is_neither_run_nor_moved_until_it_is_converted() {
    let mut world = World::new("0/24");
    world.create("main", None, &["one"]).expect("created");
    let mut earlier = ClusterRecord { external: true, ..world.main().clone() };
    earlier.instances[0].listener =
        registry::Listener { external: true, ..listener("127.0.0.1:1") };
    world.store(Some(earlier));
    assert_eq!(world.actions(), [InstanceAction::Wait]);
    assert!(plan::plan(world.fleet()).is_empty());
    let changes =
        vec![place_endpoint("writer", "10.0.0.9:5432"), place_instance("one", "10.0.0.9:7000")];
    world.change(1, changes).expect("converted");
    assert_eq!(world.actions(), [InstanceAction::Run]);
    assert_eq!(world.main().instances[0].listener, listener("10.0.0.9:7000"));
}
