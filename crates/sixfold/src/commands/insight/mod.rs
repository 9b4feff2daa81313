//! `sixfold insight`: the statements, waits and locks in an instance's history, from the report that the console shows.
//!
//! [`summary`] reads the report, and [`text`] lays it out.

pub(crate) mod args;
mod summary;
mod text;

use std::time::Duration;

use anyhow::Context as _;
use args::InsightArgs;
use insight::RETENTION_SECONDS;
use registry::scope::Level;
use registry::{Client, InstanceRecord, ObservedCluster};
use serde_json::json;
use summary::Summary;

use crate::cli::delegated;
use crate::output::print_either;

/// An instance reports on no shorter time.
const SECONDS_MIN: u64 = 20;

/// Prints an instance's history.
pub(crate) fn run(InsightArgs { instance, since, of }: &InsightArgs) -> anyhow::Result<()> {
    let control = Client::new(&of.cluster.control_address()?);
    let status = control.observe_cluster(&of.volume)?;
    let (cluster, instance) = (&status.cluster, select(&status, instance.as_deref())?);
    let seconds = since.as_secs().clamp(SECONDS_MIN, RETENTION_SECONDS);
    // A control host runs a limited caller's command as an administrator, so the instance withholds nothing.
    let level = delegated::scope().map_or(Level::Administer, |scope| scope.level);
    let report = rds::instance_report(&control, cluster, instance, seconds, level)?;
    let summary = Summary::of(report).context("cannot read the instance's report")?;

    let mut json = json!(summary);
    json["cluster"] = json!(cluster.name);
    json["instance"] = json!(instance.name);
    json["period_seconds"] = json!(seconds);
    print_either(of.json, &json, || {
        let period = input::duration::in_days(Duration::from_secs(seconds));
        let title = format!("cluster {}, instance {}, last {period}", cluster.name, instance.name);
        let mut out = text::describe(&title, &summary);
        let mut others = names(&status);
        others.retain(|name| *name != instance.name);
        if !others.is_empty() {
            out += &format!("\nfor the history of {}, use --instance\n", others.join(" or "));
        }
        out
    })
}

fn names(status: &ObservedCluster) -> Vec<&str> {
    status.cluster.instances.iter().map(|instance| instance.name.as_str()).collect()
}

/// The cluster's instance of this name, or else its writer. The caller's scope was checked only for this cluster.
fn select<'a>(
    status: &'a ObservedCluster,
    given: Option<&str>,
) -> anyhow::Result<&'a InstanceRecord> {
    let writer = status.instances.iter().find(|instance| instance.is_writer);
    let name = given.or(writer.map(|writer| writer.name.as_str()));
    name.and_then(|name| status.cluster.instance(name)).with_context(|| {
        let (cluster, all) = (&status.cluster.name, names(status).join(", "));
        match given.map(|name| input::abbreviate(name, 80)) {
            _ if all.is_empty() => format!("cluster {cluster} has no instances, and so no history"),
            Some(name) => format!("cluster {cluster} has no instance `{name}`; it has {all}"),
            None => format!("cluster {cluster} has no writer; name one of {all} with --instance"),
        }
    })
}
