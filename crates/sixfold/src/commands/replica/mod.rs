//! `sixfold replica`: read replicas of a cluster, added and removed while it runs.

pub(crate) mod args;

use anyhow::Context as _;
use local::Layout;
use serde_json::json;

use crate::commands::status::{look, print};
use crate::output::print_result;
use args::ReplicaCommand;

/// Does what was asked.
pub(crate) fn run(command: &ReplicaCommand) -> anyhow::Result<()> {
    match command {
        ReplicaCommand::Add(args) => {
            let layout = Layout::new(&args.dir.dir)?;
            print_result(&local::add_replica(&layout, args.name.clone(), !args.no_wait)?)
        }
        ReplicaCommand::Remove(args) => {
            local::remove_replica(&Layout::new(&args.dir.dir)?, &args.name)?;
            print_result(&format!("removed {}", args.name))
        }
        ReplicaCommand::List(args) => {
            let report = look(&args.cluster, &args.volume)?;
            let replicas = report.instances.into_iter().filter(|one| one.role == "replica");
            let replicas: Vec<_> = replicas.collect();
            let mut text = String::new();
            match args.json {
                true => {
                    let json = json!({ "replicas": replicas });
                    text = serde_json::to_string_pretty(&json).context("plain values")?;
                }
                false => print::instances(&mut text, &replicas),
            }
            print_result(text.trim_start())
        }
    }
}
