//! Asks every host for its backup settings and master key, and changes them everywhere.

use std::collections::BTreeSet;
use std::sync::Arc;

use anyhow::{Context as _, bail, ensure};
use registry::Client;

use super::lock::Lock;
use super::rolling::restart_services;
use crate::client::remote::{RemoteHost, reports};
use crate::client::secrets::{RESTARTED, REWRAP, SECRETS, TASK};
use crate::host::secrets::task::Task;
use crate::host::secrets::values::{Backup, MasterKey, Secrets};

/// An installation whose hosts have all answered. No other maintenance command runs while this exists.
pub(crate) struct Hosts {
    pub control: Client,
    all: Vec<RemoteHost>,
    /// What each had at first.
    found: Vec<Secrets>,
    lock: Arc<Lock>,
}

impl Hosts {
    /// `control` is `None` for a development cluster. `by_hand` says what to do instead in a cluster that `sixfold init`
    /// has not set up.
    pub fn survey(control: Option<&str>, by_hand: &str) -> anyhow::Result<Hosts> {
        let not_installed = || {
            format!(
                "this command needs hosts that `sixfold init` and `join` have set up; otherwise {by_hand}"
            )
        };
        let control = Client::new(control.with_context(not_installed)?);
        let all = RemoteHost::all(&control)?;
        ensure!(!all.is_empty(), not_installed());
        let lock = Lock::take(&control)?;
        for (host, report) in all.iter().zip(reports(&all)) {
            let report = report.context("every host must take part, so nothing was changed")?;
            let mut users = report
                .services
                .iter()
                .filter(|service| ["host", "control", "node", "api"].contains(&service.kind()));
            if let Some(old) = users.find(|service| service.is_outdated) {
                bail!(
                    "{} on {} runs an old program; run `sixfold upgrade` first",
                    old.name,
                    host.name
                );
            }
        }
        let found = all.iter().map(|host| host.get(SECRETS)).collect::<anyhow::Result<_>>()?;
        Ok(Hosts { control, all, found, lock })
    }

    /// The settings of the first host that has any. Hosts are changed in that order.
    pub fn backup(&self) -> Option<&Backup> {
        self.found.iter().find_map(|secrets| secrets.backup.as_ref())
    }

    /// The installation's master key, if any host has one.
    pub fn master_key(&self) -> anyhow::Result<Option<MasterKey>> {
        most_recent(self.found.iter().filter_map(|secrets| secrets.master_key.as_ref()).collect())
    }

    /// Runs a task on one host after the other; `task` is told which is the first. Returns each host's name and answer.
    pub fn run_everywhere(
        &self,
        task: impl Fn(bool) -> Task,
    ) -> anyhow::Result<Vec<(&str, Vec<String>)>> {
        let hosts = self.all.iter().enumerate();
        hosts.map(|(at, host)| Ok((host.name.as_str(), host.post(TASK, &task(at == 0))?))).collect()
    }

    /// Has one host wrap the backup's data keys with the master keys that it has now.
    pub fn rewrap(&self) -> anyhow::Result<()> {
        let has_both = |secrets: &Secrets| secrets.backup.is_some() && secrets.master_key.is_some();
        let Some(at) = self.found.iter().position(has_both) else { return Ok(()) };
        self.all[at].post(REWRAP, &())
    }

    /// Hands `secrets` to every host, and restarts the services that need it, also after an earlier, interrupted change.
    pub fn apply(&self, secrets: &Secrets) -> anyhow::Result<()> {
        let apply = || {
            let mut due = BTreeSet::new();
            for host in &self.all {
                self.lock.confirm()?;
                let services: Vec<String> = host.post(SECRETS, secrets)?;
                due.extend(services.into_iter().map(|service| (host.name.clone(), service)));
            }
            if due.is_empty() {
                return Ok(());
            }
            restart_services(&self.control, &self.all, |host, service| {
                due.contains(&(host.name.clone(), service.name.clone()))
            })?;
            self.all.iter().try_for_each(|host| host.post(RESTARTED, &()))
        };
        apply().context("the change is not complete; run this command again once this is fixed")
    }
}

/// Hosts differ after an interrupted rotation, or when one has joined with an old join file. A rotation only ever adds a
/// key in front and later drops the others, so the most recent list holds the newest keys of most hosts.
fn most_recent(all: Vec<&MasterKey>) -> anyhow::Result<Option<MasterKey>> {
    let mut lists = Vec::new();
    for key in all {
        lists.push(match key {
            MasterKey::Keys(_) => (key, key.load()?.ids()),
            MasterKey::Command(_) => (key, Vec::new()),
        });
    }
    let covered = |(key, ids): &&(&MasterKey, Vec<_>)| {
        let is_covered = |(other, theirs): &&(&MasterKey, Vec<_>)| {
            other == key || theirs.first().is_some_and(|newest| ids.contains(newest))
        };
        lists.iter().filter(is_covered).count()
    };
    // Of equals, the first host's.
    Ok(lists.iter().rev().max_by_key(covered).map(|(key, _)| (*key).clone()))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each letter is a key, newest first.
    fn keys(letters: &str) -> MasterKey {
        MasterKey::Keys(
            letters.chars().map(|letter| format!("{}\n", letter.to_string().repeat(64))).collect(),
        )
    }

    #[test]
    fn an_interrupted_rotation_goes_forward_and_a_stale_host_is_overruled() {
        for (hosts, wanted) in [
            (["ba", "a", "a"], "ba"),
            (["a", "a", "ba"], "ba"),
            (["b", "ba", "ba"], "b"),
            (["a", "b", "b"], "b"),
            (["ba", "cb", "cb"], "cb"),
        ] {
            let all = hosts.map(keys);
            let chosen = most_recent(all.iter().collect()).expect("valid");
            assert!(chosen == Some(keys(wanted)), "{hosts:?}");
        }
    }
}
