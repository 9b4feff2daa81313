//! `sixfold restore-all`: every cluster of a lost installation, from its backup.

pub(crate) mod args;

use admin::restore_all::{Hosts, Outcome, Plan, Report};
use admin::{FrontEnd, Terminal};
use anyhow::ensure;
use input::plural;
use installation::access::check_rules;
use installation::maintenance::wait_for_shared_rules;
use registry::Client;
use registry::policy::RuleFiles;
use serde_json::json;
use system::signals;

use crate::output::print_either;
use args::RestoreAllArgs;

/// The hosts of the installation that this control plane manages.
struct InstalledHosts<'a>(&'a Client);

impl Hosts for InstalledHosts<'_> {
    fn check_rules(&self, rules: &RuleFiles) -> anyhow::Result<()> {
        check_rules(self.0, rules)
    }

    fn await_rules(&self, rules: &RuleFiles) -> anyhow::Result<()> {
        wait_for_shared_rules(self.0, rules)
    }
}

/// Brings the clusters back, or lists them. It fails if any of them does.
pub(crate) fn run(args: &RestoreAllArgs) -> anyhow::Result<()> {
    let control = Client::new(&args.source.cluster.control_address()?);
    let plan = Plan::read(&args.source.location()?, &args.only, &Terminal)?;
    let hosts = InstalledHosts(&control);
    let reports = if args.dry_run {
        plan.check(&control, &hosts)?;
        plan.rehearse(&control)
    } else {
        args.source.cluster.warn_if_backup_is_off(&control);
        signals::install()?;
        let front = FrontEnd::command(&control);
        plan.run(&front, &hosts, &Terminal)?
    };
    let text = || Vec::from_iter(reports.iter().map(describe)).join("\n");
    print_either(args.source.json, &json!({ "clusters": reports }), text)?;
    let failed = reports.iter().filter(|report| report.outcome == Outcome::Failed);
    let names = Vec::from_iter(failed.map(|report| report.name.as_str())).join(", ");
    ensure!(
        names.is_empty(),
        "cannot bring back {names}; remove the cause, and run this command again"
    );
    Ok(())
}

fn describe(report: &Report) -> String {
    let stopped = if report.is_stopped { ", stopped" } else { "" };
    let what = match report.instances {
        _ if !report.has_cluster => "a volume without a cluster".to_owned(),
        count => plural(count, "instance") + stopped,
    };
    let outcome = match report.outcome {
        Outcome::Planned => format!("would be restored ({what})"),
        Outcome::Restored => format!("restored ({what})"),
        Outcome::Present => "already here".to_owned(),
        Outcome::Failed => format!("failed: {}", report.error.as_deref().unwrap_or_default()),
    };
    let warnings = report.warnings.iter().flat_map(|warning| ["\n  warning: ", warning]);
    format!("{}: {outcome}{}", report.name, warnings.collect::<String>())
}
