//! What has happened to a backup that its operator should know, although the archiver goes on. Each warning ends with
//! what to do, after its last semicolon.

use std::time::Duration;

use super::coordinator::Coordinator;
use crate::source::Cluster;
use crate::time::Time;

/// How long a step of the clock or a loss of objects is reported.
const REPORTED_FOR: Duration = Duration::from_secs(24 * 3600);
const RUN_NTP: &str = "run an NTP client, such as chrony, on every host";

impl<C: Cluster> Coordinator<C> {
    /// See the module's description.
    pub fn warnings(&self) -> Vec<String> {
        let is_recent = |steady: Time| self.steady.since(steady) < REPORTED_FOR;
        let step = self.root.series.iter().rev().find_map(|series| series.clock.last);
        let step = step.filter(|step| is_recent(step.steady)).map(|step| {
            format!(
                "the clock was stepped from {} to {} before LSN {}, so some moments around those can be restored only with --to-lsn; {RUN_NTP}",
                step.before, step.after, step.point.end
            )
        });
        let skew = self.tail.clock.disagreement().map(|apart| {
            format!(
                "its commit times, which restores go by, are {} s apart from the clock of the node that archives it; {RUN_NTP}",
                apart.as_secs()
            )
        });
        let loss = self.root.loss.as_ref().filter(|loss| is_recent(loss.steady)).map(|loss| {
            format!(
                "{}; find the cause, and check with `sixfold backup status` and `sixfold backup verify` what can be restored",
                loss.what
            )
        });
        [step, skew, loss].into_iter().flatten().collect()
    }
}
