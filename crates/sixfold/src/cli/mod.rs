//! The command tree. Each command's options and help text are in `commands/<noun>/args.rs`, and its group in
//! `--help` is in [`help`].

pub(crate) mod backup;
pub(crate) mod cluster;
mod cluster_name;
mod config_file;
pub(crate) mod delegated;
pub(crate) mod engine;
pub(crate) mod groups;
mod help;
pub(crate) mod master_key;
pub(crate) mod migration;
mod options;
#[cfg(test)]
mod reference;
pub(crate) mod security;

use clap::{Parser, Subcommand};
pub(crate) use cluster::ClusterArgs;
pub(crate) use cluster_name::{ClusterName, ClusterOption};
pub(crate) use config_file::parse;
pub(crate) use options::{
    DirArg, DirIsGiven, FileArg, ListArgs, Supervised, VolumeArgs, group_size, name_value,
};

use crate::commands::access::args::AccessCommand;
use crate::commands::access_key::args::AccessKeyCommand;
use crate::commands::agent::args::AgentArgs;
use crate::commands::api::args::ApiArgs;
use crate::commands::audit::args::AuditArgs;
use crate::commands::backup::args::BackupCommand;
use crate::commands::blue_green::args::BlueGreenCommand;
use crate::commands::cert::args::CertArgs;
use crate::commands::cluster::args::ClusterCommand;
use crate::commands::completions::args::{CompletionsArgs, ManArgs};
use crate::commands::compute::args::ComputeArgs;
use crate::commands::control::args::ControlArgs;
use crate::commands::dev::args::DevCommand;
use crate::commands::dns::args::DnsArgs;
use crate::commands::doctor::args::DoctorArgs;
use crate::commands::export::args::ExportArgs;
use crate::commands::failover::args::FailoverArgs;
use crate::commands::global::args::GlobalCommand;
use crate::commands::host::args::HostCommand;
use crate::commands::import::args::ImportArgs;
use crate::commands::init::args::InitArgs;
use crate::commands::insight::args::InsightArgs;
use crate::commands::join::args::JoinArgs;
use crate::commands::key::args::KeyCommand;
use crate::commands::node::args::NodeArgs;
use crate::commands::operation::args::OperationCommand;
use crate::commands::pod::args::PodArgs;
use crate::commands::replica::args::ReplicaCommand;
use crate::commands::restore::args::RestoreArgs;
use crate::commands::restore_all::args::RestoreAllArgs;
use crate::commands::router::args::RouterArgs;
use crate::commands::rules::args::RulesCommand;
use crate::commands::segment::args::SegmentCommand;
use crate::commands::services::args::ServicesCommand;
use crate::commands::settings::args::SettingsCommand;
use crate::commands::snapshot::args::SnapshotCommand;
use crate::commands::status::args::StatusArgs;
use crate::commands::upgrade::args::UpgradeArgs;
use crate::commands::verify_redo::args::VerifyRedoArgs;
use crate::commands::verify_volume::args::VerifyVolumeArgs;
use crate::commands::volume::args::VolumeCommand;

/// Aurora-style storage for stock PostgreSQL, MySQL and MariaDB: six copies in three zones, four to commit.
#[derive(Debug, Parser)]
#[command(
    name = "sixfold",
    version,
    help_template = help::template(),
    after_help = "Examples:
  sixfold dev up                     start a complete cluster on this machine
  sixfold status                     show its state
  sixfold dev kill c1                kill a storage node
  sixfold dev start c1               restart it

On three hosts:
  sixfold init --hosts 10.0.0.1,10.0.0.2,10.0.0.3     set up the first host
  sixfold join join.json                              set up each of the others
  sixfold cluster create orders --instances 2         create a database cluster
  sixfold doctor                                      check the installation

`sixfold help COMMAND` or `sixfold COMMAND --help` has a command's options and examples.
An installation starts its services by itself.
Sizes take a unit (64MB, 1.5GB, 8Gi), always a power of 1024. Durations take a unit too (500ms, 30s, 5m, 7d).
Addresses are HOST:PORT, with an IPv6 host in brackets: [::1]:7300.

Exit status: 0 success, 1 failure, 2 wrong usage."
)]
pub(crate) struct Cli {
    #[command(subcommand)]
    pub command: Command,
}

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Run a storage node, or list, drain and replace nodes.
    Node(NodeArgs),
    /// Run a database instance: a database server and its storage daemon.
    Compute(ComputeArgs),
    /// Run a host agent, which starts and stops this host's instances and endpoints.
    Agent(AgentArgs),
    /// Create, change, stop and delete database clusters on the hosts' agents.
    #[command(subcommand)]
    Cluster(ClusterCommand),
    /// Run the control plane.
    Control(ControlArgs),
    /// Run a router: stable writer and reader endpoints.
    Router(RouterArgs),
    /// Run the RDS API and the web console.
    Api(ApiArgs),
    /// Run a name server for the endpoints, give an installation its domain, or print the CA for clients.
    Dns(DnsArgs),
    /// Show whether each cluster is up, safe and backed up.
    Status(StatusArgs),
    /// Check an installation's health, and say how to correct what is wrong.
    Doctor(DoctorArgs),
    /// Find slow statements and blocking locks in an instance's history.
    Insight(InsightArgs),
    /// Promote a replica (planned switchover).
    Failover(FailoverArgs),
    /// Replicate a database into other regions, and move its primary between them.
    #[command(subcommand)]
    Global(GlobalCommand),
    /// Compare the pages in storage with those that the writer has cached, or with --all, every page.
    VerifyVolume(VerifyVolumeArgs),
    /// Replay WAL and compare the result with PostgreSQL's own page images.
    VerifyRedo(VerifyRedoArgs),
    /// Create, list, clone, rewind, upgrade, limit and delete volumes.
    #[command(subcommand)]
    Volume(VolumeCommand),
    /// Turn backup on, and show and verify backups.
    #[command(subcommand)]
    Backup(BackupCommand),
    /// Restore a backup into a new volume, as of any moment.
    Restore(RestoreArgs),
    /// Bring back every cluster of a lost installation from its backup.
    RestoreAll(RestoreAllArgs),
    /// Upgrade or change a copy of a cluster, test it, and switch to it.
    #[command(subcommand)]
    BlueGreen(BlueGreenCommand),
    /// List, resume and cancel restores, rewinds and other long operations.
    #[command(subcommand)]
    Operation(OperationCommand),
    /// Copy a stock server into a new volume, while it runs or from its directory.
    Import(ImportArgs),
    /// Write a volume to a data directory that a stock server starts on.
    Export(ExportArgs),
    /// Create, list and delete snapshots.
    #[command(subcommand)]
    Snapshot(SnapshotCommand),
    /// Create and rotate the master key of encryption at rest.
    #[command(subcommand)]
    Key(KeyCommand),
    /// Add, remove and list read replicas.
    #[command(subcommand)]
    Replica(ReplicaCommand),
    /// Verify the data on the storage nodes.
    #[command(subcommand)]
    Segment(SegmentCommand),
    /// Show a database's settings, or undo one that prevents startup.
    #[command(subcommand)]
    Settings(SettingsCommand),
    /// Give people access to some clusters, list who has access, and revoke it.
    #[command(subcommand)]
    Access(AccessCommand),
    /// Set and show the authentication rules that all clusters share.
    #[command(subcommand)]
    Rules(RulesCommand),
    /// Search the audit trail: who changed what, and when.
    Audit(AuditArgs),
    /// Create, list and delete the keys of the RDS API and the console.
    #[command(subcommand)]
    AccessKey(AccessKeyCommand),
    /// Create, renew and revoke the certificates that processes authenticate with.
    Cert(CertArgs),
    /// Set up the first host of an installation: certificates, etcd and services.
    Init(InitArgs),
    /// Set up another host of an installation.
    Join(JoinArgs),
    /// List, invite, drain and remove the hosts of an installation, and change their addresses and disks.
    #[command(subcommand)]
    Host(HostCommand),
    /// Restart whatever runs an old version of Sixfold or of a database server, while clients keep writing.
    Upgrade(UpgradeArgs),
    /// Run or stop a host's services without systemd.
    #[command(subcommand)]
    Services(ServicesCommand),
    /// Print a shell's completion script.
    Completions(CompletionsArgs),
    /// Write the manual pages.
    #[command(hide = true)]
    Man(ManArgs),
    /// Supervise the instance of a Kubernetes pod.
    #[command(hide = true)]
    Pod(PodArgs),
    /// Run a development cluster on this machine and inject failures.
    #[command(subcommand)]
    Dev(DevCommand),
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory as _;

    use super::*;
    use crate::commands::dev::args::SignalName;
    use crate::commands::node::args::NodeCommand;

    fn parse(line: &str) -> Result<Cli, clap::Error> {
        Cli::try_parse_from(line.split(' '))
    }

    #[test]
    fn the_command_line_is_consistent_and_every_command_has_help_with_an_example() {
        let mut root = Cli::command();
        root.clone().debug_assert();
        fn visit(command: &mut clap::Command) {
            let leaf = command.get_subcommands().next().is_none();
            let after = command.get_after_help().map(ToString::to_string).unwrap_or_default();
            assert!(!leaf || after.contains("Example"), "{} has no example", command.get_name());
            assert!(command.get_about().is_some(), "{} says nothing", command.get_name());
            command.get_subcommands_mut().filter(|c| c.get_name() != "help").for_each(visit);
        }
        visit(&mut root);
    }

    #[test]
    fn dev_up_takes_what_the_contract_says() {
        let line = "sixfold dev up --dir d --port 6000 --replicas 0 --group-size 8MB \
                    --az-latency 2 --cache-size 32MB --set fsync=on --set a=b=c";
        let line = line.split_whitespace().collect::<Vec<_>>().join(" ");
        let Command::Dev(DevCommand::Up(up)) = parse(&line).expect("valid").command else {
            panic!("another command");
        };
        assert_eq!((up.port, up.tuning.group_size), (Some(6000), Some(8 << 20)));
        assert_eq!(up.tuning.az_latency, Some(std::time::Duration::from_millis(2)));
        assert_eq!(up.tuning.cache_size, Some(32 << 20));
        assert_eq!(up.tuning.set[1], ("a".to_owned(), "b=c".to_owned()));
    }

    #[test]
    fn every_size_and_duration_option_takes_units() {
        fn visit(command: &clap::Command, seen: &mut usize) {
            for option in command.get_arguments() {
                let value =
                    match option.get_value_names().and_then(<[_]>::first).map(|n| n.as_str()) {
                        Some("SIZE") => "1.5Gi",
                        Some("DURATION") => "1m30s",
                        Some(unit @ ("SECONDS" | "MS" | "BYTES")) => {
                            panic!("{option} takes only {unit}")
                        }
                        _ => continue,
                    };
                let alone = clap::Arg::new("value").value_parser(option.get_value_parser().clone());
                let parsed = clap::Command::new("x").arg(alone).try_get_matches_from(["x", value]);
                assert!(parsed.is_ok(), "{:?} refuses {value}", option.get_id());
                *seen += 1;
            }
            command.get_subcommands().for_each(|command| visit(command, seen));
        }
        let mut seen = 0;
        visit(&Cli::command(), &mut seen);
        assert!(seen > 20, "{seen}");
    }

    #[test]
    fn addresses_are_passed_on_in_the_form_that_their_users_need() {
        let line = "sixfold compute --name w --dir d --control http://[::1]:1/ --listen [::1],db1";
        let Command::Compute(args) = parse(line).expect("valid").command else { panic!("{line}") };
        assert_eq!((&*args.control, &*args.listen), ("[::1]:1", "::1,db1"));
        let line = "sixfold control --dir d --etcd a:2379,http://[::1]:2379/";
        let Command::Control(args) = parse(line).expect("valid").command else { panic!("{line}") };
        assert_eq!(args.etcd.as_deref(), Some("http://a:2379,http://[::1]:2379"));
    }

    #[test]
    fn kill_sends_kill_unless_told_otherwise() {
        for (line, signal) in [
            ("sixfold dev kill a1", SignalName::Kill),
            ("sixfold dev kill a1 --signal STOP", SignalName::Stop),
            ("sixfold dev kill --signal CONT a1 --dir d", SignalName::Cont),
            ("sixfold dev kill writer --signal term", SignalName::Term),
        ] {
            let Command::Dev(DevCommand::Kill(kill)) = parse(line).expect("valid").command else {
                panic!("another command");
            };
            assert_eq!(kill.signal, signal, "{line}");
        }
    }

    #[test]
    fn node_runs_one_or_does_something_with_those_that_run() {
        let run = parse("sixfold node --name a1 --az a --listen x:1 --control y --dir d");
        let Command::Node(args) = run.expect("valid").command else { panic!("another command") };
        assert!(args.command.is_none() && args.name.is_some() && args.dir.is_some());
        let list = parse("sixfold node list --json --dir d").expect("valid").command;
        let Command::Node(args) = list else { panic!("another command") };
        assert!(matches!(args.command, Some(NodeCommand::List(_))));
    }

    #[test]
    fn wrong_usage_is_refused_with_status_two() {
        for line in [
            "sixfold",
            "sixfold dev up --no-such-flag",
            "sixfold dev up --port 65535",
            "sixfold dev kill",
            "sixfold dev kill a1 --signal HUP",
            "sixfold dev up --group-size big",
            "sixfold dev up --set nonsense",
            "sixfold volume create",
            "sixfold volume limit main much",
            "sixfold node --name A1 --az a --listen x:1 --control y --dir d",
            "sixfold node",
            "sixfold node drain",
            "sixfold status --control https://db1:7300",
            "sixfold control --dir d --etcd db1",
            "sixfold compute --name w --dir d --control x --listen 10.0.0.1:5432",
            "sixfold router --control x",
            "sixfold router --control x --custom 1:1=",
        ] {
            assert_eq!(parse(line).expect_err(line).exit_code(), 2, "{line}");
        }
    }

    #[test]
    fn a_directory_that_is_given_counts_even_if_it_is_the_default() {
        let is_given = |line| match parse(line).expect("valid").command {
            Command::Cert(args) => args.dir_is_given.0,
            _ => panic!("another command"),
        };
        assert!(is_given("sixfold cert list --dir ./sixfold-tls"));
        assert!(!is_given("sixfold cert list"));
    }

    #[test]
    fn version_and_help_succeed() {
        assert_eq!(parse("sixfold --version").expect_err("prints").exit_code(), 0);
        assert_eq!(parse("sixfold dev up --help").expect_err("prints").exit_code(), 0);
    }
}
