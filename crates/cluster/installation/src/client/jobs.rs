//! Asks processes which of their jobs an internal error has stopped, for `sixfold doctor`. Adjacent releases exchange
//! this, so fields are only added, with defaults.

use std::time::Duration;

use serde::{Deserialize, Serialize};
use telemetry::jobs::Report;
use tls::Expect;

use super::remote::at_once;

/// A host service's route for all processes of its host.
pub(crate) const HOST_PATH: &str = "/host/jobs";
const ANSWERS_WITHIN: Duration = Duration::from_secs(2);
const AT_ONCE_MAX: usize = 256;

/// A job of one process.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct StoppedJob {
    pub process: String,
    /// Of the process's HTTP server.
    pub address: String,
    pub report: Report,
}

/// Takes names and HTTP addresses. A process that is down is left to other checks, and an older one has no such jobs.
pub(crate) fn ask(processes: &[(String, String)]) -> Vec<StoppedJob> {
    let config = ureq::Agent::config_builder().proxy(None).timeout_global(Some(ANSWERS_WITHIN));
    let agent = tls::http::agent(tls::installed(), Expect::Anyone, config.build());
    let ask_one = |(process, address): &(String, String)| -> Vec<StoppedJob> {
        let answer = agent.get(format!("http://{address}/jobs")).call();
        let reports = answer.and_then(|mut answer| answer.body_mut().read_json::<Vec<Report>>());
        let stopped =
            |report| StoppedJob { process: process.clone(), address: address.clone(), report };
        reports.unwrap_or_default().into_iter().map(stopped).collect()
    };
    processes.chunks(AT_ONCE_MAX).flat_map(|some| at_once(some, ask_one)).flatten().collect()
}
