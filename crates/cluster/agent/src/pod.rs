//! What the Kubernetes operator and the supervisor in an instance's pod say to each other. During an upgrade they are
//! of different releases, so fields may only be added.

use registry::{InstanceAction, InstanceReport, ParametersReport};
use serde::{Deserialize, Serialize};

use crate::machine::Instance;

/// The supervisor's port. The daemon serves its metrics on the next one, and the log on the one after that.
pub const PORT: u16 = 7500;
/// Takes a [`Task`], and answers with the latest [`Report`].
pub const PATH: &str = "/task";

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Task {
    pub instance: Instance,
    pub action: InstanceAction,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Report {
    pub instance: InstanceReport,
    pub parameters: Option<ParametersReport>,
}
