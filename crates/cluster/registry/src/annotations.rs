//! Annotations of clusters and instances that several services read.

use crate::{DbCluster, DbInstance, Parameters};

/// A cluster's: the zones that its instances may be in, separated by commas. Without it, any.
pub const ZONES: &str = "sixfold.zones";
/// A cluster's: the operating system user id of its instances. Without it, they run as their agent's `--user`.
pub const USER_ID: &str = "sixfold.user_id";
/// A cluster's or an instance's: the parameters that wait for a reboot, as a JSON object with their values.
pub const DEFERRED: &str = "sixfold.deferred";
/// A cluster's: the locale that its databases are created with.
pub const LOCALE: &str = "sixfold.locale";
/// An instance's: from where and why the control plane last moved it, to follow its name in a sentence.
pub const LAST_MOVE: &str = "sixfold.last_move";
/// An instance's: where it has failed to start since it was last ready. Only the control plane reads it.
pub const FAILED_PLACES: &str = "sixfold.failed_places";

/// The parameters that an instance is to get only at its next start. One that was set to another value since is not.
#[must_use]
pub fn deferred(cluster: &DbCluster, instance: &DbInstance) -> Vec<String> {
    let of = |annotations: &Parameters, parameters: &Parameters| -> Vec<String> {
        let listed: Option<Parameters> =
            annotations.get(DEFERRED).and_then(|json| serde_json::from_str(json).ok());
        let current = listed
            .into_iter()
            .flatten()
            .filter(|(name, value)| parameters.get(name) == Some(value));
        current.map(|(name, _)| name).collect()
    };
    let mut names = of(&cluster.annotations, &cluster.parameters);
    names.retain(|name| !instance.parameters.contains_key(name));
    [names, of(&instance.annotations, &instance.parameters)].concat()
}
