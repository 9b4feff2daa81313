//! What an agent is told when it starts.

use std::path::PathBuf;

use agent::Instance;
use registry::{AddressBlock, ExternalCluster};
use system::processes::Process;
use types::Az;

/// An agent's settings; `sixfold agent --help` has the details.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct AgentOptions {
    /// The host's name.
    pub name: String,
    /// Its availability zones.
    pub az: Vec<Az>,
    /// The addresses that instances and endpoints may get.
    pub addresses: Vec<AddressBlock>,
    /// The control plane's addresses.
    pub control: String,
    /// The directory of the agent's state, and of its instances' caches and logs.
    pub dir: PathBuf,
    /// The directory of the CA that signs its children's identities.
    pub ca: Option<PathBuf>,
    /// The first of the ports for metrics and WAL streaming.
    pub internal_ports: Option<u16>,
    /// The instances' client authentication rules.
    pub hba: Option<PathBuf>,
    /// The target size of each instance's page cache.
    pub cache_size: Option<u64>,
    /// The operating system user of the instances.
    pub user: String,
    /// Whether clusters that have a user id of their own run as that one too.
    pub shared_user: bool,
    /// The memory for instances with a class. If it is given, one that does not fit is refused.
    pub instance_memory: Option<u64>,
    /// The operating system user of the router.
    pub router_user: Option<String>,
    /// The instances' audit log.
    pub audit_log: Option<PathBuf>,
    /// The children stop when this process exits.
    pub supervisor: Option<u32>,
    /// In a pod: the directory of its instance's identity.
    pub(crate) identity: Option<PathBuf>,
    /// In a pod: the directory of the certificate and key that clients get.
    pub(crate) server_certificate: Option<PathBuf>,
}

/// A development cluster, as its agent sees it. `dev up` runs that cluster's members, and the agent shows them.
pub trait DevelopmentCluster: Send + Sync {
    /// The directories of the instances and of the logs.
    fn directories(&self) -> anyhow::Result<(PathBuf, PathBuf)>;

    /// The names that members have, or may get.
    fn reserved(&self) -> Vec<String>;

    /// The members on the main volume.
    fn cluster(&self) -> anyhow::Result<ExternalCluster>;

    /// A member's process.
    fn process(&self, name: &str) -> Option<Process>;

    /// Has `dev up` start a member.
    fn start(&self, name: &str) -> anyhow::Result<()>;

    /// An instance's client authentication rules, if they are not the agent's.
    fn hba(&self, instance: &Instance) -> Option<PathBuf>;

    /// The options of `dev up` that apply to an instance which the agent starts.
    fn options(&self, instance: &Instance) -> anyhow::Result<Vec<String>>;
}
