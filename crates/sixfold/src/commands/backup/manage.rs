//! `sixfold backup retention` and `sixfold backup delete`.

use std::time::Duration;

use admin::Terminal;
use admin::backups::{self, DeleteOptions, Snapshots};
use input::duration;
use registry::Client;
use serde_json::json;

use super::args::{DeleteArgs, RetentionArgs};
use crate::output::print_either;

pub(super) fn retention(args: &RetentionArgs) -> anyhow::Result<()> {
    let control = Client::new(&args.to.cluster.control_address()?);
    let report = match args.retention {
        Some(wanted) => backups::set_retention(&control, &args.volume, wanted, &Terminal)?,
        None => backups::retention(&control, &args.volume)?,
    };
    print_either(args.to.json, &json!({ "retention": report }), || {
        let period = duration::in_days(Duration::from_secs(report.seconds));
        let origin = if report.is_default { ", the installation's default" } else { "" };
        format!("the backup of {} is kept for {period}{origin}", report.name)
    })
}

pub(super) fn delete(args: &DeleteArgs) -> anyhow::Result<()> {
    let control = Client::new(&args.to.cluster.control_address()?);
    args.to.cluster.prepare_for_backup()?;
    let mut options = DeleteOptions::default();
    options.ignores_restores = args.force;
    if args.keep_snapshots {
        options.snapshots = Snapshots::Keep;
    } else if args.delete_snapshots {
        options.snapshots = Snapshots::Delete;
    }
    let bucket = backups::own_bucket(&control)?;
    let deleted = backups::delete(&control, &bucket, &args.volume, options, &Terminal)?;
    print_either(args.to.json, &json!({ "deleted_backups": deleted }), || {
        deleted.iter().map(ToString::to_string).collect::<Vec<_>>().join("\n")
    })
}
