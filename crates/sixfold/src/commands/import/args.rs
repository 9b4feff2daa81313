//! Options and help of `sixfold import`.

use clap::Args;

use crate::cli::migration::{MigrationArgs, ProgramArgs};
use crate::cli::{ListArgs, group_size};

/// It has no `Debug` of its own, as a URL may hold a password.
#[derive(Clone)]
pub(crate) struct Source(pub String);

impl std::fmt::Debug for Source {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Source")
    }
}

#[derive(Debug, Args)]
#[command(after_help = "Examples:
  sixfold import --from postgres://admin@db1 --replace             copy, then follow the WAL
  sixfold import --from postgres://admin@db1 --replace --cutover   once its clients have stopped: serve it as `main`
  sixfold import --from /var/lib/postgresql/15/main --volume shop --port 6000
  sixfold import --from postgres://admin@db1 --volume shop --check --control 10.0.0.1:7300
  sixfold import --from postgres://admin@db1 --volume shop --logical --engine-version 18
  sixfold import --from mysql://admin@db2 --volume wiki
  sixfold import --from mysql://admin@db2 --volume wiki --cutover --compare-again

Copies a whole database server into a new volume. Run it on a host that has the server and the extensions that will serve
the volume. An interrupted import resumes when it is run again, and repeating a finished cutover is refused.

PostgreSQL is copied physically, and keeps its major version. The role needs REPLICATION.
Put its password into PGPASSWORD or ~/.pgpass, where `ps` does not show it.

With --logical it copies by logical replication instead: from PostgreSQL 13 or later, also on RDS, Aurora or Cloud SQL,
into the same or a later version. The role must also be a member of the tables' owners.

A MariaDB or MySQL server is dumped with its accounts, followed through its binary log, and compared with the copy.
Its password goes into MYSQL_PWD.")]
pub(crate) struct ImportArgs {
    /// A running server, as a postgres:// or mysql:// URL or a libpq connection string, or a stopped PostgreSQL's data directory.
    #[arg(long, value_name = "SOURCE", env = "SIXFOLD_IMPORT_FROM", hide_env_values = true,
        value_parser = |text: &str| Ok::<_, String>(Source(text.to_owned())))]
    pub from: Source,
    /// Name of the new volume.
    #[arg(long, alias = "name", default_value = "main")]
    pub volume: String,
    /// If that volume exists, move its instances and endpoints to the import, and keep it as NAME.before-N.
    #[arg(long)]
    pub replace: bool,
    /// With --cutover: replace even a volume that was imported earlier. Whatever has been written to it since is not in the new import.
    #[arg(long, requires = "replace")]
    pub again: bool,
    /// Copy by logical replication, which needs no superuser and no access to the source's files.
    #[arg(long, conflicts_with = "source_stopped")]
    pub logical: bool,
    /// With --logical: PostgreSQL's major version of the new volume [default: the oldest installed one that is not older
    /// than the source or the replaced volume].
    #[arg(long, value_name = "VERSION", alias = "pg-version", requires = "logical")]
    pub engine_version: Option<pgwal::Version>,
    /// With --logical: how many tables to copy, index or compare at once [default: 4].
    #[arg(long, value_name = "N", requires = "logical", value_parser = clap::value_parser!(u8).range(1..=64))]
    pub jobs: Option<u8>,
    /// Finish the import, provided that the source has stopped writing. It takes over from a running `sixfold import`, and
    /// does a whole import if none has begun.
    #[arg(long, group = "step")]
    pub cutover: bool,
    /// The source was shut down while the import followed it, and has not run since.
    #[arg(long, requires = "cutover")]
    pub source_stopped: bool,
    /// For MariaDB, MySQL and --logical: compare every table again while writes are stopped, which also finds changes that bypassed the source's log.
    #[arg(long, requires = "cutover")]
    pub compare_again: bool,
    /// For MariaDB, MySQL and --logical: do not compare the tables of the copy with the source.
    #[arg(long, conflicts_with_all = ["compare_again", "check", "cancel"])]
    pub no_compare: bool,
    /// Run the checks and change nothing.
    #[arg(long, group = "step")]
    pub check: bool,
    /// Delete an unfinished import, and drop its replication slots and publications on the source.
    #[arg(long, group = "step")]
    pub cancel: bool,
    /// In a development cluster: serve the finished volume on this port, as `sixfold dev serve` does.
    #[arg(long, conflicts_with_all = ["replace", "control", "config"], value_parser = clap::value_parser!(u16).range(1..))]
    pub port: Option<u16>,
    /// Size of a protection group [default: that of the replaced volume, or 10GB].
    #[arg(long, value_name = "SIZE", value_parser = group_size)]
    pub group_size: Option<u64>,
    #[command(flatten)]
    pub migration: MigrationArgs,
    #[command(flatten)]
    pub programs: ProgramArgs,
    #[command(flatten)]
    pub to: ListArgs,
}
