//! The names of a development cluster's processes, its volume and its own files.

/// Names of the six nodes; the letter is the zone.
pub(crate) const NODES: [&str; 6] = ["a1", "a2", "b1", "b2", "c1", "c2"];
/// A third node in each zone, to move segments to.
pub(crate) const SPARES: [&str; 3] = ["a3", "b3", "c3"];
/// The cluster that `dev up` creates, and its volume.
pub(crate) const MAIN_VOLUME: &str = "main";
pub(crate) const CONTROL: &str = "control";
/// The first instance's daemon, whether or not it is the writer now.
pub const WRITER: &str = "writer";
/// The daemons of as many further instances as a cluster can have.
pub(crate) const REPLICAS: [&str; 15] = [
    "replica-1",
    "replica-2",
    "replica-3",
    "replica-4",
    "replica-5",
    "replica-6",
    "replica-7",
    "replica-8",
    "replica-9",
    "replica-10",
    "replica-11",
    "replica-12",
    "replica-13",
    "replica-14",
    "replica-15",
];
pub(crate) const ROUTER: &str = "router";
/// The folder in the cluster's directory that backups go to by default.
pub(crate) const OWN_BACKUP: &str = "backup";
/// The agent's name, and its directory's.
pub(crate) const AGENT: &str = "agent";
/// The API server's name.
pub(crate) const API: &str = "api";
/// The key file in the cluster's directory.
pub(crate) const OWN_KEY: &str = "master.key";
/// The host that the agent stands for.
pub(crate) const HOST: &str = "local";

/// The zone of one of `main`'s daemons. Replicas are spread, beginning beside the writer's.
pub(crate) fn zone_of(daemon: &str) -> &'static str {
    let at = REPLICAS.iter().position(|name| *name == daemon);
    ["a", "b", "c"][at.map_or(0, |at| (at + 1) % 3)]
}
