//! Keeps this host's copy of the policy and the control store's the same, and the host's files following it (`hosts-converge`).

use std::net::IpAddr;
use std::path::Path;
use std::sync::{Arc, LazyLock, Mutex, MutexGuard, mpsc};
use std::time::Duration;

use admin::policy::{FOLLOW_EVERY, Files, Follower, Machine};
use anyhow::Context as _;
use axum::extract::State;
use axum::routing::{get, post};
use axum::{Json, Router};
use registry::policy::{Member, Policy, RuleFiles};
use serde_json::json;

use super::context::{Context, respond};
use crate::client::policy::{CHECK_RULES, POLICY, PolicyStatus, STATUS, ask_hosts};
use crate::client::remote::RemoteHost;
use crate::host::plan::Plan;
use crate::host::restarts;
use crate::host::shared_rules::{HostRules, LoadedRules};
use crate::policy::{self, HostFiles, own_rules};

/// The service begins to listen when it has caught up, or after so long.
const CAUGHT_UP_WITHIN: Duration = Duration::from_secs(2);
/// Every process reads its TLS files twice in this time.
const FILES_READ_WITHIN: Duration = Duration::from_secs(1);

/// Held during a round.
static FOLLOWER: LazyLock<Mutex<(Follower, own_rules::Checked)>> = LazyLock::new(Mutex::default);
/// The last round's outcome, which is read without waiting for the next.
static OUTCOME: LazyLock<Mutex<Outcome>> = LazyLock::new(Mutex::default);
/// The TLS files that the other processes have had the time to read. Reloading this process's own credentials instead
/// would keep the change out of its audit log.
static WAITED_FOR: Mutex<Option<Arc<tls::Credentials>>> = Mutex::new(None);

#[derive(Clone, Default)]
struct Outcome {
    problem: Option<String>,
    own_rules: Option<Result<RuleFiles, String>>,
}

pub(super) fn routes() -> Router<Arc<Context>> {
    let check = |State(context), Json(rules): Json<RuleFiles>| {
        respond(context, move |_| own_rules::check(&rules))
    };
    let synchronize = |State(context)| {
        respond(context, |context| {
            follow(context)?;
            if let Some(own) = tls::installed() {
                let wait = || std::thread::sleep(FILES_READ_WITHIN);
                wait_for_revocations(own.directory(), &mut env::lock(&WAITED_FOR), wait)?;
            }
            status(context)
        })
    };
    Router::new()
        .route(
            POLICY,
            get(|State(context)| respond(context, |context| policy::read_copy(&context.paths))),
        )
        .route(STATUS, get(|State(context)| respond(context, status)).post(synchronize))
        .route(CHECK_RULES, post(check))
}

pub(super) fn start(context: &Arc<Context>) -> anyhow::Result<()> {
    let (context, (done, first_round)) = (Arc::clone(context), mpsc::sync_channel(1));
    let work = move || {
        loop {
            // A control plane that does not answer is reported by others.
            follow(&context).ok();
            done.try_send(()).ok();
            std::thread::sleep(FOLLOW_EVERY);
        }
    };
    std::thread::Builder::new()
        .name("policy".to_owned())
        .spawn(work)
        .context("cannot start a thread")?;
    first_round.recv_timeout(CAUGHT_UP_WITHIN).ok();
    Ok(())
}

/// The caller takes this host's answer to mean that its processes refuse what has been revoked. They have the same list
/// as this one, so after each change of its own files it gives them the time to read theirs.
fn wait_for_revocations(
    own_files: &Path,
    waited_for: &mut Option<Arc<tls::Credentials>>,
    wait: impl Fn(),
) -> anyhow::Result<()> {
    waited_for.take_if(|files| files.reload().unwrap_or(true));
    if waited_for.is_none() {
        // The first failure may be a renewal in progress.
        let files = tls::Credentials::load(own_files).or_else(|_| {
            wait();
            tls::Credentials::load(own_files)
        });
        let files = files.context("this host cannot load its list of revoked certificates")?;
        wait();
        *waited_for = Some(files);
    }
    Ok(())
}

fn outcome() -> MutexGuard<'static, Outcome> {
    env::lock(&OUTCOME)
}

/// One round. It fails if the control plane does not answer, having done what it can without.
pub(super) fn follow(context: &Context) -> Result<(), registry::Error> {
    let (follower, checked) = &mut *env::lock(&FOLLOWER);
    let own_rules = checked.own(&context.paths);
    let valid_rules = own_rules.as_ref().and_then(|rules| rules.as_ref().ok());
    let machine = ThisMachine { context, files: HostFiles(&context.paths) };
    let round = follower.catch_up(&machine, &context.control, valid_rules);
    let problem = round.problem.clone();
    if let Some(problem) = problem.as_ref().filter(|_| problem != outcome().problem) {
        tracing::warn!(problem, "this host does not follow the installation's policy; retrying");
    }
    *outcome() = Outcome { problem, own_rules };
    // The audit trail must not show this as something that the host's administrator has just done.
    registry::audit::acting_as("policy sync", || round.write_back(&context.control))
}

struct ThisMachine<'a> {
    context: &'a Context,
    files: HostFiles<'a>,
}

impl Machine for ThisMachine<'_> {
    fn name(&self) -> &str {
        &self.context.name
    }

    fn files(&self) -> &dyn Files {
        &self.files
    }

    fn ask_hosts(&self, addresses: &[IpAddr]) -> Option<Policy> {
        ask_hosts(&Vec::from_iter(addresses.iter().copied().map(RemoteHost::at)))
    }

    fn update_join_file(&self, hosts: &[Member]) -> anyhow::Result<()> {
        if Plan::read(&self.context.paths.join_file()).is_ok_and(|plan| plan.hosts != hosts) {
            self.context.update_join_file(|plan| plan["hosts"] = json!(hosts))?;
        }
        Ok(())
    }
}

fn status(context: &Context) -> anyhow::Result<PolicyStatus> {
    let (paths, Outcome { problem, own_rules }) = (&context.paths, outcome().clone());
    let mut status = PolicyStatus {
        problem,
        own_file: own_rules::file(paths).map(|file| file.display().to_string()),
        pending_restarts: restarts::pending(paths)?,
        secrets: policy::fingerprints(&Plan {
            secrets: super::secrets::read(context)?,
            ..Plan::read(&paths.join_file())?
        }),
        ..PolicyStatus::default()
    };
    match (HostRules::read(&paths.agent())?, own_rules) {
        (HostRules::Shared(rules), _) => {
            let loaded = LoadedRules::read(&paths.agent())?;
            let behind =
                [("its instances".to_owned(), "the agent has not passed them on".to_owned())];
            status.pending_instances =
                if loaded.digest == rules.digest() { loaded.pending } else { behind.into() };
            (status.rules, status.uses_shared_rules) = (Some(rules.digest()), true);
        }
        (HostRules::Unknown, _) => drop(
            status
                .problem
                .get_or_insert_with(|| "it has not reached the installation yet".to_owned()),
        ),
        (HostRules::Own, Some(Ok(own))) => status.rules = Some(own.digest()),
        (HostRules::Own, Some(Err(why))) => status.own_file_problem = Some(why),
        (HostRules::Own, None) => {}
    }
    Ok(status)
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;
    use std::fs::File;
    use std::time::SystemTime;

    use super::*;

    #[test]
    fn each_revocation_is_waited_for_whatever_the_clock_says() -> anyhow::Result<()> {
        let dir = tempfile::tempdir()?;
        let authority = tls::Authority::create(dir.path(), None)?;
        let own = authority.issue(&tls::Request::new("admin/host1".parse()?))?.dir;
        let list = own.join("revoked");
        let (waits, mut waited_for) = (Cell::new(0), None);
        let mut answer = || {
            wait_for_revocations(&own, &mut waited_for, || waits.update(|count| count + 1))
                .map(|()| waits.take())
        };
        assert_eq!(answer()?, 1, "the list may have changed just before this process started");
        assert_eq!(answer()?, 0);

        let in_an_hour = SystemTime::now() + Duration::from_hours(1);
        for (serial, written) in
            [("0a1b2c3d4e5f6071", in_an_hour), ("1a1b2c3d4e5f6071", SystemTime::UNIX_EPOCH)]
        {
            authority.add_revoked([serial].into_iter())?;
            File::open(&list)?.set_modified(written)?;
            assert_eq!((answer()?, answer()?), (1, 0));
        }

        std::fs::write(&list, "not a serial number")?;
        assert!(answer().is_err(), "a list that cannot be loaded is not in force");
        Ok(())
    }
}
