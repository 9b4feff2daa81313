//! Starts and stops everything that the agent runs on this host: at boot, at shutdown, and when all services stop.
//!
//! A stop has three steps. A file tells the agent to start nothing more. The control plane marks the host as stopped,
//! and its writers are handed over. Then the instances shut down, and last the router. Without a control plane, the
//! second step is skipped. The host service clears the mark once the file is gone.

use std::fs;
use std::io::ErrorKind;
use std::path::Path;
use std::sync::mpsc;
use std::time::Duration;

use anyhow::Context as _;
use registry::{Client, HostMark};
use rustix::process::Signal;
use system::processes::{INSTANCE_PROGRAMS, Process, wait_gone, working_in};
use system::say;

use crate::host::identity::act_as;
use crate::host::local::LocalHost;
use crate::host::paths::{Paths, stopped_file};
use crate::maintenance::handover;
use crate::runner::children::{self, is_service};

/// Longer than the election of a control-plane leader.
const MARKED_WITHIN: Duration = Duration::from_secs(8);
const HANDED_OVER_WITHIN: Duration = Duration::from_secs(30);
/// How long a clean shutdown may take. A kill loses no committed data.
const STOPPED_WITHIN: Duration = Duration::from_secs(60);
/// The same without a control plane. Most hosts are then down, and a writer cannot store its last checkpoint.
const STOPPED_ALONE_WITHIN: Duration = Duration::from_secs(5);

/// Lets the agent start instances.
pub fn allow_instances(paths: &Paths) -> anyhow::Result<()> {
    let file = stopped_file(&paths.agent());
    match fs::remove_file(&file) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
        removed => removed.with_context(|| format!("cannot remove {}", file.display())),
    }
}

/// Hands the writers over if that is possible, and stops the instances and the router.
pub fn stop_instances(paths: &Paths) -> anyhow::Result<()> {
    let dir = paths.agent();
    if !dir.exists() {
        return Ok(());
    }
    let limit = match announce(paths) {
        Ok(()) => STOPPED_WITHIN,
        Err(error) => {
            say(&format!("stopping without a handover: {error:#}"));
            STOPPED_ALONE_WITHIN
        }
    };
    shut_down(&dir.join("instances"), limit)?;
    shut_down(&dir, STOPPED_ALONE_WITHIN)?;
    say("instances and endpoints have stopped");
    Ok(())
}

/// Fails if the control plane could not be told. A handover that fails leaves an ordinary failover.
fn announce(paths: &Paths) -> anyhow::Result<()> {
    let file = stopped_file(&paths.agent());
    durable::replace(&file, "")?;
    let host = LocalHost::read(paths)?;
    host.identity.as_deref().map(act_as).transpose()?;
    let control = Client::new(&host.control);
    // In a thread, because the client waits for a leader for longer than a shutdown should.
    let (done, outcomes) = mpsc::channel();
    let work = move || {
        let marked = control.mark_host(&host.name, HostMark::Stopped, true);
        if done.send(marked.map_err(anyhow::Error::from)).is_ok() {
            done.send(handover::move_writers(&control, &host.name, HANDED_OVER_WITHIN)).ok();
        }
    };
    std::thread::Builder::new().spawn(work).context("cannot start a thread")?;
    outcomes.recv_timeout(MARKED_WITHIN).context("the control plane has no leader")??;
    let handed_over = outcomes.recv_timeout(HANDED_OVER_WITHIN).context("timed out");
    if let Err(error) = handed_over.flatten() {
        say(&format!("cannot hand over every writer: {error:#}"));
    }
    Ok(())
}

/// Shuts down the daemons that work below `dir`, and kills what is left after `limit`.
fn shut_down(dir: &Path, limit: Duration) -> anyhow::Result<()> {
    let mut daemons: Vec<Process> = working_in(dir, INSTANCE_PROGRAMS);
    daemons.retain(|process| is_service(*process));
    daemons.iter().try_for_each(|daemon| daemon.signal(Signal::TERM).map(drop))?;
    if !wait_gone(limit, || daemons.iter().copied().filter(|daemon| daemon.lives()).collect()) {
        say(&format!("no clean shutdown within {limit:?}; killing what is left"));
    }
    children::stop(None, dir)
}
