//! `sixfold control`: runs the control plane, or rebuilds its store.

pub(crate) mod args;
mod recover;
mod repair_writer;

use std::sync::Arc;

use installation::host::RETENTION_DEFAULT;

use super::service::{STORAGE_GRACE, begin, follow};
use args::{ControlArgs, ControlCommand};
use repair_writer::RepairWriter;
use system::{private, signals};

/// Runs the control plane until it is asked to stop.
pub(crate) fn run(args: ControlArgs) -> anyhow::Result<()> {
    if let Some(ControlCommand::Recover(args)) = args.command {
        return recover::run(args);
    }
    begin("control", "control", &args.file)?;
    tracing::debug!(?args, "effective options");
    args.security.install("control")?;
    args.etcd_access.install()?;
    if args.etcd.as_ref().is_some_and(|members| members.contains("http://")) {
        tracing::warn!("connections to etcd are not encrypted; use https:// and --etcd-tls");
    }
    signals::install()?;
    follow(&args.supervised, STORAGE_GRACE)?;
    let replace_after = args.replace_after.unwrap_or(control::REPLACE_AFTER_DEFAULT);
    let replace_slow_after = args.replace_slow_after.unwrap_or(control::REPLACE_SLOW_AFTER_DEFAULT);
    let retention = args.backup_retention.unwrap_or(RETENTION_DEFAULT).as_secs();
    let location = args.backup.as_ref().and_then(|given| given.0.as_ref());
    if let Some(backup::Location::Directory(path)) = location {
        private::tighten(path, private::BACKUP);
    }
    let backup = location.map(|at| registry::BackupConfig::new(at.to_string(), retention));
    let ControlArgs { dir, listen, advertise, etcd_prefix: prefix, .. } = args;
    let dir = dir.expect("the command line requires it");
    private::create_parents(&dir);
    private::tighten(&dir, private::CONTROL);
    let etcd = args.etcd.map(|members| control::EtcdConfig { members, prefix });
    let config =
        control::ControlConfig { dir, etcd, listen, advertise, replace_after, replace_slow_after };
    control::run_with_backup(&config, Arc::new(RepairWriter), backup, signals::wait)
}
