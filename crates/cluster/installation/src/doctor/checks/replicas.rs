//! The check of the replicas: those that cannot finish their start, that have differed, or whose hold nears its end.

use registry::{ReplayState, ReplicaHealth};

use super::shared::need_control;
use crate::doctor::facts::Facts;
use crate::doctor::finding::{Findings, Level};

const END_OR_RAISE: &str = "end its oldest transaction (see pg_stat_activity there), or raise the parameters \
    sixfold.replica_hold_time and sixfold.replica_hold_percent on it; `sixfold status --json` also shows its own disk";
const RECONNECT_OR_RAISE: &str = "let its oldest sessions end, or raise the parameters sixfold.replica_hold_time and \
    sixfold.replica_hold_percent for its next reboot; at a limit it closes them";
const REPORT_DIFFERENCE: &str = "its rows are right again, and a reboot of it ends this warning; please report the \
    table's definition and the statements that changed it as a bug";
const READ_LOG: &str =
    "read its log, and check its host's CPU and disk; it restarts by itself once it is 1GB behind";

pub(crate) fn replicas(facts: &Facts, findings: &mut Findings) {
    let Some(control) = need_control(facts, findings) else { return };
    let survey = &control.survey;
    for ReplicaHealth { name, volume, report, .. } in &control.replicas {
        let Some(volume) = survey.status.volumes.iter().find(|known| known.id == *volume) else {
            continue;
        };
        let replica = format!("replica {} of volume {}", control.instance_name(name), volume.name);
        if let Some(obstacle) = &report.obstacle {
            let message = format!("{replica} is still starting: {}", obstacle.reason);
            findings.problem(Level::Warning, message, &obstacle.remedy);
        }
        if let Some(difference) = &report.difference {
            let message = format!("{replica} {}", difference.describe());
            findings.problem(Level::Warning, message, REPORT_DIFFERENCE);
        }
        let Some(hold) = &report.hold else { continue };
        let is_stalled = hold.replay == ReplayState::Stalled;
        if is_stalled || hold.limit_beyond(2).is_some() {
            let message = format!("{replica} {}; {}", hold.describe_lag(), hold.describe_cost());
            let remedy = match hold.replay {
                ReplayState::Stalled => READ_LOG,
                ReplayState::Pinned => RECONNECT_OR_RAISE,
                _ => END_OR_RAISE,
            };
            findings.problem(Level::Warning, message, remedy);
        }
    }
    findings.otherwise("no replica waits to start, or is near a limit of its hold");
}
