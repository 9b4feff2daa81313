//! Options and help of `sixfold cluster`.

use std::path::PathBuf;
use std::time::Duration;

use admin::backups::Retention;
use clap::{Args, Subcommand};
use input::duration;

use crate::cli::backup::own_retention;
use crate::cli::{ListArgs, name_value};
use crate::commands::agent::args::name;

#[derive(Debug, Subcommand)]
pub(crate) enum ClusterCommand {
    /// Create a cluster: a volume, its endpoints and its first instances.
    #[command(after_help = "Examples:
  sixfold cluster create orders
  sixfold cluster create orders --instances 3 --class db.r6g.large --user app --database orders
  sixfold cluster create preview --auto-pause 5m
  sixfold cluster create shop --locale de_DE.UTF-8
  sixfold volume clone main test && sixfold cluster create test --existing-volume

Without a password, one is generated and printed once. In a development cluster, that happens only with --user or
--database; otherwise everybody on this machine may log in.")]
    Create(CreateArgs),
    /// List the clusters.
    #[command(after_help = "Example:
  sixfold cluster list --json")]
    List(ListArgs),
    /// Show a cluster's endpoints and instances.
    #[command(after_help = "Example:
  sixfold cluster show orders")]
    Show(ShowArgs),
    /// Change a cluster's parameters, class, auto-pause, write forwarding, backup retention or master password.
    #[command(after_help = "Examples:
  sixfold cluster modify orders --set work_mem=64MB --unset max_connections
  sixfold cluster modify preview --no-auto-pause
  sixfold cluster modify orders --backup-retention 30d
  sixfold cluster modify orders --declare orders.toml
  sixfold cluster modify orders --password-file new-password.txt

`sixfold cluster show` marks the instances that need a reboot for a parameter.")]
    Modify(ModifyArgs),
    /// Stop all instances of a cluster; its data stays.
    #[command(after_help = "Example:
  sixfold cluster stop orders")]
    Stop(Target),
    /// Start a stopped or paused cluster.
    #[command(after_help = "Example:
  sixfold cluster start orders")]
    Start(Target),
    /// Delete a cluster with its instances, endpoints and volume.
    #[command(after_help = "Examples:
  sixfold cluster delete preview --yes
  sixfold cluster delete preview --yes --delete-backup
  sixfold cluster delete orders --keep-volume

Without --delete-backup, the backup stays until `sixfold backup delete`.")]
    Delete {
        #[command(flatten)]
        target: Target,
        /// Keep the volume and its data.
        #[arg(long)]
        keep_volume: bool,
        /// Delete its backup too, except for its snapshots. If that is interrupted, run the command again.
        #[arg(long, conflicts_with_all = ["keep_volume", "no_wait"])]
        delete_backup: bool,
        /// Confirm that the data is to be deleted.
        #[arg(long, required_unless_present = "keep_volume")]
        yes: bool,
    },
    /// Add an instance; it becomes a replica if there is a writer.
    #[command(after_help = "Examples:
  sixfold cluster add-instance orders
  sixfold cluster add-instance orders reports --az c --tier 15 --set max_standby_streaming_delay=-1")]
    AddInstance {
        #[command(flatten)]
        target: Target,
        /// Instance name [default: the cluster's, with a number; in a development cluster's `main`, the next local-N].
        #[arg(value_parser = name)]
        instance: Option<String>,
        /// Availability zone [default: the one with the fewest instances of the cluster].
        #[arg(long)]
        az: Option<String>,
        /// Failover priority, 0 to 15; the lowest tier is promoted first [default: 1].
        #[arg(long, value_parser = clap::value_parser!(u8).range(0..=15))]
        tier: Option<u8>,
        /// Its class, such as db.r6g.large [default: that of the cluster's first instance].
        #[arg(long)]
        class: Option<String>,
        /// Set a parameter on this instance, overriding the cluster's; may be repeated.
        #[arg(long, value_name = "NAME=VALUE", value_parser = name_value)]
        set: Vec<(String, String)>,
    },
    /// Change one instance's class, or its own parameters, which override the cluster's.
    #[command(after_help = "Examples:
  sixfold cluster modify-instance orders reports --set sixfold.replica_hold_time=12h
  sixfold cluster modify-instance orders reports --unset sixfold.replica_hold_time
  sixfold cluster modify-instance orders reports --class db.r6g.xlarge")]
    ModifyInstance {
        #[command(flatten)]
        instance: InstanceArgs,
        /// Set a parameter; may be repeated.
        #[arg(long, value_name = "NAME=VALUE", value_parser = name_value, required_unless_present_any = ["unset", "class"])]
        set: Vec<(String, String)>,
        /// Remove one of its own parameters; may be repeated.
        #[arg(long, value_name = "NAME")]
        unset: Vec<String>,
        /// Its class, such as db.r6g.large; a change takes effect at its next reboot.
        #[arg(long)]
        class: Option<String>,
    },
    /// Remove an instance; if it is the writer, a replica is promoted.
    #[command(after_help = "Example:
  sixfold cluster remove-instance orders reports")]
    RemoveInstance(InstanceArgs),
    /// Restart an instance; a writer stays the writer.
    #[command(after_help = "Example:
  sixfold cluster reboot orders orders-2

After a change that needs a reboot, reboot the replicas first and the writer last. Begin with the writer only if you
have lowered the class, or a setting such as max_connections that must be at least as high on a replica.")]
    Reboot(InstanceArgs),
    /// Add a custom endpoint, or change its instances.
    #[command(after_help = "Examples:
  sixfold cluster set-endpoint orders analytics --members reports
  sixfold cluster set-endpoint orders web --exclude reports --replicas-only")]
    SetEndpoint {
        #[command(flatten)]
        endpoint: EndpointArgs,
        /// Route only to these instances [default: all].
        #[arg(long, value_name = "INSTANCE", value_delimiter = ',', value_parser = name)]
        members: Vec<String>,
        /// Never route to these instances.
        #[arg(long, value_name = "INSTANCE", value_delimiter = ',', value_parser = name)]
        exclude: Vec<String>,
        /// Never route to the writer.
        #[arg(long)]
        replicas_only: bool,
    },
    /// Remove a custom endpoint.
    #[command(after_help = "Example:
  sixfold cluster remove-endpoint orders analytics")]
    RemoveEndpoint(EndpointArgs),
    /// List the hosts that can run instances, with their zones, addresses and engines.
    #[command(after_help = "Example:
  sixfold cluster hosts

This is what the agents have registered, also in a development cluster. For the versions and services of an
installation's hosts, see `sixfold host list`.")]
    Hosts(ListArgs),
}

#[derive(Debug, Args)]
pub(crate) struct ShowArgs {
    /// Cluster name.
    #[arg(value_name = "CLUSTER", value_parser = name)]
    pub name: String,
    #[command(flatten)]
    pub list: ListArgs,
}

/// The cluster that a command changes.
#[derive(Debug, Args)]
pub(crate) struct Target {
    #[command(flatten)]
    pub of: ShowArgs,
    /// Return once the request is stored, without waiting for its effect.
    #[arg(long)]
    pub no_wait: bool,
}

/// An instance of a cluster.
#[derive(Debug, Args)]
pub(crate) struct InstanceArgs {
    #[command(flatten)]
    pub target: Target,
    /// Instance name.
    #[arg(value_name = "NAME", value_parser = name)]
    pub part: String,
}

/// An endpoint of a cluster.
#[derive(Debug, Args)]
pub(crate) struct EndpointArgs {
    #[command(flatten)]
    pub target: Target,
    /// Endpoint name.
    #[arg(value_name = "NAME", value_parser = name)]
    pub part: String,
}

/// What can be set at creation and changed later.
#[derive(Debug, Args)]
pub(crate) struct Settings {
    /// Master user, a superuser [default: postgres, or root for MySQL].
    #[arg(long)]
    pub user: Option<String>,
    /// File with the master user's password, or - for standard input.
    #[arg(long, value_name = "FILE")]
    pub password_file: Option<PathBuf>,
    /// Set a parameter of the database server; may be repeated.
    #[arg(long, value_name = "NAME=VALUE", value_parser = name_value)]
    pub set: Vec<(String, String)>,
    /// Class of all instances, such as db.t4g.medium; a change takes effect at each one's next reboot.
    #[arg(long)]
    pub class: Option<String>,
    /// Stop the instances after this long without a client, until the next one connects.
    #[arg(long, value_name = "DURATION", value_parser = duration::seconds)]
    pub auto_pause: Option<Duration>,
    /// Let replicas accept writes and forward them to the writer; a change restarts them one at a time.
    #[arg(long, value_name = "on|off", ignore_case = true, hide_possible_values = true,
        value_parser = clap::builder::BoolishValueParser::new())]
    pub write_forwarding: Option<bool>,
    /// How far back any moment can be restored, such as 30d, or `default` for the installation's retention.
    #[arg(long, value_name = "DURATION", value_parser = own_retention)]
    pub backup_retention: Option<Retention>,
    /// Add the endpoints pooled-writer and pooled-reader, on which clients share server connections.
    #[arg(long, value_name = "on|off", ignore_case = true, hide_possible_values = true,
        value_parser = clap::builder::BoolishValueParser::new())]
    pub pooler: Option<bool>,
    /// Server connections of each pooled endpoint, or 0 for the default: 90% of what max_connections allows.
    #[arg(long, value_name = "N")]
    pub pooler_connections: Option<u32>,
    /// TOML file with the roles, databases and authentication rules to keep; it replaces the last one.
    #[arg(long, value_name = "FILE")]
    pub declare: Option<PathBuf>,
}

#[derive(Debug, Args)]
pub(crate) struct CreateArgs {
    #[command(flatten)]
    pub target: Target,
    /// Number of instances, spread across the zones; the first is the writer.
    #[arg(long, value_name = "N", default_value_t = 1, value_parser = clap::value_parser!(u8).range(0..=16))]
    pub instances: u8,
    /// Database engine; `sixfold cluster hosts` lists those that are installed.
    #[arg(long, default_value = admin::engines::EngineRef::default().profile().name)]
    pub engine: String,
    /// Its major version [default: the oldest that is installed].
    #[arg(long, value_name = "VERSION")]
    pub engine_version: Option<String>,
    /// Port of the endpoints [default: the engine's usual port, or the next free one].
    #[arg(long, value_parser = clap::value_parser!(u16).range(1..))]
    pub port: Option<u16>,
    /// Create this database for the master user.
    #[arg(long)]
    pub database: Option<String>,
    /// Locale, as for initdb; it must be installed on every host [default: C.UTF-8].
    #[arg(long, value_name = "NAME")]
    pub locale: Option<String>,
    /// Encoding, as for initdb [default: the locale's].
    #[arg(long, value_name = "NAME")]
    pub encoding: Option<String>,
    /// Collate with this ICU locale.
    #[arg(long, value_name = "NAME")]
    pub icu_locale: Option<String>,
    /// Use the existing volume of this name, such as a clone or a restore. Its users and passwords stay.
    #[arg(long, conflicts_with_all = ["engine", "engine_version"])]
    pub existing_volume: bool,
    #[command(flatten)]
    pub settings: Settings,
}

#[derive(Debug, Args)]
pub(crate) struct ModifyArgs {
    #[command(flatten)]
    pub target: Target,
    #[command(flatten)]
    pub settings: Settings,
    /// Remove a parameter, also an inherited one; may be repeated.
    #[arg(long, value_name = "NAME")]
    pub unset: Vec<String>,
    /// Turn auto-pause off.
    #[arg(long, conflicts_with = "auto_pause")]
    pub no_auto_pause: bool,
    /// Remove stored options that this release cannot read, which have made the cluster fail.
    #[arg(long)]
    pub drop_unreadable: bool,
}
