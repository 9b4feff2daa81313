//! Takes a cluster's directory over: locks it, ends what an earlier run has left, and makes a supervisor for it.

use std::fs::{File, OpenOptions};
use std::time::Duration;

use anyhow::{Context as _, bail};
use rustix::fs::{FlockOperation, flock};
use rustix::process::Signal;
use system::privileges::{User, is_root};
use system::processes::{signal_all, wait_gone};
use system::say;

use super::parent::Supervisor;
use crate::directory::layout::Layout;
use crate::directory::saved::Saved;
use crate::members::{holds, member, process_count};

/// Makes this the directory's only `dev up` (rule V2).
pub(crate) fn lock(layout: &Layout) -> anyhow::Result<File> {
    layout.create()?;
    let path = layout.run().join("dev.lock");
    // volatile: only its lock matters
    let file = OpenOptions::new()
        .create(true)
        .truncate(false)
        .write(true)
        .open(&path)
        .with_context(|| format!("cannot open {}", path.display()))?;
    if flock(&file, FlockOperation::NonBlockingLockExclusive).is_err() {
        bail!(
            "a `sixfold dev up` is already running on {}; stop it with Ctrl-C there, or choose \
             another --dir",
            layout.dir.display()
        );
    }
    Ok(file)
}

/// Ends what a killed `dev up` may have left behind. The lock is held: nobody else uses it.
pub(crate) fn end_strays(layout: &Layout, saved: &Saved) -> anyhow::Result<()> {
    let members = member::all(layout, saved);
    let look = || member::processes(layout, &members);
    let count = signal_all(Signal::KILL, look)?;
    if count > 0 {
        say(&format!("killed {} left over from an earlier run", process_count(count)));
        if !wait_gone(Duration::from_secs(10), look) {
            bail!("processes from an earlier run did not exit; check `ps`, then try again");
        }
    }
    Ok(())
}

pub(crate) fn prepare(layout: Layout, mut saved: Saved) -> anyhow::Result<Supervisor> {
    holds::release_all(&layout)?;
    saved.assign_addresses()?;
    saved.create_instances()?;
    if is_root() && !User::find("postgres")?.reaches(&saved.instances) {
        bail!(
            "user postgres cannot access {}; run `chmod o+x` on its parent directories, or choose another --dir",
            saved.instances.display()
        );
    }
    layout.save(&saved)?;
    Supervisor::new(layout, saved)
}
