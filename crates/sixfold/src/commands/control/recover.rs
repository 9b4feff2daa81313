//! `sixfold control recover`: finds the store and the nodes, runs the recovery, prints its report.

use std::path::PathBuf;

use anyhow::{Context as _, ensure};
use control::EtcdConfig;
use control::recover::{Options, RecoveredRegion, RecoveredVolume, Report};
use input::size;
use installation::host::{config_file, identity};
use local::Layout;
use local::with_nodes;

use super::args::{RecoverArgs, etcd_members};
use crate::output::{print_result, row, say, table};
use system::private;

pub(super) fn run(mut args: RecoverArgs) -> anyhow::Result<()> {
    if let Some(file) = &args.config {
        let keys = config_file::read(file).map_err(anyhow::Error::msg)?;
        let value = |key: &str| keys.get(key).and_then(config_file::plain);
        ensure!(
            value("control").is_none(),
            "{} is not a control plane's configuration file",
            file.display()
        );
        args.dir = args.dir.or_else(|| value("dir").map(PathBuf::from));
        args.etcd = args.etcd.or_else(|| value("etcd"));
        args.etcd_prefix = args.etcd_prefix.or_else(|| value("etcd-prefix"));
        let (access, path) = (&mut args.etcd_access, |key| value(key).map(PathBuf::from));
        args.tls = args.tls.or_else(|| path("tls"));
        access.etcd_tls = access.etcd_tls.take().or_else(|| path("etcd-tls"));
        access.etcd_user = access.etcd_user.take().or_else(|| value("etcd-user"));
        access.etcd_password_file =
            access.etcd_password_file.take().or_else(|| path("etcd-password-file"));
    }
    identity::act_as_given(args.tls.as_deref(), None)?;
    args.etcd_access.install()?;
    ensure!(args.etcd.is_some() || args.etcd_prefix.is_none(), "--etcd-prefix requires --etcd");
    let prefix = args.etcd_prefix.unwrap_or_else(|| "/sixfold".to_owned());
    let mut options = Options::default();
    let members = args.etcd.as_deref().map(etcd_members).transpose().map_err(anyhow::Error::msg)?;
    options.etcd = members.map(|members| EtcdConfig { members, prefix });
    (options.dir, options.nodes) = (args.dir, args.nodes);
    (options.dry_run, options.read_quorum) = (args.dry_run, args.read_quorum);
    options.names = args.name.into_iter().collect();
    options.group_bytes = args.group_size;
    options.delete = args.delete_volume.into_iter().collect();
    let report = match development_cluster(&options)? {
        Some(layout) => with_nodes(&layout, options.dry_run, |saved| {
            options.dir = Some(layout.control());
            options.nodes.extend(saved.node_addresses());
            options.group_bytes = options.group_bytes.or(saved.group_size());
            control::recover::run(&options, &say)
        })?,
        None => {
            ensure!(
                !options.nodes.is_empty(),
                "name the storage nodes with --nodes HOST:PORT,..., or a development cluster with --dir"
            );
            control::recover::run(&options, &say)?
        }
    };
    if let Some(dir) = options.dir.as_deref().filter(|_| !options.dry_run) {
        private::return_to_owner(dir, private::CONTROL)
            .with_context(|| format!("cannot give the files in {} to its owner", dir.display()))?;
    }
    match args.json {
        true => print_result(&serde_json::to_string_pretty(&report).context("plain values")?),
        false => print_result(&text(&report)),
    }
}

/// The development cluster that is meant, if it is one.
fn development_cluster(options: &Options) -> anyhow::Result<Option<Layout>> {
    match &options.dir {
        _ if options.etcd.is_some() => Ok(None),
        Some(dir) => Ok(Some(Layout::new(dir)?).filter(|layout| layout.saved_file().exists())),
        None if options.nodes.is_empty() => {
            let dir = std::env::var_os("SIXFOLD_DIR").unwrap_or_else(|| "./sixfold-dev".into());
            Layout::new(&PathBuf::from(dir)).map(Some)
        }
        None => Ok(None),
    }
}

fn text(report: &Report) -> String {
    let mut out = format!("cluster {}\n", report.cluster);
    let mut rows = vec![row(["node", "zone", "address", "answered"])];
    for node in &report.nodes {
        rows.push(row([
            &node.name,
            &node.az,
            &node.address,
            if node.answered { "yes" } else { "no" },
        ]));
    }
    table(&mut out, &rows);
    let mut rows = vec![row([
        "volume",
        "id",
        "engine",
        "epoch",
        "groups",
        "replacing",
        "group size",
        "limit",
    ])];
    rows.extend(report.volumes.iter().map(volume_row));
    table(&mut out, &rows);
    let mut lines = vec![out];
    lines.extend(report.regions.iter().map(|it| {
        let RecoveredRegion { global, region, volume, primary, .. } = it;
        format!("volume {volume} is region {region} of global database {global}; the primary is {primary}")
    }));
    if !report.deleted.is_empty() {
        lines.push(format!("deleted volumes: {}", report.deleted.join(" ")));
    }
    lines.extend(report.stale.iter().map(|why| format!("the old store was out of date: {why}")));
    lines.extend(report.warnings.iter().map(|warning| format!("warning: {warning}")));
    lines.extend(report.next_steps.iter().map(|step| format!("afterwards: {step}")));
    lines.push(match report.dry_run {
        true => "dry run: nothing was written".to_owned(),
        false => "the control store is rebuilt; start the control plane".to_owned(),
    });
    lines.join("\n")
}

fn volume_row(volume: &RecoveredVolume) -> Vec<String> {
    let replacing: usize = volume.groups.iter().map(|group| group.joining.len()).sum();
    row([
        &volume.name,
        &volume.id,
        &volume.engine.to_string(),
        &volume.epoch.to_string(),
        &volume.groups.len().to_string(),
        &replacing.to_string(),
        &size::format(volume.group_bytes),
        &volume.limit_bytes.map_or_else(|| "none".to_owned(), size::format),
    ])
}
