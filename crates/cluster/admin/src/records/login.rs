//! A cluster's master user and database. A copy or a secondary has them from its source, with the data.

use registry::annotations::{Edits, INHERITED_DATABASE, INHERITED_MASTER};
use registry::{DbCluster, EngineVersion};
use serde::{Deserialize, Serialize};

use crate::cluster_settings::master_name;

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Login {
    /// `None` if no password was ever set through the control plane.
    master_user: Option<String>,
    pub database: Option<String>,
}

impl Login {
    pub fn of(cluster: &DbCluster) -> Login {
        Login {
            master_user: master_name(cluster).map(str::to_owned),
            database: cluster.database.clone().or(INHERITED_DATABASE.get(&cluster.annotations)),
        }
    }

    pub fn has_master(&self) -> bool {
        self.master_user.is_some()
    }

    /// The master user, or else the engine's own administrator.
    pub fn user(&self, engine: &EngineVersion) -> &str {
        self.master_user.as_deref().unwrap_or(engine.profile().superuser)
    }

    /// The annotations of a copy.
    #[must_use]
    pub fn edits(self) -> Edits {
        [INHERITED_MASTER.edit(self.master_user), INHERITED_DATABASE.edit(self.database)].into()
    }
}
