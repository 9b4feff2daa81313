//! Hosts with an agent: what they offer, what they are told to run, and what they report.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use serde::{Deserialize, Serialize};
use types::ClusterId;

use crate::start_failures::StartFailure;
use crate::{
    AddressBlock, Client, DbCluster, EndpointTarget, Endpoints, EngineVersion, Error, Parameters,
    text,
};

/// What a host offers.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct HostSpec {
    /// Its name.
    pub name: String,
    /// Its zone; a development cluster's host stands for three.
    pub zones: Vec<String>,
    /// The addresses on which its instances and endpoints may listen.
    #[serde(with = "text::list")]
    pub addresses: Vec<AddressBlock>,
    /// The engines that are installed.
    pub engines: Vec<EngineVersion>,
    /// Names that the control plane must not choose for a daemon.
    #[serde(default)]
    pub reserved: Vec<String>,
}

/// A host as the control plane sees it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct HostStatus {
    /// What it offers.
    #[serde(flatten)]
    pub host: HostSpec,
    /// Milliseconds since its agent's last heartbeat; none if there was none in this term.
    pub seen_ms_ago: Option<u64>,
}

/// The cluster whose processes `sixfold dev up` started itself up to release 0.3.0.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ExternalCluster {
    /// Its volume.
    pub name: String,
    /// Its writer endpoint.
    pub writer: SocketAddr,
    /// Name, zone and address of each instance.
    pub instances: Vec<(String, String, SocketAddr)>,
}

/// An agent introduces its host.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct HostRegistration {
    /// What it offers.
    #[serde(flatten)]
    pub host: HostSpec,
    /// The installation that it has worked for so far.
    #[serde(default, with = "text::optional")]
    pub installation: Option<ClusterId>,
    /// Its copies of records, for a control store that was rebuilt or restored from a backup.
    #[serde(default)]
    pub clusters: Vec<DbCluster>,
    /// Refused: only the agent of a development cluster of release 0.3.0 or earlier sends one.
    #[serde(default)]
    pub external: Option<ExternalCluster>,
}

/// What an agent is to do with an instance.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum InstanceAction {
    /// Keep it running.
    Run,
    /// The same; it is the ready writer, so also create or update the master user.
    SetUp,
    /// Neither start nor stop it: another instance goes first.
    Wait,
    /// Stop it, unless a client has just connected.
    Pause,
    /// Stop it.
    Stop,
    /// Stop it and delete its files.
    Remove,
}

/// A cluster with an instance or a listener on the host.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Assignment {
    /// Its record.
    pub cluster: DbCluster,
    /// For its instances on the host, by their `process`.
    pub actions: BTreeMap<String, InstanceAction>,
}

/// The answer to a long poll.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Polled<T> {
    /// The same whenever the content is the same.
    pub number: u64,
    /// `None` if the caller has it already.
    pub content: Option<T>,
}

/// What an agent knows of an instance.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct InstanceReport {
    /// As in its record.
    pub id: u64,
    /// Its daemon, while that runs.
    pub pid: Option<u32>,
    /// The record's `reboots` when that was started.
    pub reboots: u64,
    /// Whether it runs with other parameters or another tier than the record's.
    pub pending_reboot: bool,
    /// Whether it was started with write forwarding.
    pub forwards_writes: bool,
    /// The `master_version` that was applied through it.
    pub master_applied: u64,
    /// Whether it has clients; only reported with auto-pause.
    pub has_clients: bool,
    /// Its processes and files are gone.
    pub removed: bool,
    /// Why it does not run.
    pub problem: Option<String>,
    /// Why the master user could not be set up.
    pub master_problem: Option<String>,
}

/// An agent's heartbeat.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct HostHeartbeat {
    /// By their `process`.
    pub instances: BTreeMap<String, InstanceReport>,
}

/// An agent's heartbeat with what release 0.2.0 lacks.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct HostReport {
    /// The rest.
    #[serde(flatten)]
    pub heartbeat: HostHeartbeat,
    /// By the instances' `process`.
    #[serde(default)]
    pub parameters: BTreeMap<String, ParametersReport>,
    /// The same for those that keep failing. Agents up to 0.3.0 report none.
    #[doc(hidden)]
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub failures: BTreeMap<String, StartFailure>,
    /// For each instance, the [`DbCluster::changes`] of the last record that the agent has acted on. Agents up to 0.4.0 report none.
    #[doc(hidden)]
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub generations: BTreeMap<String, u64>,
}

/// Which parameters an agent has last dealt with for an instance, and with what result.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct ParametersReport {
    /// A hash of the parameters.
    digest: u64,
    /// Why some are neither in force nor waiting for a reboot.
    pub problem: Option<String>,
    /// The same as a value. Agents up to 0.4.0 report none.
    #[doc(hidden)]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub failure: Option<crate::ParametersFailure>,
    /// The same for its cluster's declaration. Agents up to 0.3.0 report none.
    #[doc(hidden)]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub declaration: Option<crate::declarations::Outcome>,
    /// The class that the instance was started with, while that differs from its record's. Agents up to 0.4.0 report none.
    #[doc(hidden)]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub running_class: Option<String>,
}

impl ParametersReport {
    /// Begins a problem that is not with particular parameters.
    pub const NONE_APPLIED: &str = "its parameters could not be applied";

    /// About these parameters.
    #[must_use]
    pub fn new(parameters: &Parameters, problem: Option<String>) -> ParametersReport {
        ParametersReport { digest: digest(parameters), problem, ..ParametersReport::default() }
    }

    /// Whether it is about these parameters.
    #[must_use]
    pub fn is_about(&self, parameters: &Parameters) -> bool {
        self.digest == digest(parameters)
    }

    /// The part of a problem that is about one parameter.
    #[must_use]
    pub fn not_in_force(name: &str, reason: &str) -> String {
        format!("parameter {name} is not in force: {reason}")
    }

    /// Whether a problem has such a part.
    #[must_use]
    pub fn names(problem: &str, name: &str) -> bool {
        problem.contains(&ParametersReport::not_in_force(name, ""))
    }
}

fn digest(parameters: &Parameters) -> u64 {
    let texts = parameters.iter().flat_map(|(name, value)| [name, value]);
    fnv(texts.flat_map(|text| text.bytes().chain([0])))
}

/// FNV-1a, which is the same in every release.
pub(crate) fn fnv(bytes: impl Iterator<Item = u8>) -> u64 {
    bytes.fold(0xcbf2_9ce4_8422_2325, |hash, byte| {
        (hash ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3)
    })
}

/// One listener of a host's router.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Route {
    /// Its cluster.
    pub cluster: String,
    /// That cluster's `id`.
    pub id: u64,
    /// The name of its engine.
    pub engine: String,
    /// Where to listen.
    pub address: SocketAddr,
    /// Its instances.
    pub target: EndpointTarget,
    /// The servers. For a custom endpoint, `replicas` lists exactly its members, even the writer.
    pub servers: Endpoints,
    /// A client must wake the cluster.
    pub is_paused: bool,
}

/// The heartbeat of a host's router.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RouterActivity {
    /// Clusters that have had a client since the last heartbeat. Paused ones start.
    pub active: Vec<String>,
    /// Each listener's address, and why it is not open if it is not.
    pub listeners: Vec<(SocketAddr, Option<String>)>,
}

pub(crate) fn poll_path(host: &str, what: &str, after: Option<u64>) -> String {
    let after = after.map_or_else(String::new, |number| format!("?after={number}"));
    format!("/hosts/{host}/{what}{after}")
}

impl Client {
    /// All hosts, by name.
    ///
    /// # Errors
    /// When there is no answer.
    pub fn hosts(&self) -> Result<Vec<HostStatus>, Error> {
        self.get("/hosts")
    }

    /// Introduces a host; returns the installation's id as text.
    ///
    /// # Errors
    /// `Mismatch` for another installation's host; `InUse` when another host has the name.
    pub fn register_host(&self, registration: &HostRegistration) -> Result<String, Error> {
        self.post("/hosts", registration)
    }

    /// Reports a host's instances.
    ///
    /// # Errors
    /// `NotFound` until the host is registered.
    pub fn host_heartbeat(&self, host: &str, heartbeat: &HostHeartbeat) -> Result<(), Error> {
        self.post(&format!("/hosts/{host}/heartbeat"), heartbeat)
    }

    /// The same with the instances' parameters.
    ///
    /// # Errors
    /// As [`Client::host_heartbeat`].
    pub fn host_report(&self, host: &str, report: &HostReport) -> Result<(), Error> {
        self.post(&format!("/hosts/{host}/heartbeat"), report)
    }

    /// What a host is to run, as soon as it differs from the answer numbered `after`, or after some seconds.
    ///
    /// # Errors
    /// `NotFound` until the host is registered.
    pub fn assignments(
        &self,
        host: &str,
        after: Option<u64>,
    ) -> Result<Polled<Vec<Assignment>>, Error> {
        self.get(&poll_path(host, "assignments", after))
    }

    /// The same for the listeners of its router.
    ///
    /// # Errors
    /// `NotFound` until the host is registered.
    pub fn routes(&self, host: &str, after: Option<u64>) -> Result<Polled<Vec<Route>>, Error> {
        self.get(&poll_path(host, "routes", after))
    }

    /// Reports the listeners and clients of a host's router.
    ///
    /// # Errors
    /// `NotFound` until the host is registered.
    pub fn router_activity(&self, host: &str, activity: &RouterActivity) -> Result<(), Error> {
        self.post(&format!("/hosts/{host}/activity"), activity)
    }
}
