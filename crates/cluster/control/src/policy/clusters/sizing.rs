//! How much of its class an instance gets on a host (rule C110).

use registry::sizes::{RESOURCES, Resources, Size, class_of, reserved_bytes};
use registry::{ClusterRecord, InstanceRecord, Problem, ProblemCode};
use serde::Deserialize as _;

use super::Fleet;
use super::validate::require;
use crate::error::problem;

impl Fleet<'_> {
    /// All of `wanted` if it fits, beside every instance but the one named `own`. `None` if the host refuses it.
    pub(super) fn offer(
        &self,
        cluster: &ClusterRecord,
        host: &str,
        own: &str,
        wanted: Size,
    ) -> Option<Size> {
        let document = self.records.documents.get(&format!("{RESOURCES}{host}"));
        let has = document
            .and_then(|document| Resources::deserialize(&document.value).ok())
            .unwrap_or_default();
        let others = self
            .with(cluster)
            .flat_map(|cluster| &cluster.instances)
            .filter(|other| other.name != own);
        let free = has.memory_bytes.saturating_sub(reserved_bytes(others, host));
        let cpus = wanted.cpus.min(has.cpus.max(Size::SMALLEST.cpus));
        if wanted.memory_bytes <= free {
            return Some(Size { cpus, ..wanted });
        }
        // Half, so that the next one that does not fit gets something too.
        let gib = ((free / 2) >> 30).max(cluster.engine.profile().least_gib);
        (!has.is_strict).then_some(Size { memory_bytes: gib << 30, cpus })
    }

    /// Records what an instance gets on its host: no size, until the agent has said what the host has.
    pub(super) fn grant(&self, cluster: &mut ClusterRecord, at: usize) -> Result<(), Problem> {
        let instance @ InstanceRecord { name, listener, .. } = &cluster.instances[at];
        check_class(cluster, instance)?;
        let is_known =
            self.records.documents.contains_key(&format!("{RESOURCES}{}", listener.host));
        let size = Size::wanted_by(instance).filter(|_| is_known).map(|wanted| {
            self.offer(cluster, &listener.host, name, wanted).ok_or_else(|| {
                let (host, class) = (&listener.host, class_of(instance));
                let message = format!("host {host} has no room for the {wanted} of {class}; choose a smaller class, or add a host");
                problem(ProblemCode::TooFewNodes, message)
            })
        });
        cluster.instances[at].options.size = size.transpose()?;
        Ok(())
    }
}

/// Refuses a class in which the kernel would kill the server. A pod has no class, and the operator checks its limit.
fn check_class(cluster: &ClusterRecord, instance: &InstanceRecord) -> Result<(), Problem> {
    let (Some(class), Some(size)) = (&instance.options.class, Size::wanted_by(instance)) else {
        return Ok(());
    };
    let profile = cluster.engine.profile();
    let (server, least, has) = (profile.server, profile.least_gib, size.memory_bytes >> 30);
    require(has >= least, || {
        format!(
            "{server} needs at least {least} GiB, and {class} has {has} GiB; choose a larger class, such as db.t4g.medium"
        )
    })
}
