//! What `dev up` changes of the cluster `main` (rule V400).

use registry::{
    ClusterEdits, ClusterRecord, ClusterUpdate, ObservedCluster, Parameters, READER_ENDPOINT,
    WRITER_ENDPOINT, WriteForwarding, local_names,
};

use super::parameters;
use super::requests::{listener, place_endpoint, place_instance, use_shared_user};
use crate::directory::names::{MAIN_VOLUME, REPLICAS, WRITER};
use crate::directory::saved::Saved;

/// The cluster that has the endpoints of `dev up`. It may have been renamed.
pub(crate) fn find<'a>(saved: &Saved, all: &'a [ObservedCluster]) -> Option<&'a ObservedCluster> {
    let by_id = all.iter().find(|status| Some(status.cluster.endpoints_id()) == saved.main_id);
    by_id.or_else(|| all.iter().find(|status| status.cluster.name == MAIN_VOLUME))
}

/// Whether the cluster gets all remembered options, rather than those of this run.
fn is_new(saved: &Saved, main: &ClusterRecord) -> bool {
    saved.main_id != Some(main.endpoints_id()) || main.external
}

/// The changes that are due; none on most runs. The locale may change until the volume `has_database`.
pub(crate) fn changes(
    saved: &Saved,
    all: &[ObservedCluster],
    main: &ClusterRecord,
    has_database: bool,
) -> Vec<ClusterUpdate> {
    let mut changes = Vec::new();
    changes.extend(is_new(saved, main).then(use_shared_user));
    let locale = locale_edits(saved);
    if !has_database && main.options.is_changed_by(&locale) {
        changes.push(ClusterUpdate::Options(locale));
    }
    let parameters = parameters_of(saved, main);
    changes
        .extend((parameters != main.parameters).then_some(ClusterUpdate::Parameters(parameters)));
    let forwards = saved.write_forwarding && main.engine.can_forward_writes();
    let forwarding = WriteForwarding { local: forwards, global: forwards };
    let is_asked = saved.pending.write_forwarding || is_new(saved, main) && forwards;
    if is_asked && forwarding != main.write_forwarding {
        changes.push(ClusterUpdate::WriteForwarding(forwarding));
    }
    let ports = [(WRITER_ENDPOINT, saved.port), (READER_ENDPOINT, saved.port.saturating_add(1))];
    let is_placed = |(name, port): (&str, u16)| {
        let first = main.endpoint(name).and_then(|endpoint| endpoint.listeners.first());
        first == Some(&listener(port)) && main.host(name).is_some()
    };
    if !ports.into_iter().all(is_placed) {
        changes.extend(ports.map(|(name, port)| place_endpoint(name, port)));
    }
    changes.extend(instance_changes(saved, all, main));
    changes
}

fn locale_edits(saved: &Saved) -> ClusterEdits {
    let given = |option: &str| saved.locale.get(option).cloned();
    ClusterEdits::default()
        .locale(given("locale"))
        .encoding(given("encoding"))
        .icu_locale(given("icu-locale"))
}

/// A value from this run replaces the cluster's. One from an earlier run does not.
fn parameters_of(saved: &Saved, main: &ClusterRecord) -> Parameters {
    let mut all = main.parameters.clone();
    for (name, value) in parameters::all(saved) {
        let is_same = |known: &String| known.eq_ignore_ascii_case(&name);
        if saved.pending.settings.contains(&name) || is_new(saved, main) && !all.keys().any(is_same)
        {
            all.retain(|known, _| !is_same(known));
            all.insert(name, value);
        }
    }
    all
}

fn instance_changes(
    saved: &Saved,
    all: &[ObservedCluster],
    main: &ClusterRecord,
) -> Vec<ClusterUpdate> {
    let record = |process: &str| main.instances.iter().find(|known| known.process == process);
    let sets_replicas = saved.pending.replicas || is_new(saved, main);
    let is_surplus = |process: &str| {
        sets_replicas && REPLICAS.contains(&process) && !saved.replicas.contains_key(process)
    };
    let (surplus, staying): (Vec<_>, Vec<_>) = main.instances.iter().partition(|known| {
        is_surplus(&known.process) || known.options.alias.as_deref().is_some_and(is_surplus)
    });
    let mut changes: Vec<_> =
        surplus.iter().map(|known| ClusterUpdate::RemoveInstance(known.name.clone())).collect();
    for process in saved.daemons() {
        let is_due = match record(process) {
            Some(known) => known.listener != listener(saved.instance_port(process)),
            None if process == WRITER => is_new(saved, main) || staying.is_empty(),
            // After a blue/green switchover or `cluster add-instance`, another daemon goes by one of its names.
            None => {
                let name = local_names::of_daemon(process).unwrap_or_default();
                sets_replicas && main.instance(process).or(main.instance(&name)).is_none()
            }
        };
        if is_due {
            changes.extend(place_instance(saved, all, main, process));
        }
    }
    changes
}

#[cfg(test)]
mod tests {
    use registry::{EndpointRecord, EndpointTarget, InstanceRecord, Listener};

    use super::*;

    fn endpoint(name: &str, ports: &[u16]) -> EndpointRecord {
        let listeners = ports.iter().map(|port| listener(*port)).collect();
        let (name, target) = (name.to_owned(), EndpointTarget::Reader);
        EndpointRecord { name, target, listeners, options: registry::EndpointOptions::default() }
    }

    fn instance(process: &str, listener: Listener) -> InstanceRecord {
        let name = local_names::of_daemon(process).expect("one of main's");
        let json = serde_json::json!({
            "name": name, "process": process, "id": 1, "zone": "a", "listener": listener, "slot": 0,
            "tier": 1, "parameters": {}, "reboots": 0, "transition": null, "annotations": {},
        });
        serde_json::from_value(json).expect("a record")
    }

    /// A writer and a replica, as the last run has left them.
    fn settled() -> (Saved, ClusterRecord) {
        let mut saved = crate::directory::tests::saved();
        saved.addresses.insert(WRITER.to_owned(), "127.0.0.1:7000".to_owned());
        saved.replicas.insert("replica-1".to_owned(), 6002);
        saved.main_id = Some(7);
        let main = ClusterRecord {
            id: 7,
            port: 6000,
            endpoints: vec![endpoint("writer", &[6000]), endpoint("reader", &[6001, 6000])],
            instances: vec![
                instance(WRITER, listener(7000)),
                instance("replica-1", listener(6002)),
            ],
            ..ClusterRecord::default()
        };
        (saved, main)
    }

    fn pairs(text: &str) -> Parameters {
        let pairs = text.split_whitespace().filter_map(|pair| pair.split_once('='));
        pairs.map(|(name, value)| (name.to_owned(), value.to_owned())).collect()
    }

    #[test]
    fn what_other_commands_have_changed_stays_unless_this_run_names_it() {
        let (mut saved, mut main) = settled();
        saved.settings = pairs("work_mem=4MB jit=off");
        saved.write_forwarding = true;
        main.parameters = pairs("Work_Mem=8MB");
        main.instances.pop();
        assert_eq!(changes(&saved, &[], &main, true), []);
        saved.pending.settings.insert("work_mem".to_owned());
        let set = ClusterUpdate::Parameters(pairs("work_mem=4MB"));
        assert_eq!(changes(&saved, &[], &main, true), [set]);
        saved.pending.replicas = true;
        let added = changes(&saved, &[], &main, true).pop();
        assert!(
            matches!(added, Some(ClusterUpdate::PlaceInstance { process, .. }) if process == "replica-1")
        );
    }

    #[test]
    fn a_replica_that_has_taken_over_in_a_switchover_counts_as_the_one_it_replaced() {
        let (mut saved, mut main) = settled();
        "local-2-green".clone_into(&mut main.instances[1].process);
        main.instances[1].options.alias = Some("replica-1".to_owned());
        saved.pending.replicas = true;
        assert_eq!(changes(&saved, &[], &main, true), []);
        saved.replicas.clear();
        let removal = ClusterUpdate::RemoveInstance(main.instances[1].name.clone());
        assert_eq!(changes(&saved, &[], &main, true), [removal]);
    }

    #[test]
    fn an_earlier_releases_record_gets_the_remembered_options_below_its_own() {
        let (mut saved, mut main) = settled();
        saved.settings = pairs("work_mem=4MB jit=off include_dir=more");
        saved.replicas.clear();
        (saved.main_id, main.external) = (None, true);
        main.parameters = pairs("work_mem=8MB");
        main.endpoints[0].listeners[0].external = true;
        main.instances.iter_mut().for_each(|known| known.listener.external = true);
        let expected = [
            use_shared_user(),
            ClusterUpdate::Parameters(pairs("work_mem=8MB jit=off")),
            place_endpoint("writer", 6000),
            place_endpoint("reader", 6001),
            ClusterUpdate::RemoveInstance("local-2".to_owned()),
            place_instance(&saved, &[], &main, WRITER).remove(0),
        ];
        assert_eq!(changes(&saved, &[], &main, true), expected);
    }
}
