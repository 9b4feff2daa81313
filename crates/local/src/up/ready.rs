//! Waits for a step of `dev up`, while it supervises the services.

use std::time::{Duration, Instant};

use anyhow::{bail, ensure};
use registry::{Client, ProblemCode};
use system::{say, signals};

use super::free_space;
use crate::directory::names::{CONTROL, NODES};
use crate::members::member::log_tail;
use crate::supervisor::parent::Supervisor;

/// Longest wait for each step; a loaded machine takes its time.
const LIMIT: Duration = Duration::from_secs(300);
/// After so long without progress, and again and again, it is said what is waited for.
const SAY_EVERY: Duration = Duration::from_secs(5);
/// How often the control plane is asked whether it has found its store to be stale.
const CHECK_STORE_EVERY: Duration = Duration::from_millis(500);

/// Supervises until `done`. Ends with an error when one of `needed` ends or more than `spare` of the
/// nodes do, or with `false` when the operator asks to stop.
pub(crate) fn wait_for(
    supervisor: &mut Supervisor,
    what: &str,
    needed: &[&str],
    spare: usize,
    mut done: impl FnMut() -> anyhow::Result<bool>,
) -> anyhow::Result<bool> {
    let begun = Instant::now();
    let (mut said, mut checked) = (begun, begun);
    while !done()? {
        supervisor.turn()?;
        if signals::requests() > 0 {
            return Ok(false);
        }
        let ended = |name: &&&str| supervisor.end_of(name).is_some();
        let dead = needed.iter().find(ended).or_else(|| NODES.iter().filter(ended).nth(spare));
        if let Some(name) = dead {
            bail!(failure(supervisor, name));
        }
        if checked.elapsed() > CHECK_STORE_EVERY {
            check_store(supervisor)?;
            checked = Instant::now();
        }
        if said.elapsed() > SAY_EVERY {
            say(&format!("still waiting for {what} ({} s)", begun.elapsed().as_secs()));
            said = Instant::now();
        }
        let logs = supervisor.layout.logs();
        ensure!(
            begun.elapsed() < LIMIT,
            "timed out waiting for {what}; see the logs in {}",
            logs.display()
        );
    }
    Ok(true)
}

/// Fails when the control plane refuses to use its store: waiting does not help.
fn check_store(supervisor: &Supervisor) -> anyhow::Result<()> {
    match Client::new(supervisor.saved.control()).topology() {
        Err(error) if error.code() == Some(ProblemCode::Internal) => {
            bail!("{error}\nrun: sixfold control recover --dir {}", supervisor.layout.shell_word())
        }
        _ => Ok(()),
    }
}

/// What to say of a member that ended when it was needed.
fn failure(supervisor: &Supervisor, name: &str) -> String {
    let (layout, saved) = (&supervisor.layout, &supervisor.saved);
    let how = supervisor.end_of(name).unwrap_or("for an unknown reason");
    let log = layout.log(name);
    let hint = free_space::hint(layout, saved);
    format!("{hint}{name} exited {how}; last lines of {}:\n{}", log.display(), log_tail(&log, 15))
}

/// Waits until the control plane answers; notes the cluster's identity.
pub(crate) fn control(supervisor: &mut Supervisor) -> anyhow::Result<bool> {
    let client = Client::new(supervisor.saved.control());
    let mut cluster = None;
    let up = wait_for(supervisor, "the control plane", &[CONTROL], 0, || {
        cluster = client.topology().ok().map(|topology| topology.cluster.to_string());
        Ok(cluster.is_some())
    })?;
    let before = supervisor.saved.cluster.clone();
    if let (Some(before), Some(now)) = (&before, &cluster) {
        ensure!(
            before == now,
            "{} belongs to cluster {now}, but this directory was created for cluster {before}; the control store was lost or replaced. Rebuild it from the storage nodes with `sixfold control recover --dir {}`",
            supervisor.layout.control().display(),
            supervisor.layout.shell_word()
        );
    }
    supervisor.saved.cluster = cluster.or(before);
    supervisor.layout.save(&supervisor.saved)?;
    Ok(up)
}

/// Waits until all its nodes have registered with this run's control plane.
pub(crate) fn nodes(supervisor: &mut Supervisor) -> anyhow::Result<bool> {
    let client = Client::new(supervisor.saved.control());
    let names: Vec<&str> = supervisor.saved.nodes().collect();
    wait_for(supervisor, "the storage nodes", &names, 0, || {
        let Ok(topology) = client.topology() else { return Ok(false) };
        Ok(topology.nodes.iter().filter(|node| node.seen_ms_ago.is_some()).count() >= names.len())
    })
}
