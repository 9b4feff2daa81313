//! The judgement: from facts to findings. Pure.

use super::facts::Facts;
use super::finding::{Finding, Findings};

mod databases;
mod fitness;
mod hosts;
mod jobs;
mod pages;
mod replicas;
mod shared;
mod storage;

type Check = fn(&Facts, &mut Findings);

/// In the order in which they are printed: causes before their effects.
const CHECKS: [(&str, Check); 15] = [
    ("control", hosts::control),
    ("services", hosts::services),
    ("nodes", storage::nodes),
    ("quorum", storage::quorum),
    ("pages", pages::pages),
    ("fitness", fitness::fitness),
    ("clusters", databases::clusters),
    ("replicas", replicas::replicas),
    ("disks", storage::disks),
    ("clocks", hosts::clocks),
    ("certificates", hosts::certificates),
    ("jobs", jobs::jobs),
    ("backup", databases::backup),
    ("regions", databases::regions),
    ("versions", hosts::versions),
];

/// At least one finding of every check.
pub(crate) fn all(facts: &Facts) -> Vec<Finding> {
    let run = |(name, check): (&'static str, Check)| {
        let mut findings = Findings::new(name);
        check(facts, &mut findings);
        findings.all
    };
    CHECKS.into_iter().flat_map(run).collect()
}

#[cfg(test)]
mod tests;
