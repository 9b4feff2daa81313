//! The chart's own pods: their identities, the readiness of storage nodes, and their update zone by zone (rule K6).

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use admin::nodes::CatchUp;
use anyhow::Result;
use registry::DocumentWrite;

use crate::api::{Kind, Object, ObjectExt as _, Pod};
use crate::certificates;
use crate::context::Context;
use crate::names::{COMPONENT, ZONE};
use crate::workers::Reconciler;

const IDENTITIES_EVERY: Duration = Duration::from_secs(10);
const LOOK_EVERY: Duration = Duration::from_secs(1);
/// The document that names the last image which all storage nodes ran.
const IMAGE_DOCUMENT: &str = "sixfold.kubernetes.image";
/// The chart's annotation on a StatefulSet. An admission controller may rewrite the image itself.
const IMAGE: &str = "sixfold.io/image";

pub struct Identities(pub Arc<Context>);

impl Reconciler for Identities {
    fn pass(&mut self) -> Result<Option<Duration>> {
        certificates::keep_for_installation(&self.0.config, &self.0.api, &self.0.identity_dir)
            .map(|()| Some(IDENTITIES_EVERY))
    }
}

pub struct Storage {
    context: Arc<Context>,
    /// Begun when exactly these containers ran.
    catch_up: Option<(BTreeSet<String>, CatchUp)>,
    /// The nodes that take no writes.
    down: BTreeSet<String>,
}

/// The storage pods of one StatefulSet.
#[derive(Clone, Copy, Debug)]
struct Zone {
    /// All of them exist, are ready and have caught up.
    is_whole: bool,
    has_old_pods: bool,
}

/// The zone whose old pods may restart now. A zone that is down goes first, so that a bad update can be undone.
fn next_zone(zones: &[Zone]) -> Option<usize> {
    let are_others_whole =
        |own: usize| zones.iter().enumerate().all(|(at, zone)| at == own || zone.is_whole);
    (0..zones.len()).find(|at| zones[*at].has_old_pods && are_others_whole(*at))
}

/// As the chart names it.
fn node_name(pod: &Pod) -> String {
    format!(
        "{}{}",
        pod.label(ZONE).unwrap_or_default(),
        pod.name().rsplit('-').next().unwrap_or_default()
    )
}

fn is_old(set: &Object, pod: &Pod) -> bool {
    pod.label(ZONE) == set.label(ZONE)
        && pod.label("controller-revision-hash") != set.data["status"]["updateRevision"].as_str()
}

fn is_rolled_out(set: &Object) -> bool {
    ["updatedReplicas", "readyReplicas"]
        .iter()
        .all(|count| set.data["status"][count] == set.data["spec"]["replicas"])
}

impl Storage {
    pub fn new(context: Arc<Context>) -> Storage {
        Storage { context, catch_up: None, down: BTreeSet::new() }
    }

    fn caught_up(&mut self, pods: &[Pod]) -> Result<BTreeSet<String>> {
        let running = pods.iter().filter(|pod| pod.address().is_some());
        let runs: BTreeSet<_> = running.map(|pod| pod.run().to_owned()).collect();
        self.catch_up.take_if(|(earlier, _)| *earlier != runs);
        let nodes = self
            .catch_up
            .get_or_insert_with(|| (runs, CatchUp::begin()))
            .1
            .nodes(&self.context.control)?;
        Ok(&nodes - &self.down)
    }

    /// For a container that has restarted, and for a node that is full or cut off.
    fn close_gates(&mut self, pods: &[Pod]) -> Result<()> {
        let Context { api, control, .. } = &*self.context;
        pods.iter()
            .filter(|pod| !pod.has_open_gate())
            .try_for_each(|pod| api.set_gate(pod, false))?;
        let health = control.health()?;
        for pod in pods.iter().filter(|_| !health.is_new_leader) {
            if health.node(&node_name(pod)).is_some_and(|node| !node.state.takes_writes()) {
                self.down.insert(node_name(pod));
                api.set_gate(pod, false)?;
            } else if self.down.remove(&node_name(pod)) {
                // It must catch up to the present, not to the moment when it failed.
                self.catch_up = None;
            }
        }
        Ok(())
    }

    /// A pod counts for the disruption budget only once its copies count for the quorum.
    fn set_gates(&self, pods: &[Pod], caught_up: &BTreeSet<String>) -> Result<()> {
        let mut closed = pods.iter().filter(|pod| !pod.has_open_gate());
        closed.try_for_each(|pod| {
            self.context
                .api
                .set_gate(pod, pod.address().is_some() && caught_up.contains(&node_name(pod)))
        })
    }

    fn roll(&self, sets: &[Arc<Object>], pods: &[Pod], caught_up: &BTreeSet<String>) -> Result<()> {
        let zone = |set: &Arc<Object>| {
            let own = pods.iter().filter(|pod| pod.label(ZONE) == set.label(ZONE));
            let well = own.filter(|pod| pod.is_ready() && caught_up.contains(&node_name(pod)));
            Zone {
                is_whole: set.data["spec"]["replicas"] == well.count(),
                has_old_pods: pods.iter().any(|pod| is_old(set, pod)),
            }
        };
        let next = next_zone(&Vec::from_iter(sets.iter().map(zone)));
        let api = &self.context.api;
        for (at, set) in sets.iter().enumerate() {
            for pod in pods.iter().filter(|pod| is_old(set, pod) && !pod.is_deleted()) {
                // One that does not run is in no quorum, and the update may be what it needs.
                if pod.does_not_start() {
                    api.delete(Kind::Pod, pod)?;
                } else if next == Some(at) {
                    api.evict(pod)?;
                    api.event(
                        Kind::StatefulSet,
                        set,
                        "Normal",
                        "Updating",
                        &format!("restarting {}; the other zones have caught up", pod.name()),
                    );
                }
            }
        }
        Ok(())
    }

    fn publish_image(&self, is_updated: bool) -> Result<()> {
        let Context { config, control, image, .. } = &*self.context;
        if self.context.image() == config.image {
            return Ok(());
        }
        let earlier = control.document(IMAGE_DOCUMENT)?.filter(|_| !is_updated);
        let earlier = earlier.and_then(|document| document.value.as_str().map(str::to_owned));
        if earlier.is_none() {
            let value = Some(config.image.clone().into());
            control.write_documents(vec![DocumentWrite {
                key: IMAGE_DOCUMENT.to_owned(),
                expected: None,
                value,
            }])?;
        }
        *env::lock(image) = earlier.unwrap_or_else(|| config.image.clone());
        Ok(())
    }
}

impl Reconciler for Storage {
    fn pass(&mut self) -> Result<Option<Duration>> {
        let context = Arc::clone(&self.context);
        let Context { api, config, .. } = &*context;
        let mut sets = api.all(Kind::StatefulSet);
        sets.retain(|set| set.namespace_name() == config.namespace);
        sets.sort_by(|left, right| left.name().cmp(right.name()));
        // Otherwise an upgrade is only half applied, or this operator is about to be replaced.
        let is_current = sets.iter().all(|set| {
            set.data["status"]["observedGeneration"].as_i64() == set.metadata.generation
                && set.annotation(IMAGE) == Some(&config.image)
        });
        let is_updated = is_current && sets.iter().all(|set| is_rolled_out(set));
        let (storage, before): (Vec<_>, Vec<_>) =
            sets.into_iter().partition(|set| set.label(COMPONENT) == Some("storage"));
        if is_current {
            replace_failed_pods(&context, &before)?;
        }
        let pods: Vec<Pod> = api.pods(&config.namespace, "storage").collect();
        self.close_gates(&pods)?;
        self.publish_image(is_updated)?;

        let must_roll = is_current
            && before.iter().all(|set| is_rolled_out(set))
            && storage.iter().any(|set| pods.iter().any(|pod| is_old(set, pod)));
        if !must_roll && pods.iter().all(Pod::has_open_gate) {
            self.catch_up = None;
            return Ok(Some(LOOK_EVERY));
        }
        let caught_up = self.caught_up(&pods)?;
        self.set_gates(&pods, &caught_up)?;
        if must_roll {
            self.roll(&storage, &pods, &caught_up)?;
        }
        Ok(Some(LOOK_EVERY))
    }
}

/// Kubernetes waits for a pod of a bad revision to become ready even after the revision was corrected.
fn replace_failed_pods(Context { api, config, .. }: &Context, sets: &[Arc<Object>]) -> Result<()> {
    for set in sets {
        let pods = api.pods(&config.namespace, set.label(COMPONENT).unwrap_or_default());
        pods.filter(|pod| is_old(set, pod) && pod.does_not_start())
            .try_for_each(|pod| api.delete(Kind::Pod, &pod))?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_zone_restarts_only_while_both_others_are_whole() {
        let [old, new, old_down, new_down] =
            [(true, true), (true, false), (false, true), (false, false)]
                .map(|(is_whole, has_old_pods)| Zone { is_whole, has_old_pods });
        assert_eq!(next_zone(&[old, old, old]), Some(0));
        assert_eq!(next_zone(&[new_down, old, old]), None);
        assert_eq!(next_zone(&[new, old, old]), Some(1));
        assert_eq!(next_zone(&[old, old, old_down]), Some(2));
        assert_eq!(next_zone(&[old_down, old, old_down]), None);
        assert_eq!(next_zone(&[new, new, new]), None);
    }
}
