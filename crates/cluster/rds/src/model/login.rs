//! A cluster's master user and database. A copy or a secondary has them from its source, with the data.

use registry::{ClusterSpec, DbCluster, EngineVersion};
use serde::{Deserialize, Serialize};

use super::notes::{DATABASE, INHERITED_MASTER};

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Login {
    /// `None` if no password was ever set through the control plane.
    master_user: Option<String>,
    pub database: Option<String>,
}

impl Login {
    pub fn of(cluster: &DbCluster) -> Login {
        Login {
            master_user: admin::clusters::master_name(cluster).map(str::to_owned),
            database: cluster.database.as_ref().or(cluster.annotations.get(DATABASE)).cloned(),
        }
    }

    pub fn has_master(&self) -> bool {
        self.master_user.is_some()
    }

    /// The master user, or else the engine's own administrator.
    pub fn user(&self, engine: &EngineVersion) -> &str {
        self.master_user.as_deref().unwrap_or(engine.profile().superuser)
    }

    /// Notes both in the request for a copy.
    pub fn pass_to(self, spec: &mut ClusterSpec) {
        for (note, value) in [(INHERITED_MASTER, self.master_user), (DATABASE, self.database)] {
            spec.annotations.extend(value.map(|value| (note.to_owned(), value)));
        }
    }
}
