//! Messages call an instance by its name in its cluster, although heartbeats and volumes know only its daemon's.

use registry::ClusterRecord;

/// The name of this daemon's instance, or else the daemon's own.
pub(crate) fn shown<'a>(cluster: Option<&'a ClusterRecord>, daemon: &'a str) -> &'a str {
    let mut instances = cluster.into_iter().flat_map(|cluster| &cluster.instances);
    instances.find(|instance| instance.process == daemon).map_or(daemon, |instance| &instance.name)
}
