//! `dev kill` and `dev wipe`: fault injection.

use std::path::Path;
use std::time::Duration;

use anyhow::{Context as _, bail};
use compute::server::directories::remove_instance;
use registry::Client;
use rustix::process::Signal;
use system::processes::{Process, signal_all, wait_gone};
use system::say;

use crate::directory::layout::Layout;
use crate::directory::names::{CONTROL, MAIN_VOLUME};
use crate::directory::regions::target;
use crate::directory::saved::Saved;
use crate::members::agent;
use crate::members::member::{Member, Role, all, find};

/// Stands for whoever writes.
const PRIMARY: &str = "primary";
/// A killed process is gone at once, unless the disk holds it up.
const KILLED_WITHIN: Duration = Duration::from_secs(20);
/// An orderly stop writes a checkpoint.
const STOPPED_WITHIN: Duration = Duration::from_secs(90);

/// The signal that [`kill`] sends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Fault {
    /// A crash.
    Kill,
    /// A hang.
    Stop,
    /// The end of a hang.
    Cont,
    /// A clean shutdown.
    Term,
}

/// Signals a process or a whole region, and waits for the effect. `sent` gets a line that says so before the wait.
pub fn kill(dir: &Path, name: &str, signal: Fault, sent: impl FnOnce(&str)) -> anyhow::Result<()> {
    match target(dir, name)? {
        (layout, Some(name)) => kill_member(&layout, name, signal, sent),
        (layout, None) => kill_region(&layout, signal, sent),
    }
}

fn kill_member(
    layout: &Layout,
    name: &str,
    signal: Fault,
    sent: impl FnOnce(&str),
) -> anyhow::Result<()> {
    let saved = layout.require()?;
    let primary = if name == PRIMARY { Some(primary(&saved)?) } else { None };
    let name = primary.as_deref().unwrap_or(name);
    let member = find(&saved, name)?;
    let look = || member.processes(layout, &saved);
    if look().is_empty() {
        bail!("{name} is not running; start it with `sixfold dev start {name}`");
    }
    let (limit, count) = match signal {
        Fault::Kill => (Some(KILLED_WITHIN), signal_all(Signal::KILL, look)?),
        Fault::Stop => (None, signal_all(Signal::STOP, look)?),
        Fault::Cont => (None, signal_all(Signal::CONT, look)?),
        Fault::Term => (Some(STOPPED_WITHIN), terminate(member, layout, &saved)?),
    };
    sent(&format!("sent {} to {name} ({count} processes)", format!("{signal:?}").to_uppercase()));
    // A process's other threads work on until the one that takes the signal has had a processor.
    let running = || look().into_iter().filter(|process| !process.is_stopped()).collect();
    if matches!(signal, Fault::Stop) && !wait_gone(KILLED_WITHIN, running) {
        say(&format!("{name} is not suspended yet; it will be when its system calls return"));
    }
    if let Some(limit) = limit
        && !wait_gone(limit, look)
    {
        bail!(
            "{name} did not exit within {} s; see {}, or run `sixfold dev kill {name}`",
            limit.as_secs(),
            layout.log(name).display()
        );
    }
    Ok(())
}

fn kill_region(layout: &Layout, signal: Fault, sent: impl FnOnce(&str)) -> anyhow::Result<()> {
    let saved = layout.require()?;
    let region = &saved.regions.name;
    let of = |members: &[Member]| -> Vec<Process> {
        members.iter().flat_map(|member| member.processes(layout, &saved)).collect()
    };
    let members: Vec<Member> = all(&saved).collect();
    let look = || [of(&members), agent::children(layout, &saved)].concat();
    let count = look().len();
    if count == 0 {
        bail!("region {region} is not running; start it with `sixfold dev start {region}`");
    }
    match signal {
        Fault::Kill => signal_all(Signal::KILL, look)?,
        Fault::Stop => signal_all(Signal::STOP, look)?,
        Fault::Cont => signal_all(Signal::CONT, look)?,
        Fault::Term => {
            // The instances first, while the nodes can still take their last log.
            let (first, _): (Vec<Member>, _) =
                members.iter().partition(|of| of.role == Role::Compute);
            first.iter().try_for_each(|member| terminate(*member, layout, &saved).map(drop))?;
            wait_gone(STOPPED_WITHIN, || of(&first));
            signal_all(Signal::TERM, look)?
        }
    };
    sent(&format!(
        "sent {} to region {region} ({count} processes)",
        format!("{signal:?}").to_uppercase()
    ));
    if matches!(signal, Fault::Kill | Fault::Term) && !wait_gone(STOPPED_WITHIN, look) {
        bail!("region {region} did not exit; see the logs in {}", layout.logs().display());
    }
    Ok(())
}

/// The instance that writes, whatever its name.
fn primary(saved: &Saved) -> anyhow::Result<String> {
    let volumes =
        Client::new(saved.control()).volumes().context("cannot look up the current writer")?;
    let writer = volumes.into_iter().find(|volume| volume.name == MAIN_VOLUME);
    writer.and_then(|volume| volume.writer).context("the volume has no writer yet")
}

/// An orderly stop: the daemon is asked, which stops its PostgreSQL. Without a daemon nothing can
/// stop in order, so what is left is killed.
fn terminate(member: Member, layout: &Layout, saved: &Saved) -> anyhow::Result<usize> {
    match member.process(layout) {
        Some(process) => {
            process.signal(Signal::TERM)?;
            Ok(1)
        }
        None => signal_all(Signal::KILL, || member.processes(layout, saved)),
    }
}

/// Deletes a stopped node's data or a stopped instance's cache. Returns a line that says so.
pub fn wipe(dir: &Path, name: &str) -> anyhow::Result<String> {
    let (layout, Some(name)) = &target(dir, name)? else {
        bail!("{name} is a whole region; name one process, such as {name}/a1")
    };
    let saved = layout.require()?;
    let member = find(&saved, name)?;
    if member.role == Role::Control {
        bail!(
            "refusing to wipe {CONTROL}: its store records the volumes, epochs and members; to start over, stop the cluster and remove {}",
            layout.dir.display()
        );
    }
    if member.role == Role::Agent {
        bail!("the agent stores no data, so there is nothing to wipe");
    }
    if matches!(member.role, Role::Router | Role::Api) {
        bail!("{name} stores no data, so there is nothing to wipe");
    }
    if !member.processes(layout, &saved).is_empty() {
        bail!("{name} is running; stop it first with `sixfold dev kill {name}`");
    }
    let dir = member.dir(layout, &saved);
    match remove_instance(&dir) {
        Ok(()) => {}
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => {}
        Err(error) => {
            return Err(error).with_context(|| format!("cannot remove {}", dir.display()));
        }
    }
    Ok(format!("wiped {name} ({})", dir.display()))
}
