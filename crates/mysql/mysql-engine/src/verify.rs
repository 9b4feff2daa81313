//! `sixfold verify-volume` for a MySQL volume.

use std::fmt::Write as _;
use std::path::Path;

use anyhow::Context as _;
use engine::{Comparison, DIFFERENCES_LISTED_MAX, Outcome};
use input::plural;
use registry::Client;
use registry::InstanceState;
use serde_json::json;

pub(crate) fn compare(
    control: &Client,
    name: &str,
    tell: &mut dyn FnMut(&str),
) -> anyhow::Result<Comparison> {
    let volume = control.volume_named(name)?;
    let volume = volume.with_context(|| format!("there is no volume {name}"))?;
    let beats = control.status_in_brief()?.instances.into_iter().map(|instance| instance.heartbeat);
    let mut writers =
        beats.filter(|beat| beat.volume == volume.id && volume.writer.as_ref() == Some(&beat.name));
    let writer = writers.find(|beat| beat.state() == InstanceState::Ready);
    let writer =
        writer.with_context(|| format!("volume {} has no writer that is ready", volume.name))?;
    let shown = engine::instance_name(control, name, &writer.name);
    tell(&format!("{shown} is comparing its files with storage, and its tables with the replicas"));
    let report = mysql::verify::request(Path::new(&writer.data_dir))?;
    let (outcome, verdict) = match (report.differences.is_empty(), report.unsettled.is_empty()) {
        (false, _) => (Outcome::Different, "DIFFERENT"),
        (true, false) => (Outcome::Unsettled, "inconclusive (not everything could be compared)"),
        (true, true) => (Outcome::Same, "identical"),
    };
    let counts = json!({
        "tablespaces": report.tablespaces,
        "pages_compared": report.pages_compared,
        "pages_not_compared": report.pages_not_compared,
        "files_compared": report.files_compared,
        "replicas": report.replicas,
        "replica_tables_compared": report.replica_tables_compared,
    });
    let all = json!({
        "outcome": outcome, "writer": writer.name, "epoch": volume.epoch, "counts": counts,
        "differences": report.differences, "unsettled": report.unsettled,
    });
    let mut text = format!(
        "{verdict} (epoch {}, writer {})\n  tablespaces        {}\n  pages              {} compared, {} changed, freed or \
         compressed since\n  other files        {}\n  replicas           {}, with {} equal to the writer's\n",
        volume.epoch,
        shown,
        report.tablespaces,
        report.pages_compared,
        report.pages_not_compared,
        report.files_compared,
        report.replicas,
        plural(report.replica_tables_compared, "table")
    );
    let different = report.differences.iter().map(|what| ("different", what));
    for (how, what) in different
        .chain(report.unsettled.iter().map(|what| ("not settled", what)))
        .take(DIFFERENCES_LISTED_MAX)
    {
        let what = with_instance_name(what, |daemon| engine::instance_name(control, name, daemon));
        writeln!(text, "  {how:<18} {what}").expect("writing to a String does not fail");
    }
    Ok(Comparison { outcome, text, json: format!("{all:#}") })
}

/// The writer's findings call a replica by its daemon's name, which only JSON shows.
fn with_instance_name(finding: &str, name_of: impl Fn(&str) -> String) -> String {
    let failure = finding.strip_prefix("replica ").and_then(|rest| rest.split_once(": "));
    if let Some((daemon, error)) = failure {
        format!("replica {}: {error}", name_of(daemon))
    } else if let Some((table, daemon)) = finding.rsplit_once(" on replica ") {
        format!("{table} on replica {}", name_of(daemon))
    } else {
        finding.to_owned()
    }
}
