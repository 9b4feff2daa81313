//! `sixfold status`: the cluster as an operator sees it, with parts of it down.

pub(crate) mod args;
pub(crate) mod print;

use admin::operation::Record;
use admin::status::{self, Report};
use anyhow::Context as _;
use local::Layout;
use registry::DbState;

use self::args::StatusArgs;
use crate::cli::ClusterArgs;
use crate::output::print_result;

/// The status of a volume.
pub(crate) fn look(cluster: &ClusterArgs, volume: &str) -> anyhow::Result<Report> {
    match cluster.deployment()? {
        Some(address) => status::of_deployment(&registry::Client::new(&address), volume),
        None => {
            let layout = Layout::new(&cluster.dir.dir)?;
            let saved = layout.require()?;
            Ok(status::of_supervised(&local::describe(&layout, &saved), volume))
        }
    }
}

/// The volume's part in a global database, if it has one.
fn region(control: &registry::Client, report: &Report) -> Option<String> {
    let id = report.volume.id.as_ref()?.parse().ok()?;
    super::global::report::summary(&control.global_of(id, None).ok()??)
}

/// Says so if the instances are down on purpose.
pub(crate) fn stopped(control: &registry::Client, name: &str) -> Option<String> {
    let state = control.cluster(name).ok()?.state;
    let is_at_rest = matches!(state, DbState::Stopping | DbState::Stopped | DbState::Paused);
    is_at_rest.then(|| format!("cluster {name} is {}", state.as_str()))
}

/// A line for each unfinished operation.
fn operations(control: &registry::Client, name: &str) -> Vec<String> {
    let all = Record::of(control, name).unwrap_or_default();
    all.iter().map(Record::summary).map(|it| format!("unfinished {}: {it}", it.noun)).collect()
}

/// Prints the status.
pub(crate) fn run(StatusArgs { of: args, page }: &StatusArgs) -> anyhow::Result<()> {
    let mut report = look(&args.cluster, &args.volume)?;
    let control = registry::Client::new(&args.cluster.control_address()?);
    let files = status::lazy_restore(&control, &report);
    report.volume.remote_objects = files.as_ref().map(|files| files.remote_objects);
    let id = report.volume.id.as_ref().and_then(|id| id.parse().ok());
    report.volume.activation = id.and_then(|id| admin::volumes::activation(&control, id));
    page.select(&mut report.groups, |group| group.id)?;
    let text = if args.json {
        serde_json::to_string_pretty(&report).context("a report is plain values")?
    } else {
        let dependency = files.and_then(|files| files.dependency());
        let notes = dependency.into_iter().chain(region(&control, &report));
        let notes = notes.chain(id.and_then(|_| stopped(&control, &args.volume)));
        let notes = notes.chain(id.map(|_| operations(&control, &args.volume)).unwrap_or_default());
        notes.fold(print::text(&report, page), |text, line| format!("{text}\n{line}"))
    };
    print_result(&text)
}
