//! The choice of database engine, for the commands that start instances or routers.

use clap::ValueEnum;
use registry::EngineVersion;
use serde::{Deserialize, Serialize};

/// A database engine.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, ValueEnum, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum EngineName {
    /// PostgreSQL.
    #[default]
    #[value(alias = "postgres", alias = "aurora-postgresql")]
    Postgresql,
    /// MariaDB 10.11.
    #[value(alias = "mariadb", alias = "aurora-mysql")]
    Mysql,
}

impl EngineName {
    /// The engine that a volume belongs to.
    pub fn of(recorded: &EngineVersion) -> EngineName {
        if recorded.name == mysql::engine().name {
            EngineName::Mysql
        } else {
            EngineName::Postgresql
        }
    }

    pub fn is_postgresql(&self) -> bool {
        *self == EngineName::Postgresql
    }

    /// Where the administrator connects.
    pub fn url(self, address: &str) -> String {
        match self {
            EngineName::Postgresql => format!("postgres://postgres@{address}/postgres"),
            EngineName::Mysql => format!("mysql://root@{address}/"),
        }
    }
}
