//! `sixfold upgrade`: restarts every process whose program, libraries or settings have been replaced on disk.

pub(crate) mod args;

use anyhow::Context as _;
use args::UpgradeArgs;
use installation::maintenance::{Upgrade, upgrade};
use registry::Client;
use serde_json::json;

use crate::output::{print_result, say};

/// Upgrades, or says what an upgrade would restart.
pub(crate) fn run(args: &UpgradeArgs) -> anyhow::Result<()> {
    let control = args.list.cluster.deployment()?.context(
        "this host belongs to no installation; run this on one of its hosts, or give --control. To upgrade a \
         development cluster, stop it and run `sixfold dev up` again",
    )?;
    let found = upgrade(&Client::new(&control), args.dry_run)?;
    let Upgrade { version, host_count, outdated, rules_warning, .. } = &found;
    if let Some(warning) = rules_warning {
        say(&format!("warning: {warning}"));
    }
    if args.list.json {
        let key = if args.dry_run { "outdated" } else { "restarted" };
        return print_result(&format!("{:#}", json!({ "version": version, key: outdated })));
    }
    if args.dry_run && !outdated.is_empty() {
        return print_result(&format!("an upgrade would restart:\n{}", found.describe_outdated()));
    }
    print_result(&format!("all {host_count} hosts run Sixfold {version} and the installed servers"))
}
