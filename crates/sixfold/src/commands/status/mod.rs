//! `sixfold status`: whether each cluster is up, safe and backed up, also with parts of it down.
//!
//! [`answers`] judges what was observed, and [`mod@print`] lays it out.

mod answers;
pub(crate) mod args;
pub(crate) mod print;

use admin::operation::Record;
use admin::status::{self, NOT_CREATED, Report};
use anyhow::Context as _;
use backup::Time;
use local::Layout;
use registry::{Client, DbState, Health, ObservedCluster, ProblemCode};

use self::answers::Facts;
use self::args::StatusArgs;
use crate::cli::{ClusterArgs, delegated};
use crate::output::print_result;

/// The status of a volume.
pub(crate) fn look(cluster: &ClusterArgs, volume: &str) -> anyhow::Result<Report> {
    look_at_each(cluster, &[volume])?.pop().context("there is a report for each volume")
}

fn look_at_each(cluster: &ClusterArgs, volumes: &[&str]) -> anyhow::Result<Vec<Report>> {
    match cluster.deployment()? {
        Some(address) => status::of_each_volume(&Client::new(&address), volumes),
        None => {
            let layout = Layout::new(&cluster.dir.dir)?;
            let own = local::describe(&layout, &layout.require()?);
            Ok(volumes.iter().map(|volume| status::of_supervised(&own, volume)).collect())
        }
    }
}

/// The volume's part in a global database, if it has one.
fn region(control: &Client, report: &Report) -> Option<String> {
    let id = report.volume.id.as_ref()?.parse().ok()?;
    super::global::report::summary(&control.global_of(id, None).ok()??)
}

/// Says so if the instances are down on purpose.
pub(crate) fn stopped(control: &Client, name: &str) -> Option<String> {
    let state = control.observe_cluster(name).ok()?.state;
    let is_at_rest = matches!(state, DbState::Stopping | DbState::Stopped | DbState::Paused);
    is_at_rest.then(|| format!("cluster {name} is {}", state.as_str()))
}

/// Whether nothing has this name, as after a typing mistake or a rename.
fn is_unknown(control: &Client, report: &Report) -> bool {
    let is_not_found = |error: registry::Error| error.code() == Some(ProblemCode::NotFound);
    report.volume.state == NOT_CREATED
        && control.observe_cluster(&report.volume.name).is_err_and(is_not_found)
}

/// A line for each unfinished operation of a cluster or volume.
fn operations(all: &[Record], name: &str) -> Vec<String> {
    let own = all.iter().filter(|record| record.name == name);
    own.map(Record::summary).map(|it| format!("unfinished {}: {it}", it.noun)).collect()
}

/// Says so if an upgrade has yet to begin or to end.
fn upgrade_note(control: &Client, health: &Health) -> Option<String> {
    version_note(health.version.as_deref()).or_else(|| {
        // A limited identity's command runs with an administrator's certificate.
        if delegated::scope().is_some() {
            return None;
        }
        let hosts = installation::maintenance::outdated_hosts(control, health).ok()?;
        (!hosts.is_empty()).then(|| {
            format!(
                "a replaced program or library still runs on {}\n\
                 `sixfold upgrade` restarts what is outdated, and finishes an interrupted upgrade",
                hosts.join(", ")
            )
        })
    })
}

/// Says so if the control plane runs another version than this command, as it does early in an upgrade.
fn version_note(running: Option<&str>) -> Option<String> {
    let (running, own) = (running.unwrap_or("0.2.0 or older"), env!("CARGO_PKG_VERSION"));
    (running != own).then(|| {
        format!(
            "the control plane runs Sixfold {running}, but this command is {own}\n\
             `sixfold upgrade` finishes an upgrade of the hosts; `sixfold doctor` compares all versions"
        )
    })
}

/// A paragraph for each import that the caller may see, other than those into the `shown` volumes, which have a note.
fn other_imports(all: &[Record], shown: &[Report]) -> Vec<String> {
    let is_other = |record: &&Record| {
        record.is_import()
            && shown.iter().all(|report| report.volume.name != record.name)
            && delegated::scope().is_none_or(|scope| scope.covers(&record.name))
    };
    let describe = |import: &Record| {
        format!("unfinished import into volume {}\n  {}\n", import.name, import.summary())
    };
    all.iter().filter(is_other).map(describe).collect()
}

/// Adds what needs further requests. Returns a note if the volume still depends on a backup.
fn complete(control: &Client, report: &mut Report) -> Option<String> {
    let files = status::lazy_restore(control, report);
    report.volume.remote_objects = files.as_ref().map(|files| files.remote_objects);
    let id = report.volume.id.as_ref().and_then(|id| id.parse().ok());
    report.volume.activation = id.and_then(|id| admin::volumes::activation(control, id));
    if delegated::scope().is_some() {
        let is_own = |name: &String| report.instances.iter().any(|instance| instance.name == *name);
        report.processes.retain(|process| process.role != "compute" || is_own(&process.name));
    }
    files.and_then(|files| files.dependency())
}

/// The clusters that the caller may see, after the default volume if there is one.
fn all_names<'a>(
    control: &Client,
    clusters: &'a [ObservedCluster],
    default: &'a str,
) -> Vec<&'a str> {
    let is_visible = |status: &&ObservedCluster| {
        delegated::scope().is_none_or(|scope| scope.covers_cluster(&status.cluster))
    };
    let mut names: Vec<&str> =
        clusters.iter().filter(is_visible).map(|status| status.cluster.name.as_str()).collect();
    let has_default = names.is_empty()
        || names.contains(&default)
        || control.volumes_in_brief().is_ok_and(|all| all.iter().any(|of| of.name == default));
    names.retain(|name| *name != default);
    has_default.then_some(default).into_iter().chain(names).collect()
}

/// Prints the status.
pub(crate) fn run(StatusArgs { of: args, detail, page }: &StatusArgs) -> anyhow::Result<()> {
    let mut reports = vec![look(&args.cluster, &args.volume)?];
    let control = Client::new(&args.cluster.control_address()?);
    if args.json {
        let mut report = reports.remove(0);
        complete(&control, &mut report);
        page.select(&mut report.groups, |group| group.id)?;
        let json = serde_json::to_string_pretty(&report).context("a report is plain values")?;
        return print_result(&json);
    }
    // Each request to a control plane that is down would wait for an election.
    let answers = reports[0].volume.id.is_some() || reports[0].volume.state == NOT_CREATED;
    let health = answers.then(|| control.health().ok()).flatten();
    let backup = answers.then(|| control.backup().ok()).flatten();
    let clusters = answers.then(|| control.observe_clusters().ok()).flatten().unwrap_or_default();
    let is_detailed = *detail || page.is_given();
    let mut closing = Vec::new();
    let records = if answers { Record::visible(&control) } else { Ok(Vec::new()) };
    let records = records.unwrap_or_else(|error| {
        closing
            .push(format!("cannot tell whether an operation or import is unfinished: {error}\n"));
        Vec::new()
    });
    if args.volume.given().is_none() && !is_detailed {
        let names = all_names(&control, &clusters, &args.volume);
        if names != [&*args.volume] {
            reports = look_at_each(&args.cluster, &names)?;
        }
        closing.extend(other_imports(&records, &reports));
    }
    let (backup_is_off, is_local) =
        (args.cluster.backup_is_off(), args.cluster.deployment()?.is_none());
    // It is about the installation, so only the first cluster has it.
    let mut skew =
        health.as_ref().filter(|_| !is_local).and_then(|health| upgrade_note(&control, health));
    let mut parts = Vec::new();
    for mut report in reports {
        let name = report.volume.name.clone();
        let unfinished = operations(&records, &name);
        if unfinished.is_empty() && is_unknown(&control, &report) {
            parts.push(format!(
                "there is no cluster or volume {name}; see `sixfold cluster list`\n"
            ));
            if !is_detailed {
                continue;
            }
        } else {
            let dependency = complete(&control, &mut report);
            let notes = dependency.into_iter().chain(region(&control, &report)).chain(unfinished);
            let facts = Facts {
                report: &report,
                cluster: clusters.iter().find(|status| status.cluster.name == name),
                health: health.as_ref(),
                backup: backup.as_ref(),
                backup_is_off: &backup_is_off,
                is_local,
                now: Time::now(),
            };
            parts.push(print::overview(&facts, notes.chain(skew.take()).collect()));
        }
        if is_detailed {
            page.select(&mut report.groups, |group| group.id)?;
            parts.push(print::details(&report, page));
        }
    }
    parts.extend(closing);
    print_result(&parts.join("\n"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_control_plane_of_another_version_gets_a_note() {
        assert_eq!(version_note(Some(env!("CARGO_PKG_VERSION"))), None);
        let note = version_note(Some("0.3.0")).expect("the versions differ");
        assert!(
            note.contains("runs Sixfold 0.3.0") && note.contains("`sixfold upgrade`"),
            "{note}"
        );
    }
}
