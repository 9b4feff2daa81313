//! What an agent is told when it starts.

use std::ffi::OsString;
use std::net::SocketAddr;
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

/// What `dev up` has chosen for one of the processes that its agent starts.
#[doc(hidden)]
#[derive(Debug, Default)]
pub struct Preset {
    /// For the router: the name of its log and of its identity.
    pub name: Option<String>,
    /// Where it reaches the control plane.
    pub control: Option<String>,
    /// Where it serves its metrics.
    pub http: Option<SocketAddr>,
    pub arguments: Vec<OsString>,
    pub environment: Vec<(String, OsString)>,
    /// Whether a process in another region may have the same identity.
    pub shares_identity: bool,
}

/// A development cluster, as its agent sees it. A process goes by its daemon's name, or is [`super::ROUTER_NAME`].
pub trait DevelopmentCluster: Send + Sync {
    /// The directories of the instances and of the logs.
    fn directories(&self) -> anyhow::Result<(PathBuf, PathBuf)>;

    /// The names that `dev up` gives to processes.
    fn reserved(&self) -> Vec<String>;

    /// The writer endpoint and the instances of `main`. The agent does not ask for them.
    fn cluster(&self) -> anyhow::Result<ExternalCluster>;

    /// A process, if it runs.
    fn process(&self, name: &str) -> Option<Process>;

    /// Lets the agent start a process that `dev kill` has left down.
    fn start(&self, name: &str) -> anyhow::Result<()>;

    /// An instance's client authentication rules, if they are not the agent's.
    fn hba(&self, instance: &Instance) -> Option<PathBuf>;

    /// The options of `dev up` that apply to an instance and are not in its record.
    fn options(&self, instance: &Instance) -> anyhow::Result<Vec<String>>;

    /// Whether `dev kill` has left the process down.
    #[doc(hidden)]
    fn is_held(&self, _name: &str) -> bool {
        false
    }

    #[doc(hidden)]
    fn preset(&self, _name: &str) -> anyhow::Result<Preset> {
        Ok(Preset::default())
    }

    /// Calls `spawn` unless the process is held, and notes its id.
    #[doc(hidden)]
    fn launch(&self, _name: &str, spawn: Spawn<'_>) -> anyhow::Result<()> {
        spawn().map(drop)
    }
}

#[doc(hidden)]
pub type Spawn<'a> = Box<dyn FnOnce() -> anyhow::Result<Process> + 'a>;
