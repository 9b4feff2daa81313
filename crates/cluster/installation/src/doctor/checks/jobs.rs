//! The check for jobs that an internal error has stopped.

use super::shared::need_control;
use crate::client::jobs::StoppedJob;
use crate::doctor::facts::Facts;
use crate::doctor::finding::{Findings, Level};

/// Twice a job's longest pause. One that has not been stopped for so long works again.
const FAILS_FOR_SECONDS: u64 = 120;
const WARNS_FOR_SECONDS: u64 = 86_400;
const REMEDY: &str = "commits are not affected, and the job is retried at least once a minute; report the error, with the \
    process's log";

pub(crate) fn jobs(facts: &Facts, findings: &mut Findings) {
    for StoppedJob { process, report, .. } in &facts.stopped_jobs {
        let level = match report.seconds_ago {
            ..FAILS_FOR_SECONDS => Level::Failure,
            FAILS_FOR_SECONDS..WARNS_FOR_SECONDS => Level::Warning,
            _ => continue,
        };
        let message = format!(
            "{process}: an internal error stopped its {} job {} s ago ({} since its start): {}",
            report.kind, report.seconds_ago, report.panics, report.message
        );
        findings.problem(level, message, REMEDY);
    }
    if need_control(facts, findings).is_some() {
        findings.otherwise(
            "no process reports an internal error in backup, replication, metrics or DNS",
        );
    }
}
