//! Checks that all hosts have the same CA for clients, and that it can sign only for the domain.

use crate::doctor::facts::Facts;
use crate::doctor::finding::{Findings, Level};
use crate::host::server_ca::Stage;

pub(super) fn check(facts: &Facts, findings: &mut Findings) {
    let hosts = facts
        .answers()
        .filter_map(|(host, answers)| Some((host, answers.checkup.client_ca.as_ref()?)));
    let Some((first, newest)) = hosts.clone().max_by_key(|(_, ca)| ca.steps) else { return };
    let command = |step| format!("`sixfold dns rotate-ca {step}`");
    let last_step = match newest.stage() {
        Stage::Prepared => "prepare",
        Stage::Switched => "switch",
        Stage::Settled => "finish",
    };
    for (host, _) in hosts.filter(|(_, ca)| *ca != newest) {
        let message = format!(
            "{host} has another CA for clients than {first}, so they may refuse its instances"
        );
        findings.problem(Level::Warning, message, format!("run {} on {first}", command(last_step)));
    }
    let (message, remedy) = match newest.stage() {
        Stage::Prepared => (
            "the CA for clients is being replaced, and the old one still signs",
            format!(
                "give every client what `sixfold dns ca` prints, then run {}",
                command("switch")
            ),
        ),
        Stage::Switched => (
            "the CA for clients is being replaced, and the old one is still handed out",
            format!("run {}", command("finish")),
        ),
        Stage::Settled if newest.is_constrained() => return,
        Stage::Settled => (
            "the CA for clients can sign for any IP address",
            format!("replace it, beginning with {}", command("prepare")),
        ),
    };
    findings.problem(Level::Warning, message, remedy);
}
