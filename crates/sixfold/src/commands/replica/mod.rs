//! `sixfold replica`: read replicas of a cluster, added and removed while it runs.

pub(crate) mod args;

use anyhow::{Context as _, bail};
use registry::Client;
use serde_json::json;

use crate::commands::dev::layout::Layout;
use crate::commands::dev::request::{Request, ask};
use crate::commands::dev::startup::wait_until_ready;
use crate::commands::status::{look, print};
use crate::output::print_result;
use args::ReplicaCommand;

/// Does what was asked.
pub(crate) fn run(command: &ReplicaCommand) -> anyhow::Result<()> {
    match command {
        ReplicaCommand::Add(args) => {
            let layout = Layout::new(&args.dir.dir)?;
            layout.require()?;
            let (name, pid) = ask(&layout, &Request::Add(args.name.clone()))?;
            if !args.no_wait {
                wait_until_ready(&layout, &name)?;
            }
            let port = layout.require()?.instance_port(&name);
            print_result(&format!("added {name} (process {}) on port {port}", pid.unwrap_or(0)))
        }
        ReplicaCommand::Remove(args) => {
            let layout = Layout::new(&args.dir.dir)?;
            check_it_only_reads(layout.require()?.control(), &args.name)?;
            let (name, _) = ask(&layout, &Request::Remove(args.name.clone()))?;
            print_result(&format!("removed {name}"))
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

/// A replica that has taken over is no replica now: its clients are not to lose it by this.
fn check_it_only_reads(control: &str, name: &str) -> anyhow::Result<()> {
    let volumes = Client::new(control).volumes();
    let volumes = volumes.with_context(|| format!("cannot check whether {name} is the writer"))?;
    let written = volumes.iter().find(|volume| volume.writer.as_deref() == Some(name));
    written.map_or(Ok(()), |volume| {
        bail!(
            "{name} is the writer of volume {}; promote another instance first with `sixfold failover`",
            volume.name
        )
    })
}
