//! Everything that the checks judge, as plain values.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};

use admin::nodes::Survey;
use registry::policy::Policy;
use registry::{BackupState, GlobalView, HostMark, HostStatus, ObservedCluster};

use crate::client::certificates;
use crate::client::checkup::Checkup;
use crate::client::jobs::StoppedJob;
use crate::client::policy::PolicyStatus;
use crate::client::report::{HostReport, ServerReleases};

/// How the cluster was set up.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Setup {
    /// With `sixfold init`: every host should run the host service.
    Installed,
    /// With `sixfold dev up`, on this machine.
    Development,
    /// With the Helm chart.
    Kubernetes,
    /// By hand.
    Manual,
}

pub(crate) struct Facts {
    pub setup: Setup,
    /// This program's version.
    pub version: String,
    /// This machine's clock, in seconds since 1970.
    pub now: u64,
    /// Or why the control plane does not answer.
    pub control: Result<Control, String>,
    /// Whether it has answered that its store has failed, or lacks records.
    pub has_store_trouble: bool,
    /// Whether the installation has never had a control plane, because its second host has not joined.
    pub awaits_joins: bool,
    /// Whether each control process accepts connections, by address.
    pub control_ports: BTreeMap<String, bool>,
    /// The same for the nodes that are known without the control plane, by name; only while it does not answer.
    pub node_ports: BTreeMap<String, bool>,
    /// An installation's hosts.
    pub hosts: Vec<Host>,
    /// By host and engine, the releases that its agent has reported, or that a development cluster's machine has.
    pub releases: BTreeMap<String, BTreeMap<String, Vec<String>>>,
    /// What this machine shows of a cluster without host services.
    pub local: Checkup,
    /// A development cluster's processes that do not run, other than nodes and instances.
    pub stopped_processes: Vec<String>,
    pub stopped_jobs: Vec<StoppedJob>,
    /// By host, the addresses that its router serves. A host whose router does not answer has no entry.
    pub open_endpoints: BTreeMap<String, BTreeSet<SocketAddr>>,
}

/// The control plane's answers.
pub(crate) struct Control {
    pub leader: String,
    pub survey: Survey,
    pub clusters: Vec<ObservedCluster>,
    pub agents: Vec<HostStatus>,
    /// Empty for an operator, who may not read them.
    pub marks: Vec<(String, HostMark)>,
    /// `None` for an operator, likewise.
    pub policy: Option<Policy>,
    pub backup: BackupState,
    /// Why the clusters' settings or the audit trail do not reach the bucket.
    pub settings_problem: Option<String>,
    pub globals: Vec<GlobalView>,
    /// Between the authentication rules of their regions.
    pub rule_differences: Vec<String>,
    pub replicas: Vec<registry::ReplicaHealth>,
    /// By volume, what is wrong with a lazy restore's download.
    pub failed_downloads: Vec<(String, Download)>,
    /// The volumes whose import is unfinished, and which no process runs.
    pub interrupted_imports: Vec<String>,
}

impl Control {
    /// The name of this daemon's instance, or else the daemon's own.
    pub fn instance_name<'a>(&'a self, daemon: &'a str) -> &'a str {
        let mut all = self.clusters.iter().flat_map(|status| &status.cluster.instances);
        all.find(|instance| instance.process == daemon).map_or(daemon, |instance| &instance.name)
    }
}

pub(crate) enum Download {
    Failing {
        node: String,
        why: String,
    },
    /// Why the nodes could not be asked.
    Unknown(String),
}

pub(crate) struct Host {
    pub name: String,
    /// Or why its host service does not answer.
    pub answers: Result<HostAnswers, String>,
    pub address: IpAddr,
    /// Whether that is because no connection to it can be made.
    pub is_unreachable: bool,
}

impl Host {
    /// Whether this `HOST:PORT` is on it.
    pub fn has(&self, address: &str) -> bool {
        let parts = input::address::split(input::address::without_http(address));
        parts.is_some_and(|(ip, _)| ip.parse() == Ok(self.address))
    }

    /// A host's storage nodes are NAME-1, NAME-2 and so on.
    pub fn has_node(&self, node: &str) -> bool {
        node.rsplit_once('-').is_some_and(|(host, _)| host == self.name)
    }
}

pub(crate) struct HostAnswers {
    pub report: HostReport,
    pub servers: ServerReleases,
    pub checkup: Checkup,
    pub renewal: certificates::Status,
    /// The least and the most that its clock is ahead of this machine's, in milliseconds.
    pub ahead_ms: (i64, i64),
    /// Or why it does not say, as a host of release 0.4 does not.
    pub policy: Result<PolicyStatus, String>,
    /// Whether the control store's copy of the policy has entries that the host's has not.
    pub lacks_policy_changes: bool,
}

impl Facts {
    /// The hosts that have answered.
    pub fn answers(&self) -> impl Iterator<Item = (&str, &HostAnswers)> + Clone {
        self.hosts.iter().filter_map(|host| Some((&*host.name, host.answers.as_ref().ok()?)))
    }

    /// The same hosts' disks and certificates, and this machine's.
    pub fn checkups(&self) -> impl Iterator<Item = (&str, &Checkup)> + Clone {
        let remote = self.answers().map(|(name, answers)| (name, &answers.checkup));
        remote.chain([("this machine", &self.local)])
    }
}
