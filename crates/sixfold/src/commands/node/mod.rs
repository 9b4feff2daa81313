//! `sixfold node`: runs a storage node. Its subcommands are in [`manage`].

pub(crate) mod args;
mod balance;
mod manage;

use std::path::Path;

use backup::restore::download::Downloader;
use input::address;
use local::join;
use replication::agent::{Config, HOLD_BYTES_DEFAULT};
use types::NodeId;

use super::service::{STORAGE_GRACE, begin, follow};
use admin::engines::BACKUP_HOOKS;
use args::NodeArgs;
use system::private;

/// Smallest file of a node's log.
const LOG_FILE_BYTES_MIN: u64 = 1 << 20;

/// Runs the subcommand, or else a node until it is asked to stop.
pub(crate) fn run(args: NodeArgs) -> anyhow::Result<()> {
    if let Some(command) = args.command {
        return manage::run(command);
    }
    let (Some(name), Some(az), Some(listen), Some(control), Some(dir)) =
        (args.name, args.az, &args.listen, &args.control, &args.dir)
    else {
        unreachable!("the command line requires them");
    };
    begin("node", name.as_str(), &args.file)?;
    tracing::debug!(?args, "effective options");
    let (identity, mut security) = (format!("node/{name}"), args.security.clone());
    if security.tls.is_none() && args.supervised.supervisor.is_none() {
        security.tls = join(control, &identity, None)?;
    }
    security.install(&identity)?;
    follow(&args.supervised, STORAGE_GRACE)?;
    private::create_parents(dir);
    private::tighten(dir, private::NODE);
    args.master_key.install();
    let replication = replication_config(&args, name, listen, dir);
    let mut config = node::NodeConfig::new(name, az, listen, control, dir.clone());
    config.advertise = args.advertise;
    config.http_listen = Some(args.http);
    config.az_latency = args.az_latency;
    config.hold_background = args.hold_background;
    if let Some(bytes) = args.log_retain {
        config.store.log_retain_bytes = bytes;
        // Kept and freed by whole files.
        let file = &mut config.store.log_file_bytes;
        *file = (bytes / 4).clamp(LOG_FILE_BYTES_MIN, *file);
    }
    if let Some(bytes) = args.memory {
        let least = node::MEMORY_BYTES_MIN;
        anyhow::ensure!(bytes >= least, "--memory must be at least {}MB", least >> 20);
        config.store.set_memory(bytes);
    }
    config.scrub_interval = args.scrub_interval.unwrap_or(config.scrub_interval);
    config.store.log_file_bytes = args.log_file_size.unwrap_or(config.store.log_file_bytes);
    config.store.flush_bytes = args.flush_size.unwrap_or(config.store.flush_bytes);
    node::run_with(&config, |node| {
        node.set_image_source(std::sync::Arc::new(Downloader::new(BACKUP_HOOKS)));
        let (control, party) = (registry::Client::new(control), node.party().clone());
        replication::agent::start(replication, control.clone(), party.clone(), node.metrics())?;
        let hold = args.backup_hold.unwrap_or(backup::archive::agent::HOLD_BYTES_DEFAULT);
        let saver = backup::archive::agent::start_with_saver(
            (dir, hold),
            (name, control, party),
            (BACKUP_HOOKS, Box::new(node.page_files())),
            node.metrics(),
        )?;
        node.set_saver(move |segment, job| saver.answer(segment, job));
        Ok(())
    })
}

fn replication_config(args: &NodeArgs, node: NodeId, listen: &str, dir: &Path) -> Config {
    let any_port = |of: &str| address::join(address::split(of).map_or(of, |(host, _)| host), 0);
    let is_specific = |of: &&String| {
        address::split(of).is_some_and(|(host, _)| !["0.0.0.0", "::"].contains(&host))
    };
    let own = args.replication_listen.as_ref().filter(is_specific).cloned();
    let advertise = args.replication_advertise.clone().or(own);
    Config {
        node,
        listen: args.replication_listen.clone().unwrap_or_else(|| any_port(listen)),
        advertise: advertise
            .unwrap_or_else(|| any_port(args.advertise.as_deref().unwrap_or(listen))),
        dir: dir.join("held"),
        hold_bytes: args.replication_hold.unwrap_or(HOLD_BYTES_DEFAULT),
    }
}
