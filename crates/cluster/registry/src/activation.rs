//! Whether a volume is a copy whose background work is held, and the request that ends this.
//!
//! The state is stored in the volume. Its writer reports it, and gets an operator's request in the answer.

use serde::{Deserialize, Serialize};
use types::VolumeId;

use crate::client::BEAT_TIMEOUT;
use crate::{Client, Error};

/// Whether a volume's subscriptions, scheduled jobs and other background workers may run.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum ActivationState {
    /// They run.
    #[default]
    Active,
    /// A new copy. They are held until its writer has found out whether it has any.
    Checking,
    /// They are held until the copy is activated. A state of a later release counts as this one.
    #[serde(other)]
    Inactive,
}

/// A volume's [`ActivationState`], with the details.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Activation {
    /// The state.
    pub state: ActivationState,
    /// What is held, such as `subscription orders`.
    #[serde(default)]
    pub held: Vec<String>,
    /// Why the check or the activation has not finished, or what a setting keeps from running all the same.
    #[serde(default)]
    pub problem: Option<String>,
}

impl Activation {
    /// Without details.
    #[must_use]
    pub fn new(state: ActivationState) -> Activation {
        Activation { state, held: Vec::new(), problem: None }
    }

    /// Whether nothing is held.
    #[must_use]
    pub fn is_active(&self) -> bool {
        self.state == ActivationState::Active
    }

    /// One line on what is held in volume `name` and how to activate it; `None` if it is active.
    #[must_use]
    pub fn notice(&self, name: &str) -> Option<String> {
        let held = match (self.state, &self.problem) {
            (ActivationState::Active, _) => return None,
            (ActivationState::Inactive, _) => self.held.join(", "),
            (_, None) => "all background work, until it has been checked".to_owned(),
            (_, Some(problem)) => format!("all background work ({problem})"),
        };
        Some(format!(
            "volume {name} is an inactive copy; held: {held}; to start that, run `sixfold volume activate {name}`"
        ))
    }
}

/// What a writer reports.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct ActivationReport {
    /// The writer's epoch.
    pub epoch: u64,
    /// Its volume's state.
    #[serde(flatten)]
    pub activation: Activation,
}

impl ActivationReport {
    /// The report of the writer of `epoch`.
    #[must_use]
    pub fn new(epoch: u64, activation: Activation) -> ActivationReport {
        ActivationReport { epoch, activation }
    }
}

/// What the control plane knows of a volume's activation.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct ActivationView {
    /// The last report that this leader has heard.
    pub reported: Option<Activation>,
    /// Whether that is recent, and from the writer of the current epoch.
    pub is_current: bool,
    /// Whether an operator is waiting for the volume's activation.
    pub is_requested: bool,
    /// The [`crate::Region::membership`] ids, separated by spaces, of every global database that has gone on without
    /// this volume's region.
    pub ended_membership: Option<String>,
}

impl Client {
    /// What is known of a volume's activation.
    ///
    /// # Errors
    /// When there is no answer. A control plane of 0.2.0 or older refuses.
    pub fn activation(&self, volume: VolumeId) -> Result<ActivationView, Error> {
        self.get(&format!("/volumes/{volume}/activation"))
    }

    /// Sends a writer's report.
    ///
    /// # Errors
    /// The same; `Fenced` when its epoch is over.
    pub fn report_activation(
        &self,
        volume: VolumeId,
        report: &ActivationReport,
    ) -> Result<ActivationView, Error> {
        self.send(&format!("/volumes/{volume}/activation"), report, BEAT_TIMEOUT)
    }

    /// Asks the volume's writer to activate it. The request lapses within seconds unless it is repeated.
    ///
    /// # Errors
    /// As [`Client::activation`].
    pub fn request_activation(&self, volume: VolumeId) -> Result<ActivationView, Error> {
        self.post(&format!("/volumes/{volume}/activate"), &serde_json::json!({}))
    }
}
