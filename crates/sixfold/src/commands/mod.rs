//! One folder per command. `args.rs` has its options and help text, `mod.rs` runs it.

pub(crate) mod access;
pub(crate) mod access_key;
pub(crate) mod agent;
pub(crate) mod api;
pub(crate) mod audit;
pub(crate) mod backup;
pub(crate) mod blue_green;
pub(crate) mod cert;
pub(crate) mod cluster;
pub(crate) mod completions;
pub(crate) mod compute;
pub(crate) mod control;
pub(crate) mod dev;
pub(crate) mod dns;
pub(crate) mod doctor;
pub(crate) mod export;
pub(crate) mod failover;
pub(crate) mod global;
pub(crate) mod host;
pub(crate) mod import;
pub(crate) mod init;
pub(crate) mod insight;
pub(crate) mod join;
pub(crate) mod key;
pub(crate) mod node;
pub(crate) mod operation;
pub(crate) mod pod;
pub(crate) mod replica;
pub(crate) mod restore;
pub(crate) mod restore_all;
pub(crate) mod router;
pub(crate) mod rules;
pub(crate) mod segment;
mod service;
pub(crate) mod services;
pub(crate) mod settings;
pub(crate) mod snapshot;
pub(crate) mod status;
pub(crate) mod upgrade;
pub(crate) mod verify_redo;
pub(crate) mod verify_volume;
pub(crate) mod volume;

use std::process::ExitCode;

use crate::cli::Command;

/// Runs a command.
pub(crate) fn run(command: Command) -> anyhow::Result<ExitCode> {
    match command {
        Command::VerifyVolume(args) => return Ok(verify_volume::run(&args)),
        Command::Segment(command) => return Ok(segment::run(&command)),
        Command::VerifyRedo(args) => return Ok(verify_redo::run(&args)),
        Command::Doctor(args) => return Ok(doctor::run(&args)),
        Command::Node(args) => node::run(args),
        Command::Compute(args) => compute::run(args),
        Command::Agent(args) => agent::run(args),
        Command::Pod(args) => pod::run(args),
        Command::Cluster(command) => cluster::run(command),
        Command::Init(args) => init::run(&args),
        Command::Join(args) => join::run(&args),
        Command::Host(command) => host::run(&command),
        Command::Upgrade(args) => upgrade::run(&args),
        Command::Services(command) => services::run(&command),
        Command::Completions(args) => completions::run(&args),
        Command::Man(args) => completions::man(&args),
        Command::Control(args) => control::run(args),
        Command::Router(args) => router::run(args),
        Command::Api(args) => api::run(args),
        Command::Dns(args) => dns::run(args),
        Command::Status(args) => status::run(&args),
        Command::Insight(args) => insight::run(&args),
        Command::Failover(args) => failover::run(&args),
        Command::Global(command) => global::run(&command),
        Command::Volume(command) => volume::run(command),
        Command::Backup(command) => backup::run(&command),
        Command::Restore(args) => restore::run(&args),
        Command::RestoreAll(args) => restore_all::run(&args),
        Command::BlueGreen(command) => blue_green::run(command),
        Command::Operation(command) => operation::run(command),
        Command::Import(args) => import::run(&args),
        Command::Export(args) => export::run(&args),
        Command::Snapshot(command) => snapshot::run(&command),
        Command::Key(command) => key::run(&command),
        Command::Replica(command) => replica::run(&command),
        Command::Settings(command) => settings::run(&command),
        Command::Access(command) => access::run(&command),
        Command::Rules(command) => rules::run(&command),
        Command::Audit(args) => audit::run(&args),
        Command::AccessKey(command) => access_key::run(&command),
        Command::Cert(args) => cert::run(&args),
        Command::Dev(command) => dev::run(&command),
    }?;
    Ok(ExitCode::SUCCESS)
}
