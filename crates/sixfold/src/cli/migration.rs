//! Options that `import`, `export` and `volume upgrade` share.

use std::path::PathBuf;
use std::sync::{Arc, Mutex};

use admin::FrontEnd;
use admin::migration::{Check, Context};
use clap::{Args, ValueEnum};
use registry::Client;

use super::ClusterArgs;
use crate::output::say;
use system::privileges::{User, is_root};
use system::signals;

/// Who owns data directories, and which checks may fail.
#[derive(Debug, Args)]
pub(crate) struct MigrationArgs {
    /// Only warn if this check fails; may be repeated.
    #[arg(long, value_enum, value_name = "CHECK", ignore_case = true, value_delimiter = ',')]
    pub ignore: Vec<CheckName>,
    #[command(flatten)]
    pub owner: UserArgs,
}

/// Who owns data directories.
#[derive(Debug, Args)]
pub(crate) struct UserArgs {
    /// When started as root: the operating system user who runs the database's programs and owns their files.
    #[arg(long, default_value = "postgres")]
    pub user: String,
}

/// Where PostgreSQL's programs are, and where they work.
#[derive(Debug, Args)]
pub(crate) struct ProgramArgs {
    /// Directory of PostgreSQL's programs; other versions are looked for in the usual places.
    #[arg(long, value_name = "DIR", env = "SIXFOLD_PG_BIN")]
    pub pg_bin: Option<PathBuf>,
    /// Where temporary data directories go [default: $TMPDIR or /tmp].
    #[arg(long, value_name = "DIR")]
    pub work_dir: Option<PathBuf>,
}

/// A check that can be overridden.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum CheckName {
    /// Locales, and the versions of glibc and ICU.
    #[value(alias = "collation", alias = "locales")]
    Collations,
    /// Extensions and libraries.
    #[value(alias = "extension")]
    Extensions,
    /// Free space.
    Space,
    /// In a logical import: tables without a replica identity.
    #[value(alias = "identity")]
    Identities,
    /// In a logical import: DDL on the source since the schema was copied.
    Ddl,
}

impl UserArgs {
    /// Finds the cluster.
    pub fn context(
        &self,
        cluster: &ClusterArgs,
        programs: Option<&ProgramArgs>,
    ) -> anyhow::Result<Context> {
        let mut context =
            Context::new(Client::new(&cluster.control_address()?), say, || signals::requests() > 0);
        if cluster.deployment()?.is_none() {
            context.nodes_per_disk = types::COPIES as u64;
        }
        if is_root() {
            context.user = User::find(&self.user).map(|user| Some((user.uid, user.gid)))?;
        }
        if let Some(ProgramArgs { pg_bin, work_dir }) = programs {
            context.pg_bin = pg_bin.as_ref().map(std::path::absolute).transpose()?;
            context.work_dir = work_dir.clone().unwrap_or(context.work_dir);
        }
        Ok(context)
    }
}

impl MigrationArgs {
    /// Finds the cluster. From here on, SIGINT and SIGTERM end the command in order.
    pub fn context(
        &self,
        cluster: &ClusterArgs,
        programs: Option<&ProgramArgs>,
    ) -> anyhow::Result<Context> {
        let mut context = self.owner.context(cluster, programs)?;
        let check = |name: &CheckName| match name {
            CheckName::Collations => Check::Collations,
            CheckName::Extensions => Check::Extensions,
            CheckName::Space => Check::Space,
            CheckName::Identities => Check::Identities,
            CheckName::Ddl => Check::Ddl,
        };
        context.ignored = self.ignore.iter().map(check).collect();
        signals::install().map(|()| context)
    }
}

/// This command, as one that runs upgrades with this context. Without one, an upgrade fails with that error.
pub(crate) fn front_end(control: &Client, context: anyhow::Result<Context>) -> FrontEnd {
    let context = Mutex::new(context.map_err(|error| format!("{error:#}")));
    let mut front = FrontEnd::command(control);
    front.context = Some(Arc::new(move || env::lock(&context).clone().map_err(anyhow::Error::msg)));
    front
}
