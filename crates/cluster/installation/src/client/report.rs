//! What a host service says about its host. Adjacent releases exchange this, so fields are only added, with defaults.

use std::collections::BTreeMap;

use input::plural;
use serde::{Deserialize, Serialize};

pub(crate) use crate::host::plan::HOST_PORT;

/// `GET` returns the findings of `sixfold doctor` on that host.
pub(crate) const DOCTOR_PATH: &str = "/host/doctor";
/// The agent's router, which is listed and restarted like a service.
pub(crate) const ROUTER: &str = "router";

/// The answer to `GET /host`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct HostReport {
    pub name: String,
    /// The version of the running host service.
    pub version: String,
    /// The version that a service would run if it started now.
    pub installed_version: String,
    /// The host's clock, in milliseconds since 1970.
    pub now_ms: u64,
    pub services: Vec<ServiceReport>,
    /// The daemon names of the instances whose daemon or database server has been replaced on disk.
    pub outdated_instances: Vec<String>,
}

/// The answer to `GET /host/servers`: the installed release of each engine, such as `postgresql 15` and `15.14`.
pub(crate) type ServerReleases = BTreeMap<String, String>;

/// One service of a host.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct ServiceReport {
    /// `host`, `etcd`, `control`, `node-NAME`, `api`, `agent` or [`ROUTER`].
    pub name: String,
    pub state: ServiceState,
    pub pid: Option<u32>,
    /// How often it has exited and been restarted since it was last started on request.
    pub restarts: u32,
    /// Why it exited, while it is failing.
    pub last_error: Option<String>,
    /// Whether its program or one of its libraries has been replaced on disk since it started.
    pub is_outdated: bool,
}

/// The state of a service.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum ServiceState {
    /// It answers; etcd also has a quorum.
    Running,
    /// Its process runs, but does not answer.
    Starting,
    /// It keeps exiting, and is restarted.
    Failing,
    /// Nothing starts it.
    #[default]
    Stopped,
}

/// The body of `POST /host/restart`.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Restart {
    pub name: String,
}

impl HostReport {
    pub fn service(&self, name: &str) -> Option<&ServiceReport> {
        self.services.iter().find(|service| service.name == name)
    }

    /// The version that runs, if the installed one is older. `control_version` is the control plane's: a package
    /// restarts the host service, which then no longer knows what the other services run, and an upgrade restarts the
    /// control plane before them.
    pub fn newer_running_version<'a>(
        &'a self,
        control_version: Option<&'a str>,
    ) -> Option<&'a str> {
        let installed = numbers(&self.installed_version)?;
        let running = control_version.into_iter().chain([self.version.as_str()]);
        let newest = running.max_by_key(|version| numbers(version))?;
        (numbers(newest)? > installed).then_some(newest)
    }
}

/// The parts of a version such as `0.4.1`, which compare as releases do.
fn numbers(version: &str) -> Option<Vec<u64>> {
    version.split('.').map(|part| part.parse().ok()).collect()
}

impl ServiceReport {
    /// Its name without a node's.
    pub fn kind(&self) -> &str {
        self.name.split('-').next().unwrap_or_default()
    }

    /// What is wrong with it, as a sentence that names it.
    pub fn problem(&self) -> Option<String> {
        let ServiceReport { name, restarts, .. } = self;
        match self.state {
            ServiceState::Running => None,
            ServiceState::Starting if name == "etcd" => Some("etcd has no quorum".to_owned()),
            ServiceState::Starting if name == "host" => {
                Some("the host service is starting".to_owned())
            }
            ServiceState::Starting => Some(format!("{name} does not answer yet")),
            ServiceState::Stopped => Some(format!("{name} is stopped")),
            ServiceState::Failing => Some(format!(
                "{name} keeps exiting ({}): {}",
                plural(restarts, "restart"),
                self.last_error.as_deref().unwrap_or("it logged no error")
            )),
        }
    }
}
