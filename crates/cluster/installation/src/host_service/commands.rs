//! Runs a command for a caller elsewhere, and keeps its output until that fetches it (`commands-run-on-a-host`).
//!
//! This service only finds the caller's scope. The child process gives up root before it reads the command, and decides
//! whether the scope allows it.

use std::collections::BTreeMap;
use std::io::{Read, Write as _};
use std::os::unix::process::CommandExt as _;
use std::process::{Child, Command, Stdio};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use anyhow::{Context as _, bail, ensure};
use axum::extract::State;
use axum::routing::post;
use axum::{Extension, Json, Router};
use registry::audit::ACTOR_VARIABLE;
use registry::policy::Grant;
use registry::scope::{Level, Scope};
use rustix::process::Signal;
use system::processes::Process;
use telemetry::Caller;
use tls::Role;

use super::context::{Context, respond};
use crate::client::commands::{CommandJob, Output, POLL, Poll, RemoteCommand, START};
use crate::host::paths::service_user;
use crate::host::secrets::task::SYSTEMD_PATH;

/// At a time, of one identity and of all.
const OWN_COMMANDS_MAX: usize = 8;
const COMMANDS_MAX: usize = 64;
/// A command waits while its caller has so much left to fetch.
const OUTPUT_BYTES_MAX: usize = 256 << 10;
/// A command is killed when its caller has not asked for so long, as after a revocation. An API server continues its operation.
const ABANDONED_AFTER: Duration = Duration::from_secs(15);
const WATCH_EVERY: Duration = Duration::from_millis(20);

static RUNNING: Mutex<BTreeMap<u64, Running>> = Mutex::new(BTreeMap::new());

struct Running {
    identity: String,
    process: Option<Process>,
    output: Output,
    polled: Instant,
}

pub(super) fn routes() -> Router<Arc<Context>> {
    let start = |State(context), Extension(caller): Extension<Caller>, Json(command)| {
        respond(context, move |context| start(context, &caller, command))
    };
    let poll = |State(context), Extension(caller): Extension<Caller>, Json(request)| {
        respond(context, move |_| poll(&caller, &request))
    };
    Router::new().route(START, post(start)).route(POLL, post(poll))
}

fn name_of(caller: &Caller) -> String {
    caller.identity.as_ref().map(ToString::to_string).unwrap_or_default()
}

fn scope_of(context: &Context, caller: &Caller) -> anyhow::Result<Option<Scope>> {
    // From the control store, since this host's copy may be behind.
    let (policy, serial) =
        (context.control.policy()?, caller.serial.as_deref().unwrap_or_default());
    ensure!(
        !policy.revoked().contains(serial),
        "the certificate of {} is revoked; ask an administrator for a new identity",
        name_of(caller)
    );
    match caller.identity.as_ref().map(tls::Identity::role) {
        Some(Role::Admin) => Ok(None),
        Some(Role::Operator) => Scope::new(Level::Read, &[]).map(Some).map_err(anyhow::Error::msg),
        _ => match policy.get::<Grant>(serial).and_then(|grant| grant.scope) {
            Some(scope) => Ok(Some(scope)),
            None => bail!(
                "{} has been given no access; an administrator does that with `sixfold access grant`",
                name_of(caller)
            ),
        },
    }
}

fn start(context: &Context, caller: &Caller, command: RemoteCommand) -> anyhow::Result<u64> {
    let (config, identity) = (context.paths.config("api"), name_of(caller));
    ensure!(config.exists(), "this is no control host; correct --control");
    let job = CommandJob {
        command,
        identity: identity.clone(),
        scope: scope_of(context, caller)?,
        config,
    };
    let mut command = Command::new(&context.program);
    command
        .args(["host", "command"])
        .current_dir("/")
        .env_clear()
        .env("PATH", SYSTEMD_PATH)
        .env(ACTOR_VARIABLE, format!("{identity} at {}", caller.address.ip()));
    command.envs(std::env::vars().filter(|(name, _)| locates_a_server(name)));
    if let Some(user) = service_user() {
        command.uid(user.uid).gid(user.gid);
    }
    let (id, mut running) = (registry::token(), env::lock(&RUNNING));
    let own = running.values().filter(|other| other.identity == identity).count();
    ensure!(
        own < OWN_COMMANDS_MAX && running.len() < COMMANDS_MAX,
        "too many commands are running; wait for one to end"
    );
    let mut child = command
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .context("cannot start the command")?;
    running.insert(
        id,
        Running {
            identity,
            process: Process::of_child(child.id()),
            output: Output::default(),
            polled: Instant::now(),
        },
    );
    drop(running);
    let input = serde_json::to_vec(&job)?;
    let work = move || {
        // A child that does not read it says why.
        child.stdin.take().map(|mut stdin| stdin.write_all(&input));
        watch(id, child);
    };
    std::thread::Builder::new()
        .name("command".to_owned())
        .spawn(work)
        .context("cannot start a thread")?;
    Ok(id)
}

/// `None` once the caller has fetched everything, or is gone.
fn with<T>(id: u64, work: impl FnOnce(&mut Running) -> T) -> Option<T> {
    let mut running = env::lock(&RUNNING);
    running.retain(|_, command| command.polled.elapsed() < ABANDONED_AFTER);
    running.get_mut(&id).map(work)
}

fn collect(id: u64, mut pipe: impl Read, stream: fn(&mut Output) -> &mut Vec<u8>) {
    let mut buffer = vec![0; 16 << 10];
    while let Ok(count @ 1..) = pipe.read(&mut buffer) {
        with(id, |command| stream(&mut command.output).extend(&buffer[..count]));
        while with(id, |command| stream(&mut command.output).len() > OUTPUT_BYTES_MAX) == Some(true)
        {
            std::thread::sleep(WATCH_EVERY);
        }
    }
}

fn watch(id: u64, mut child: Child) {
    let (stdout, stderr) = (child.stdout.take(), child.stderr.take());
    let status = std::thread::scope(|scope| {
        scope.spawn(|| stdout.map(|pipe| collect(id, pipe, |output| &mut output.stdout)));
        scope.spawn(|| stderr.map(|pipe| collect(id, pipe, |output| &mut output.stderr)));
        while matches!(child.try_wait(), Ok(None)) && with(id, |_| ()).is_some() {
            std::thread::sleep(WATCH_EVERY);
        }
        child.kill().ok();
        child.wait().ok().and_then(|status| u8::try_from(status.code()?).ok())
    });
    with(id, |command| command.output.status = Some(status.unwrap_or(1)));
}

fn poll(caller: &Caller, Poll { id, interrupt }: &Poll) -> anyhow::Result<Output> {
    let take = |command: &mut Running| {
        (command.identity == name_of(caller)).then(|| {
            command.polled = Instant::now();
            (command.process, std::mem::take(&mut command.output))
        })
    };
    let (process, output) = with(*id, take)
        .flatten()
        .context("the command is no longer known, as after a restart of this service")?;
    if output.status.is_some() {
        env::lock(&RUNNING).remove(id);
    } else if let Some(process) = process.filter(|_| *interrupt) {
        process.signal(Signal::INT)?;
    }
    Ok(output)
}

/// Whether this environment variable says where a database server is installed.
fn locates_a_server(name: &str) -> bool {
    ["SIXFOLD_PG", "SIXFOLD_MARIADB", "SIXFOLD_MYSQLD"].iter().any(|start| name.starts_with(start))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_command_finds_every_server_and_gets_no_password() {
        for name in ["SIXFOLD_PG18_BIN", "SIXFOLD_MARIADBD_11_8", "SIXFOLD_MYSQLD_8_4"] {
            assert!(locates_a_server(name), "{name}");
        }
        assert!(!locates_a_server("SIXFOLD_MYSQL_PASSWORD"));
    }
}
