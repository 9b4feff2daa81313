//! The record of this region's membership of a global database. Its changes are decided in [`crate::roles`].

use registry::{GlobalConfig, KeptVolume, Region, text};
use serde::{Deserialize, Serialize};
use types::{Lsn, VolumeId};

/// A region's role, or the step of a change of role that it is in.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "phase", rename_all = "snake_case")]
pub enum Phase {
    /// Instances may write.
    Primary,
    /// No instance may open the volume, and its writer is told to retire.
    Draining {
        /// The next primary.
        to: String,
    },
    /// The volume is fenced, and the next primary catches up with its end.
    Sealing {
        /// The next primary.
        to: String,
    },
    /// The follower appends the primary's log.
    Following,
    /// The volume is fenced for a failover; its end will begin a term.
    Promoting {
        /// That term's number.
        number: u64,
        /// The conflicting terms that it decides against.
        overrules: Vec<String>,
    },
    /// The volume is fenced, to compare its end with the fork.
    Rejoining {
        /// Its log is part of the database up to here.
        #[serde(with = "text")]
        fork: Lsn,
    },
    /// The volume is independent. The record stays to tell regions that were away.
    Detached,
}

/// What a control plane stores of a global database.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Membership {
    /// The newest version known.
    pub config: GlobalConfig,
    /// This region, as it joined.
    pub own: Region,
    /// Its volume.
    #[serde(with = "text")]
    pub volume: VolumeId,
    /// Its role.
    #[serde(flatten)]
    pub phase: Phase,
    /// Rises with every change of phase or volume.
    pub generation: u64,
    /// Whether a secondary has confirmed the current term's log.
    pub protected: bool,
    /// Volumes that were set aside.
    pub kept: Vec<KeptVolume>,
    /// A recent [`registry::RegionStatus::safe_before_us`], for after a restart.
    pub safe_before_us: Option<i64>,
}

impl Phase {
    /// Whether the follower holds the volume.
    #[must_use]
    pub fn is_held(&self) -> bool {
        !matches!(self, Phase::Primary | Phase::Draining { .. } | Phase::Detached)
    }

    /// Whether the region serves the log of the current term.
    #[must_use]
    pub fn sends(&self) -> bool {
        matches!(self, Phase::Primary | Phase::Draining { .. } | Phase::Sealing { .. })
    }

    /// The target of a switchover.
    #[must_use]
    pub fn switching_to(&self) -> Option<&str> {
        match self {
            Phase::Draining { to } | Phase::Sealing { to } => Some(to),
            _ => None,
        }
    }
}

impl Membership {
    /// Whether another region is the primary.
    pub(crate) fn is_secondary(&self) -> bool {
        self.config.primary() != self.own.name
    }

    /// The record without its RPO, which changes all the time.
    pub(crate) fn kept_on_nodes(&self) -> Membership {
        Membership { safe_before_us: None, ..self.clone() }
    }
}
