//! What several checks say alike.

use registry::policy::Policy;

use crate::doctor::facts::{Control, Facts, Setup};
use crate::doctor::finding::Findings;

pub(crate) const AGENT_SILENT_MS: u64 = 10_000;

/// The control plane's answers; without them the check is skipped.
pub(crate) fn need_control<'a>(facts: &'a Facts, findings: &mut Findings) -> Option<&'a Control> {
    if facts.control.is_err() {
        findings.skip("not checked, since the control plane does not answer");
    }
    facts.control.as_ref().ok()
}

/// Says on which hosts `what` could not be checked.
pub(crate) fn skip_unreached_hosts(facts: &Facts, findings: &mut Findings, what: &str) {
    let silent = facts.hosts.iter().filter(|host| host.answers.is_err());
    let silent: Vec<&str> = silent.map(|host| host.name.as_str()).collect();
    let why = match facts.setup {
        Setup::Development => return,
        Setup::Kubernetes => {
            "on Kubernetes, watch the nodes and volumes with its own monitoring".to_owned()
        }
        Setup::Manual => {
            "only installations from `sixfold init` have a host service to ask".to_owned()
        }
        Setup::Installed if facts.hosts.is_empty() => {
            "asking the hosts needs an administrator's identity; run this as root on one of them"
                .to_owned()
        }
        Setup::Installed if silent.is_empty() => return,
        Setup::Installed if silent.len() < facts.hosts.len() => {
            let checked = Vec::from_iter(facts.answers().map(|(name, _)| name)).join(", ");
            let silent = silent.join(", ");
            return findings.skip(format!("{what} checked on {checked}, but not on {silent}"));
        }
        Setup::Installed => format!("no host service answers on {}", silent.join(", ")),
    };
    findings.skip(format!("{what} not checked: {why}"));
}

/// Without the control plane, only the control hosts are asked.
pub(crate) fn may_be_control_host(facts: &Facts, name: &str) -> bool {
    let policy = facts.control.as_ref().ok().and_then(|control| control.policy.as_ref());
    let control = policy.and_then(Policy::control_hosts);
    control.is_none_or(|control| control.hosts.iter().any(|host| host.name.as_str() == name))
}

/// How to start a process that is down.
pub(crate) fn start_remedy(facts: &Facts, name: &str) -> String {
    match facts.setup {
        Setup::Development => format!("run `sixfold dev start {name}`, or `sixfold dev kill {name} --signal CONT` if it hangs"),
        Setup::Installed => "bring its host back, or run `systemctl start sixfold.target` there; `journalctl -u 'sixfold-*'` says why it stopped".to_owned(),
        Setup::Kubernetes => "run `kubectl describe` and `kubectl logs` on its pod".to_owned(),
        Setup::Manual => "read its log, and start it again".to_owned(),
    }
}
