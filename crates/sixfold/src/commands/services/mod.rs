//! `sixfold services`: what systemd does for a host's services, for containers and other hosts without it.

pub(crate) mod args;
pub(crate) mod paths;

use std::fs::{self, File, OpenOptions};
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context as _, ensure};
use args::ServicesCommand;
use paths::{Paths, service_user};
use rustix::process::{Signal, WaitOptions, wait};

use super::agent::children::{is_service, stop};
use crate::output::say;
use crate::system::processes::{INSTANCE_PROGRAMS, Process, wait_gone, working_in};
use crate::system::signals;

/// Names the supervisor's own log and pid file.
const SUPERVISOR: &str = "services";
const AGENT: &str = "agent";
const POLL_EVERY: Duration = Duration::from_millis(100);
const RESTART_AFTER: Duration = Duration::from_secs(1);
const SERVICE_STOPS_WITHIN: Duration = Duration::from_secs(20);
const HOST_STOPS_WITHIN: Duration = Duration::from_secs(300);

/// Runs a subcommand.
pub(crate) fn run(command: &ServicesCommand) -> anyhow::Result<()> {
    match command {
        ServicesCommand::Run(args) => supervise(&Paths::new(&args.root)?),
        ServicesCommand::Stop(args) => {
            let paths = Paths::new(&args.root)?;
            let supervisor = find(&paths, SUPERVISOR).context(
                "`sixfold services run` is not running; under systemd, use `systemctl stop 'sixfold-*'`",
            )?;
            ensure!(terminate(supervisor, HOST_STOPS_WITHIN)?, "the services did not stop in time");
            Ok(())
        }
    }
}

fn pid_file(paths: &Paths, name: &str) -> PathBuf {
    paths.logs.join(format!("{name}.pid"))
}

fn find(paths: &Paths, name: &str) -> Option<Process> {
    Process::from_file(&pid_file(paths, name))
}

/// Returns whether the process has exited in time.
fn terminate(process: Process, limit: Duration) -> anyhow::Result<bool> {
    process.signal(Signal::TERM)?;
    Ok(wait_gone(limit, || Vec::from_iter(process.lives().then_some(process))))
}

fn program() -> anyhow::Result<PathBuf> {
    std::env::current_exe().context("cannot locate the sixfold executable")
}

fn create_logs(paths: &Paths) -> anyhow::Result<()> {
    let parent = paths.logs.parent().unwrap_or(&paths.root);
    crate::system::private::create_passage(parent)
        .and_then(|()| fs::create_dir_all(&paths.logs))
        .with_context(|| format!("cannot create {}", paths.logs.display()))
}

fn spawn(paths: &Paths, name: &str, command: &mut Command) -> anyhow::Result<()> {
    let path = paths.logs.join(format!("{name}.log"));
    let log = OpenOptions::new().create(true).append(true).open(&path);
    let log = log.with_context(|| format!("cannot open {}", path.display()))?;
    command.stdout(log.try_clone().context("cannot redirect output to the log")?).stderr(log);
    let child = command.process_group(0).current_dir("/").stdin(Stdio::null()).spawn();
    let child = child.with_context(|| format!("cannot start {name}"))?;
    let process = Process::of_child(child.id()).context("cannot find a child in /proc")?;
    process.write_file(&pid_file(paths, name))
}

/// Starts a `sixfold services run` that outlives this process, unless one runs.
pub(crate) fn start_in_background(paths: &Paths) -> anyhow::Result<()> {
    create_logs(paths)?;
    if find(paths, SUPERVISOR).is_none() {
        spawn(
            paths,
            SUPERVISOR,
            Command::new(program()?).args(["services", "run", "--root"]).arg(&paths.root),
        )?;
    }
    say("services run without systemd; after a reboot, start them with `sixfold services run`");
    Ok(())
}

fn start(paths: &Paths, service: &str, program: &Path) -> anyhow::Result<()> {
    let mut command = Command::new(if service == "etcd" { Path::new("etcd") } else { program });
    if service == "etcd" {
        let file = paths.etc.join("etcd.env");
        let text =
            fs::read_to_string(&file).with_context(|| format!("cannot read {}", file.display()))?;
        command.envs(
            text.lines().filter(|it| it.starts_with("ETCD_")).filter_map(|it| it.split_once('=')),
        );
    } else {
        command.args(service.split('-').next()).env_remove("SIXFOLD_TLS");
        command.arg("--config").arg(paths.etc.join(format!("{service}.toml")));
    }
    if let Some(user) = service_user().filter(|_| service != AGENT) {
        command.uid(user.uid).gid(user.gid);
    }
    spawn(paths, service, &mut command)
}

fn supervise(paths: &Paths) -> anyhow::Result<()> {
    let (services, etc) = (paths.services()?, paths.etc.display());
    ensure!(
        !services.is_empty(),
        "{etc} configures no service; run `sixfold init` or `sixfold join`"
    );
    create_logs(paths)?;
    let lock = File::open(&paths.logs).context("cannot open the log directory")?;
    ensure!(lock.try_lock().is_ok(), "`sixfold services run` is already running for {etc}");
    signals::install()?;
    let own = Process::find(std::process::id()).context("cannot find this process in /proc")?;
    own.write_file(&pid_file(paths, SUPERVISOR))?;
    let (program, mut due) = (program()?, Instant::now());
    while signals::requests() == 0 {
        // As a container's first process, this also reaps orphans.
        while let Ok(Some(_)) = wait(WaitOptions::NOHANG) {}
        if Instant::now() >= due {
            due = Instant::now() + RESTART_AFTER;
            for service in services.iter().filter(|service| find(paths, service).is_none()) {
                say(&format!("starting {service}"));
                start(paths, service, &program).unwrap_or_else(|error| say(&format!("{error:#}")));
            }
        }
        std::thread::sleep(POLL_EVERY);
    }
    for service in services.iter().rev() {
        say(&format!("stopping {service}"));
        if let Some(process) = find(paths, service)
            && !terminate(process, SERVICE_STOPS_WITHIN)?
        {
            process.signal(Signal::KILL)?;
        }
        if service == AGENT {
            stop_instances(paths)?;
        }
    }
    Ok(())
}

/// Stops the agent's children, while the storage nodes can still take their last log.
fn stop_instances(paths: &Paths) -> anyhow::Result<()> {
    let dir = paths.data.join(AGENT);
    let daemons = working_in(&dir, INSTANCE_PROGRAMS).into_iter().filter(|it| is_service(*it));
    let daemons: Vec<Process> = daemons.collect();
    daemons.iter().try_for_each(|daemon| daemon.signal(Signal::TERM).map(drop))?;
    wait_gone(HOST_STOPS_WITHIN / 4, || daemons.iter().copied().filter(|it| it.lives()).collect());
    stop(None, &dir)
}
