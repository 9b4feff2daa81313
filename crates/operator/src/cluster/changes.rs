//! The request that brings a cluster's record to what its resource wants. Pure.

use std::collections::BTreeMap;

use registry::kubernetes::OWNER;
use registry::sizes::{Size, WANTED};
use registry::{
    ClusterChange, ClusterPhase, ClusterStatus, DbState, InstanceSpec, Parameters, WriteForwarding,
};

/// A spec that has been checked.
#[derive(Clone, Debug, Default)]
pub struct Wanted {
    pub instances: usize,
    pub size: Option<Size>,
    pub parameters: Parameters,
    /// By the number that ends an instance's name.
    pub instance_parameters: BTreeMap<u32, Parameters>,
    pub auto_pause_seconds: Option<u64>,
    pub write_forwarding: WriteForwarding,
    pub is_stopped: bool,
    /// With [`OWNER`]; `None` for one that it must not have.
    pub annotations: BTreeMap<String, Option<String>>,
}

impl Wanted {
    /// Empty if there is nothing to do. The annotations come first, which marks the request as the owner's.
    pub fn changes(&self, status: &ClusterStatus) -> Vec<ClusterChange> {
        let cluster = &status.cluster;
        let mut changes = vec![ClusterChange::Annotate(self.annotations.clone())];
        match cluster.phase {
            ClusterPhase::Stopped if !self.is_stopped => changes.push(ClusterChange::Start),
            ClusterPhase::Running | ClusterPhase::Paused if self.is_stopped => {
                changes.push(ClusterChange::Stop)
            }
            _ => {}
        }
        if cluster.parameters != self.parameters {
            changes.push(ClusterChange::Parameters(self.parameters.clone()));
        }
        if cluster.auto_pause_seconds != self.auto_pause_seconds {
            changes.push(ClusterChange::AutoPause(self.auto_pause_seconds));
        }
        if cluster.write_forwarding != self.write_forwarding {
            changes.push(ClusterChange::WriteForwarding(self.write_forwarding));
        }
        if !self.is_stopped {
            changes.extend(self.scale(status));
        }
        if changes.len() == 1
            && self
                .annotations
                .iter()
                .all(|(key, value)| cluster.annotations.get(key) == value.as_ref())
        {
            changes.clear();
        }
        changes
    }

    fn parameters_of(&self, instance: &str) -> Parameters {
        let number = instance.rsplit_once('-').and_then(|(_, number)| number.parse().ok());
        number.and_then(|number| self.instance_parameters.get(&number)).cloned().unwrap_or_default()
    }

    /// Keeps the writer, then those that work, then the oldest.
    fn scale(
        &self,
        ClusterStatus { cluster, instances, .. }: &ClusterStatus,
    ) -> Vec<ClusterChange> {
        let mut staying = Vec::from_iter(
            cluster
                .instances
                .iter()
                .zip(instances)
                .filter(|(_, seen)| seen.state != DbState::Deleting),
        );
        staying.sort_by_key(|(_, seen)| (!seen.is_writer, seen.state != DbState::Available));
        let surplus = staying.split_off(self.instances.min(staying.len()));
        let mut changes = Vec::from_iter(
            surplus.iter().map(|(record, _)| ClusterChange::RemoveInstance(record.name.clone())),
        );

        let size = self.size.map(Size::encode);
        for (record, _) in staying.iter().filter(|(record, _)| Size::wanted_by(record) != self.size)
        {
            let annotations = [(WANTED.to_owned(), size.clone())].into();
            changes.push(ClusterChange::ModifyInstance {
                name: record.name.clone(),
                tier: None,
                parameters: None,
                annotations,
            });
        }
        for (record, _) in &staying {
            let wanted = self.parameters_of(&record.name);
            if record.parameters != wanted {
                changes.push(ClusterChange::ModifyInstance {
                    name: record.name.clone(),
                    tier: None,
                    parameters: Some(wanted),
                    annotations: BTreeMap::new(),
                });
            }
        }
        // One that is being removed is waited for, so that the numbers stay small.
        let free = (1..)
            .map(|number| format!("{}-{number}", cluster.name))
            .filter(|name| cluster.instance(name).is_none());
        for name in free.take(self.instances.saturating_sub(instances.len())) {
            let annotations = size.iter().map(|size| (WANTED.to_owned(), size.clone())).collect();
            changes.push(ClusterChange::AddInstance(InstanceSpec {
                parameters: self.parameters_of(&name),
                name,
                annotations,
                ..InstanceSpec::default()
            }));
        }
        changes
    }
}

/// For a cluster whose resource is gone: it keeps its data, runs nothing and has no owner (rule K7). The owner goes
/// last, since it says where the pods are.
pub fn release(
    ClusterStatus { cluster, state, instances, .. }: &ClusterStatus,
) -> Vec<ClusterChange> {
    let owner = cluster.annotations.get(OWNER).cloned();
    let annotate = |owner| ClusterChange::Annotate([(OWNER.to_owned(), owner)].into());
    match (cluster.phase, state) {
        (ClusterPhase::Running | ClusterPhase::Paused, _) => {
            vec![annotate(owner), ClusterChange::Stop]
        }
        (_, DbState::Stopped) if instances.is_empty() => vec![annotate(None)],
        (_, DbState::Stopped)
            if instances.iter().any(|instance| instance.state != DbState::Deleting) =>
        {
            let removals = instances
                .iter()
                .map(|instance| ClusterChange::RemoveInstance(instance.name.clone()));
            [annotate(owner)].into_iter().chain(removals).collect()
        }
        _ => Vec::new(),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    /// The last instance is the writer.
    fn status(states: &[&str]) -> ClusterStatus {
        let instances = Value::from_iter((1..).zip(states).map(|(number, state)| json!({
            "name": format!("a--b-{number}"), "process": "", "id": number, "zone": "a", "slot": 0, "tier": 1, "reboots": 0,
            "listener": { "host": "kubernetes", "address": "240.0.0.1:5432" }, "parameters": {}, "annotations": {},
            "state": state, "is_writer": number == states.len(), "pending_reboot": false, "pending_forwarding": false,
        })));
        let cluster = json!({ "name": "a--b", "instances": instances });
        serde_json::from_value(
            json!({ "cluster": cluster, "state": "available", "instances": instances }),
        )
        .unwrap()
    }

    #[test]
    fn an_instance_gets_the_parameters_of_its_number_and_loses_them_again() {
        let own = Parameters::from([("work_mem".to_owned(), "1GB".to_owned())]);
        let instance_parameters = [(2, own.clone()), (3, own.clone())].into();
        let wanted = Wanted { instances: 3, instance_parameters, ..Wanted::default() };
        let mut status = status(&["available"; 2]);
        status.cluster.instances[0].parameters = own.clone();
        let given = wanted.changes(&status).into_iter().filter_map(|change| match change {
            ClusterChange::ModifyInstance { name, parameters, .. } => Some((name, parameters?)),
            ClusterChange::AddInstance(spec) => Some((spec.name, spec.parameters)),
            _ => None,
        });
        let expected = [("a--b-1", Parameters::new()), ("a--b-2", own.clone()), ("a--b-3", own)];
        let expected = expected.map(|(name, parameters)| (name.to_owned(), parameters));
        assert_eq!(BTreeMap::from_iter(given), expected.into());
    }

    #[test]
    fn scaling_down_spares_the_writer_and_the_replicas_that_work() {
        let scale =
            |instances, states| Wanted { instances, ..Wanted::default() }.changes(&status(states));
        let removal = |name: &str| [ClusterChange::RemoveInstance(name.to_owned())];
        assert_eq!(scale(3, &["available"; 3]), []);
        assert_eq!(scale(2, &["available"; 3])[1..], removal("a--b-2"));
        assert_eq!(scale(2, &["failed", "available", "starting"])[1..], removal("a--b-1"));
        assert_eq!(scale(2, &["deleting", "available", "available"]), []);
    }
}
