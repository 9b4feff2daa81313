//! The check for pages that storage nodes cannot build, or cannot download.

use input::plural;

use super::shared::need_control;
use crate::doctor::facts::{Download, Facts};
use crate::doctor::finding::{Findings, Level};

const REMEDY: &str = "reading such a page fails, and all others are unaffected: rebuild the index, or restore or empty \
    the table; see \"A page cannot be built\" in docs/operate/troubleshooting.md, and report the error";

pub(crate) fn pages(facts: &Facts, findings: &mut Findings) {
    let Some(control) = need_control(facts, findings) else { return };
    let survey = &control.survey;
    for volume in &survey.status.volumes {
        let up = survey.health.nodes.iter().filter(|node| node.state.takes_writes());
        let reports = up.flat_map(|node| &node.unbuildable).filter(|of| of.volume == volume.id);
        let Some(most) = reports.max_by_key(|report| report.count) else { continue };
        let message = format!(
            "volume {}: at least {} cannot be built from the log: {}",
            volume.name,
            plural(most.count, "page"),
            most.errors.join("; ")
        );
        findings.problem(Level::Failure, message, REMEDY);
    }
    for (volume, download) in &control.failed_downloads {
        match download {
            Download::Failing { node, why } => findings.problem(
                Level::Failure,
                format!("volume {volume}: node {node} cannot download its pages from the backup: {why}"),
                "queries that need those pages wait: bring back the bucket, the object and any node that is down, or restore another moment",
            ),
            Download::Unknown(why) => findings.problem(
                Level::Warning,
                format!("volume {volume}: cannot tell whether its pages are downloaded: {why}"),
                "run `sixfold volume files NAME` on a host of the installation",
            ),
        }
    }
    findings.otherwise("no storage node has met a page that it cannot build");
}
