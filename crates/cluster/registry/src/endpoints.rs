//! Where a volume's servers are, for those who lead clients there: asked for again and again, answered
//! when something has changed.

use serde::{Deserialize, Serialize};

/// The servers of a volume.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Endpoints {
    /// Tells one answer from the next; the same whenever the rest is the same.
    pub number: u64,
    /// The volume's epoch.
    pub epoch: u64,
    /// Whether the control plane runs for long enough to have heard of every instance there is. If not,
    /// who is missing here may be well.
    pub settled: bool,
    /// The instance that opened the volume last; none while it has not been heard of. It is not missed for
    /// being silent: only a newer epoch ends it.
    pub writer: Option<ServerAt>,
    /// Instances that read, by name.
    pub replicas: Vec<ServerAt>,
}

/// A database server of a volume.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct ServerAt {
    /// Its instance.
    pub name: String,
    /// Where it takes connections, `host:port`.
    pub address: String,
    /// Whether it is up and does what it is there for.
    pub ready: bool,
    /// How far a replica is behind its writer, in milliseconds and at most so: rounded up to a power of two,
    /// so that little changes are no news. None while it cannot be measured, as without a writer.
    pub lag_ms: Option<u64>,
}

impl ServerAt {
    /// The lag of a replica that is silent or `hung` while its writer works.
    #[doc(hidden)]
    pub const LEFT_BEHIND_MS: u64 = u64::MAX;
}
