//! `sixfold dev`: a complete cluster on one machine, each service in its own process.

pub(crate) mod args;

use std::io::Write as _;

use anyhow::Context as _;
use args::{DevCommand, EnvArgs, ServeArgs, SignalName, Switch, UpArgs};
use local::{Fault, Layout, Serving, UpOptions};
use serde_json::json;

use crate::output::print_result;

/// Runs a subcommand.
pub(crate) fn run(command: &DevCommand) -> anyhow::Result<()> {
    match command {
        DevCommand::Up(args) => local::up(Layout::new(&args.dir.dir)?, &options(args), print_ready),
        DevCommand::Env(args) => print_environment(args),
        DevCommand::Serve(args) => serve(args),
        DevCommand::Start(args) => {
            print_result(&local::start(&args.dir.dir, &args.name, !args.no_wait)?)
        }
        DevCommand::Kill(args) => {
            let fault = match args.signal {
                SignalName::Kill => Fault::Kill,
                SignalName::Stop => Fault::Stop,
                SignalName::Cont => Fault::Cont,
                SignalName::Term => Fault::Term,
            };
            local::kill(&args.dir.dir, &args.name, fault, |sent| println!("{sent}"))
        }
        DevCommand::Wipe(args) => print_result(&local::wipe(&args.dir.dir, &args.name)?),
    }
}

fn options(args: &UpArgs) -> UpOptions {
    let UpArgs { tuning, nodes, regions, backup, security, .. } = args;
    let is_on = |switch| switch == Switch::On;
    let mut options = UpOptions::default();
    options.engine = args.engine;
    options.launch = tuning.launch_options();
    options.port = args.port;
    options.replicas = args.replicas;
    options.write_forwarding = tuning.write_forwarding;
    options.cache_size = tuning.cache_size;
    options.api = args.api.map(is_on);
    options.group_size = tuning.group_size;
    options.az_latency = tuning.az_latency;
    options.spares = nodes.spares;
    options.replace_after = nodes.replace_after;
    options.replace_slow_after = nodes.replace_slow_after;
    options.through.clone_from(&nodes.through);
    options.regions.clone_from(&regions.regions);
    options.region_latency = regions.region_latency;
    options.first_region = regions.first_region;
    options.backup = backup.backup.clone().map(|destination| destination.0);
    options.backup_retention = backup.backup_retention;
    options.restore_from.clone_from(&backup.restore_from);
    options.restore_volume.clone_from(&backup.restore_volume);
    options.restore_target = Some(backup.target.target());
    options.secure = security.secure;
    options.tls = security.tls.map(is_on);
    options.master_key_file.clone_from(&args.master_key_file);
    options
}

fn print_ready(url: &str) -> anyhow::Result<()> {
    let mut out = std::io::stdout().lock();
    writeln!(out, "ready: {url}")
        .and_then(|()| out.flush())
        .context("cannot write to standard output")
}

fn serve(args: &ServeArgs) -> anyhow::Result<()> {
    let (layout, volume) = (Layout::new(&args.dir.dir)?, &args.volume);
    local::check_servable(&layout, volume)?;
    let (json, text) = match args.port {
        Some(port) => {
            let Serving { instance, url, .. } = local::serve(&layout, volume, port)?;
            let control = registry::Client::new(layout.require()?.control());
            let note =
                admin::volumes::inactive_note(&control, &admin::volumes::find(&control, volume)?);
            (
                json!({ "volume": volume, "instance": instance, "url": url }),
                format!("ready: {url}{note}"),
            )
        }
        None => {
            let name = local::stop_serving(&layout, volume)?;
            (json!({ "volume": volume, "stopped": name }), format!("stopped serving {volume}"))
        }
    };
    print_result(&if args.json { format!("{json:#}") } else { text })
}

fn print_environment(args: &EnvArgs) -> anyhow::Result<()> {
    let variables = local::environment(&Layout::new(&args.dir.dir)?)?;
    if args.json {
        return print_result(&serde_json::to_string_pretty(&variables)?);
    }
    let export = |(name, value): (&&str, &String)| {
        format!("export {name}='{}'\n", value.replace('\'', r"'\''"))
    };
    // The first would override the endpoint, and the second belongs to other credentials.
    print_result(
        &(variables.iter().map(export).collect::<String>()
            + "unset AWS_ENDPOINT_URL_RDS AWS_SESSION_TOKEN"),
    )
}
