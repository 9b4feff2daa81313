//! `sixfold status`: the cluster as an operator sees it, with parts of it down.

pub(crate) mod args;
mod local;
pub(crate) mod print;

use admin::status::{self, Group, Report};
use anyhow::Context as _;

use super::dev::layout::Layout;
use super::volume::files::Files;
use crate::cli::{ClusterArgs, VolumeArgs};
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

/// The volume's files, if it is still being downloaded. Such a volume has no member from the first membership
/// epoch. The nodes are asked only if enough of them answer, so that the status stays quick.
fn lazy_restore(cluster: &ClusterArgs, report: &Report) -> Option<Files> {
    let may_be = |group: &Group| {
        let answering = group.members.iter().filter(|member| member.state != "down");
        answering.count() >= types::WRITE_QUORUM
    };
    let is_seeded = report.groups.first()?.membership_epoch > registry::first_members();
    let id = report.volume.id.as_ref().filter(|_| is_seeded && report.groups.iter().all(may_be))?;
    let control = registry::Client::new(&cluster.control_address().ok()?);
    let volume = control.volume(id.parse().ok()?).ok()?;
    let members = volume.groups.first()?.members.iter();
    members.map(|member| member.since).min().filter(|since| *since > registry::first_members())?;
    Files::of(&volume).ok().filter(|files| files.remote_objects > 0)
}

/// The volume's part in a global database, if it has one.
fn region(cluster: &ClusterArgs, report: &Report) -> Option<String> {
    let id = report.volume.id.as_ref()?.parse().ok()?;
    let control = registry::Client::new(&cluster.control_address().ok()?);
    super::global::report::summary(&control.global_of(id, None).ok()??)
}

/// Prints the status.
pub(crate) fn run(args: &VolumeArgs) -> anyhow::Result<()> {
    let mut report = look(&args.cluster, &args.volume)?;
    let files = lazy_restore(&args.cluster, &report);
    report.volume.remote_objects = files.as_ref().map(|files| files.remote_objects);
    let text = if args.json {
        serde_json::to_string_pretty(&report).context("a report is plain values")?
    } else {
        let dependency = files.and_then(|files| files.dependency());
        let notes = dependency.into_iter().chain(region(&args.cluster, &report));
        notes.fold(print::text(&report), |text, line| format!("{text}\n{line}"))
    };
    print_result(&text)
}
