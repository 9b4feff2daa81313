//! The judgement: from facts to findings. Pure.

use super::facts::{Facts, Setup};
use super::finding::{Finding, Findings};

mod databases;
mod down_hosts;
mod endpoints;
mod fitness;
mod hosts;
mod jobs;
mod pages;
mod policy;
mod replicas;
mod shared;
mod storage;

type Check = fn(&Facts, &mut Findings);

/// In the order in which they are printed: causes before their effects.
const CHECKS: [(&str, Check); 18] = [
    ("services", down_hosts::down_hosts),
    ("control", hosts::control),
    ("services", hosts::services),
    ("nodes", storage::nodes),
    ("quorum", storage::quorum),
    ("pages", pages::pages),
    ("fitness", fitness::fitness),
    ("clusters", databases::clusters),
    ("endpoints", endpoints::endpoints),
    ("replicas", replicas::replicas),
    ("disks", storage::disks),
    ("clocks", hosts::clocks),
    ("certificates", hosts::certificates),
    ("policy", policy::policy),
    ("jobs", jobs::jobs),
    ("backup", databases::backup),
    ("regions", databases::regions),
    ("versions", hosts::versions),
];

/// The checks that apply only to an installation from `sixfold init`.
const OF_INSTALLATIONS: [&str; 2] = ["endpoints", "policy"];

fn applies(check: &str, facts: &Facts) -> bool {
    facts.setup == Setup::Installed || !OF_INSTALLATIONS.contains(&check)
}

/// At least one finding of every check that applies.
pub(crate) fn all(facts: &Facts) -> Vec<Finding> {
    let run = |(name, check): (&'static str, Check)| {
        let mut findings = Findings::new(name);
        check(facts, &mut findings);
        findings.all
    };
    CHECKS.into_iter().filter(|(name, _)| applies(name, facts)).flat_map(run).collect()
}

#[cfg(test)]
mod tests;
