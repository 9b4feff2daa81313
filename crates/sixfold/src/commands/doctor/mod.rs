//! `sixfold doctor`: what is wrong with an installation, and what to do about it. JSON field names are a contract.
//!
//! Reading order: [`facts`] (what is known), [`collect`] (asking for it), [`finding`], [`checks`] (the pure judgement).

pub(crate) mod args;
mod checks;
mod collect;
mod facts;
mod finding;

use std::process::ExitCode;

use args::DoctorArgs;
use finding::{Finding, Level};
use serde_json::json;

use crate::output::{print_result, say};

/// Prints the findings; the exit status is that of the worst.
pub(crate) fn run(args: &DoctorArgs) -> ExitCode {
    let findings = match collect::facts(&args.list.cluster) {
        Ok(facts) => checks::all(&facts),
        Err(error) => vec![Finding::unusable(&error)],
    };
    let count = |level| findings.iter().filter(|finding| finding.level == level).count();
    let (failures, warnings) = (count(Level::Failure), count(Level::Warning));
    let (status, code) = match (failures, warnings) {
        (0, 0) => ("healthy", 0),
        (0, _) => ("warnings", 1),
        _ => ("failures", 2),
    };
    let text = if args.list.json {
        format!("{:#}", json!({ "status": status, "findings": findings }))
    } else if code == 0 {
        format!("{}\nno problems found", lines(&findings))
    } else {
        format!("{}\nfailures: {failures}, warnings: {warnings}", lines(&findings))
    };
    match print_result(&text) {
        Ok(()) => ExitCode::from(code),
        Err(error) => {
            say(&format!("sixfold: {error:#}"));
            ExitCode::from(2)
        }
    }
}

fn lines(findings: &[Finding]) -> String {
    let line = |Finding { check, level, message, remedy }: &Finding| {
        let remedy = remedy.as_ref().map(|remedy| format!("{:23}fix: {remedy}\n", ""));
        format!("{:9}{check:14}{message}\n{}", level.as_str(), remedy.unwrap_or_default())
    };
    findings.iter().map(line).collect()
}
