//! What the installation holds, as its running pods and its control plane show it. The `Installation` resource keeps the last
//! observation, for the times when they do not answer.

use std::collections::BTreeSet;
use std::sync::Arc;

use anyhow::Result;
use registry::{Client, backup_folders};
use serde::{Deserialize, Serialize};
use serde_json::json;

use crate::api::{Kind, Kubernetes, Object, ObjectExt as _, Pod, items};
use crate::certificates::OWN_SECRET;
use crate::config::Config;
use crate::names::{IMAGE, INSTALLATION, ZONE, ZONES, is_newer};

/// Formats change only with these two numbers.
pub const RELEASE: &str =
    concat!(env!("CARGO_PKG_VERSION_MAJOR"), ".", env!("CARGO_PKG_VERSION_MINOR"));
pub const BACKUP: &str = "backup";
pub const BACKUP_CLAIM: &str = "backup-claim";
pub const STORE: &str = "store";

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Holdings {
    /// The newest that a storage node has run.
    pub release: Option<String>,
    /// The ids of the keys that open a node, for each node that differs in them.
    pub master_keys: BTreeSet<Vec<String>>,
    pub backup: Option<String>,
    pub backup_claim: Option<String>,
    /// `own` or `external`, and the prefix of its keys.
    pub store: Option<String>,
    pub has_cert_manager: bool,
    /// The node label, and its values where the three zones are.
    pub zones: Option<String>,
    /// Those of the clusters that have instances, in the spelling that earlier releases have stored: `mysql 10.11`.
    pub engines: BTreeSet<String>,
}

/// It has no owner, and so outlasts the chart as the data does.
pub fn resource(api: &Kubernetes, namespace: &str) -> Result<Arc<Object>> {
    let create = || api.apply(Kind::Installation, namespace, INSTALLATION, json!({})).map(Arc::new);
    api.get(Kind::Installation, namespace, INSTALLATION)?.map_or_else(create, Ok)
}

/// Oldest first, since a later one may have values that are not accepted yet.
pub fn running(api: &Kubernetes, namespace: &str, component: &str) -> Vec<Pod> {
    let mut pods = Vec::from_iter(
        api.pods(namespace, component)
            .filter(|pod| pod.address().is_some() && !pod.is_on_lost_node()),
    );
    pods.sort_by_key(|pod| pod.created());
    pods
}

impl Holdings {
    pub fn stored(resource: &Object) -> Holdings {
        Holdings::deserialize(&resource.data["status"]["holdings"]).unwrap_or_default()
    }

    /// Takes what can be seen now. If the control plane does not answer, its part stays as it was.
    pub fn observe(&mut self, config: &Config, api: &Kubernetes, control: &Client) -> Result<()> {
        let storage = running(api, &config.namespace, "storage");
        if storage.iter().any(|pod| pod.annotation(IMAGE) == Some(&config.image)) {
            self.release.take_if(|stored| is_newer(RELEASE, stored));
            self.release.get_or_insert_with(|| RELEASE.to_owned());
        }
        let place = |zone| {
            storage
                .iter()
                .find(|pod| pod.label(ZONE) == Some(zone))?
                .node_label(&config.topology_key)
        };
        let places: Option<Vec<_>> = ZONES.into_iter().map(place).collect();
        self.zones = places.map(|places| format!("{}={}", config.topology_key, places.join(",")));
        let identity = api.cached(Kind::Secret, &config.namespace, OWN_SECRET);
        self.has_cert_manager = identity
            .is_some_and(|secret| secret.annotation("cert-manager.io/issuer-name").is_some());

        let known = control.topology_with_keys()?;
        let nodes = known
            .topology
            .nodes
            .iter()
            .filter(|node| node.duty == registry::Duty::Serving || node.segments > 0);
        // A control store that has been lost knows nothing of the data.
        if known.topology.nodes.is_empty() {
            return Ok(());
        }
        let keys = nodes.clone().filter_map(|node| known.encryption.get(node.name.as_str()));
        self.master_keys =
            keys.map(|keys| keys.master_keys.clone()).filter(|keys| !keys.is_empty()).collect();
        let clusters =
            control.observe_clusters()?.into_iter().filter(|status| !status.instances.is_empty());
        self.engines = clusters.map(|status| status.cluster.engine.audit_name()).collect();

        let controls = running(api, &config.namespace, "control");
        let backup =
            control.backup()?.config.map(|backup| backup_folders::base(&backup.url).to_owned());
        let has_data = self.backup.is_some() || nodes.clone().any(|node| node.segments > 0);
        let claim = storage.first().map(|pod| {
            let volume = items(&pod.data["spec"]["volumes"])
                .iter()
                .find(|volume| volume["name"] == "backup")?;
            volume["persistentVolumeClaim"]["claimName"]
                .as_str()
                .filter(|_| has_data)
                .map(str::to_owned)
        });
        let store = controls.first().map(|pod| {
            let kind = if pod.option("etcd")?.starts_with("https://sixfold-etcd-0.") {
                "own"
            } else {
                "external"
            };
            Some(format!("{kind} {}", pod.option("etcd-prefix")?))
        });
        // After a reinstallation, pods run with whatever values they are given. That is no confirmation.
        for (guard, held, seen) in [
            (BACKUP, &mut self.backup, Some(backup.filter(|_| has_data))),
            (BACKUP_CLAIM, &mut self.backup_claim, claim),
            (STORE, &mut self.store, store),
        ] {
            if let Some(seen) =
                seen.filter(|_| held.as_ref().is_none_or(|held| config.values.accepts(guard, held)))
            {
                *held = seen;
            }
        }
        Ok(())
    }
}
