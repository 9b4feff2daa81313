//! `dev kill` and `dev wipe`: fault injection.

use std::path::Path;
use std::time::Duration;

use anyhow::{Context as _, bail};
use compute::server::directories::remove_instance;
use registry::Client;
use rustix::process::Signal;
use system::processes::{signal_all, wait_gone};
use system::say;

use crate::directory::layout::Layout;
use crate::directory::names::{CONTROL, MAIN_VOLUME};
use crate::directory::regions::target;
use crate::directory::saved::Saved;
use crate::members::member::{self, Member, Role, all, find};
use crate::members::{holds, process_count};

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
    let member = find(layout, &saved, primary.as_deref().unwrap_or(name))?;
    let name = member.shown_name();
    let look = || member.processes(layout);
    let ends = matches!(signal, Fault::Kill | Fault::Term);
    // Without a process, the agent may be about to start one.
    let is_newly_held =
        ends && member.role.is_run_by_agent() && !holds::is_held(layout, &member.name);
    if is_newly_held {
        holds::hold(layout, &member.name)?;
    } else if look().is_empty() {
        bail!("{name} is not running; start it with `sixfold dev start {name}`");
    }
    let (limit, count) = match signal {
        Fault::Kill => (Some(KILLED_WITHIN), signal_all(Signal::KILL, look)?),
        Fault::Stop => (None, signal_all(Signal::STOP, look)?),
        Fault::Cont => (None, signal_all(Signal::CONT, look)?),
        Fault::Term => (Some(STOPPED_WITHIN), terminate(&member, layout)?),
    };
    let count = process_count(count);
    sent(&format!("sent {} to {name} ({count})", format!("{signal:?}").to_uppercase()));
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
            layout.log(&member.name).display()
        );
    }
    Ok(())
}

fn kill_region(layout: &Layout, signal: Fault, sent: impl FnOnce(&str)) -> anyhow::Result<()> {
    let saved = layout.require()?;
    let region = &saved.regions.name;
    let members = all(layout, &saved);
    let look = || member::processes(layout, &members);
    let count = look().len();
    if count == 0 {
        bail!("region {region} is not running; start it with `sixfold dev start {region}`");
    }
    if matches!(signal, Fault::Kill | Fault::Term) {
        let mut of_agent = members.iter().filter(|member| member.role.is_run_by_agent());
        of_agent.try_for_each(|member| holds::hold(layout, &member.name))?;
    }
    match signal {
        Fault::Kill => signal_all(Signal::KILL, look)?,
        Fault::Stop => signal_all(Signal::STOP, look)?,
        Fault::Cont => signal_all(Signal::CONT, look)?,
        Fault::Term => {
            // The instances first, while the nodes can still take their last log.
            let instances = member::instances(layout, &saved);
            instances.iter().try_for_each(|member| terminate(member, layout).map(drop))?;
            wait_gone(STOPPED_WITHIN, || member::processes(layout, &instances));
            signal_all(Signal::TERM, look)?
        }
    };
    let count = process_count(count);
    sent(&format!("sent {} to region {region} ({count})", format!("{signal:?}").to_uppercase()));
    if matches!(signal, Fault::Kill | Fault::Term) && !wait_gone(STOPPED_WITHIN, look) {
        bail!("region {region} did not exit; see the logs in {}", layout.logs().display());
    }
    Ok(())
}

/// The instance that writes, whatever its name.
pub(crate) fn primary(saved: &Saved) -> anyhow::Result<String> {
    let volumes =
        Client::new(saved.control()).volumes().context("cannot look up the current writer")?;
    let writer = volumes.into_iter().find(|volume| volume.name == MAIN_VOLUME);
    writer.and_then(|volume| volume.writer).context("the volume has no writer yet")
}

/// An orderly stop: the daemon is asked, which stops its PostgreSQL. Without a daemon nothing can
/// stop in order, so what is left is killed.
fn terminate(member: &Member, layout: &Layout) -> anyhow::Result<usize> {
    match member.process(layout) {
        Some(process) => {
            process.signal(Signal::TERM)?;
            Ok(1)
        }
        None => signal_all(Signal::KILL, || member.processes(layout)),
    }
}

/// Deletes a stopped node's data or a stopped instance's cache. Returns a line that says so.
pub fn wipe(dir: &Path, name: &str) -> anyhow::Result<String> {
    let (layout, Some(name)) = &target(dir, name)? else {
        bail!("{name} is a whole region; name one process, such as {name}/a1")
    };
    let saved = layout.require()?;
    let member = find(layout, &saved, name)?;
    let name = member.shown_name();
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
    let is_running = || !member.processes(layout).is_empty();
    // The agent would start an instance that has exited by itself.
    if member.role.is_run_by_agent() && !is_running() {
        holds::hold(layout, &member.name)?;
    }
    if is_running() {
        bail!("{name} is running; stop it first with `sixfold dev kill {name}`");
    }
    let dir = &member.dir;
    match remove_instance(dir) {
        Ok(()) => {}
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => {}
        Err(error) => {
            return Err(error).with_context(|| format!("cannot remove {}", dir.display()));
        }
    }
    Ok(match member.role {
        Role::Compute => format!("wiped the cache of {name}"),
        _ => format!("wiped {name} ({})", dir.display()),
    })
}
