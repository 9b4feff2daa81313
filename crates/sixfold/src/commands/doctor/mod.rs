//! `sixfold doctor`: what is wrong with an installation, and what to do about it. JSON field names are a contract.

pub(crate) mod args;

use std::process::ExitCode;

use args::DoctorArgs;
use installation::doctor::{Finding, Level, examine_deployment};
use serde_json::json;

use crate::cli::ClusterArgs;
use crate::output::{print_result, say};

/// Prints the findings; the exit status is that of the worst.
pub(crate) fn run(args: &DoctorArgs) -> ExitCode {
    let findings =
        examine(&args.list.cluster).unwrap_or_else(|error| vec![Finding::unusable(&error)]);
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

/// Fails only if no cluster is selected, or this user's identity cannot be loaded.
fn examine(cluster: &ClusterArgs) -> anyhow::Result<Vec<Finding>> {
    if let Some(control) = cluster.deployment()? {
        return Ok(examine_deployment(&control, cluster.join_file().as_deref()));
    }
    local::examine(&local::Layout::new(&cluster.dir.dir)?)
}

fn lines(findings: &[Finding]) -> String {
    let line = |Finding { check, level, message, remedy, .. }: &Finding| {
        let remedy = remedy.as_ref().map(|remedy| format!("{:23}fix: {remedy}\n", ""));
        format!("{:9}{check:14}{message}\n{}", level.as_str(), remedy.unwrap_or_default())
    };
    findings.iter().map(line).collect()
}
