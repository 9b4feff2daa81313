//! `sixfold replica`: read replicas of a cluster, added and removed while it runs.

pub(crate) mod args;

use std::path::Path;

use anyhow::{Context as _, ensure};
use local::Layout;
use serde_json::json;

use crate::cli::cluster::is_installed_host;
use crate::commands::status::{look, print};
use crate::output::print_result;
use args::ReplicaCommand;

/// Does what was asked.
pub(crate) fn run(command: &ReplicaCommand) -> anyhow::Result<()> {
    match command {
        ReplicaCommand::Add(args) => {
            let layout = development_cluster(&args.dir.dir, is_installed_host(), "add-instance")?;
            print_result(&local::add_replica(&layout, args.name.clone(), !args.no_wait)?)
        }
        ReplicaCommand::Remove(args) => {
            let layout =
                development_cluster(&args.dir.dir, is_installed_host(), "remove-instance")?;
            let name = local::replica_name(&layout, &args.name);
            local::remove_replica(&layout, &args.name)?;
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
                false => {
                    print::instances(&mut text, &replicas);
                    let notes = replicas.iter().flat_map(print::instance_notes);
                    text.extend(notes.map(|note| note + "\n"));
                }
            }
            print_result(text.trim_start())
        }
    }
}

/// The cluster in `dir`. If there is none on an installed host, the error names the `cluster` subcommand to use `instead`.
fn development_cluster(dir: &Path, is_installed: bool, instead: &str) -> anyhow::Result<Layout> {
    let layout = Layout::new(dir)?;
    ensure!(
        !is_installed || layout.saved_file().exists(),
        "this command is for a development cluster, and there is no cluster in {}; in an \
         installation, use `sixfold cluster {instead}`",
        dir.display()
    );
    Ok(layout)
}

#[cfg(test)]
mod tests {
    use super::development_cluster;

    #[test]
    fn an_installed_host_is_pointed_to_the_cluster_command() {
        let dir = tempfile::tempdir().expect("a directory");
        assert!(development_cluster(dir.path(), false, "add-instance").is_ok());
        let error = development_cluster(dir.path(), true, "add-instance").expect_err("refused");
        assert!(error.to_string().contains("`sixfold cluster add-instance`"), "{error}");
    }
}
