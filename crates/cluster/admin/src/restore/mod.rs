//! Restores a point of a backup into a new volume.

mod space;
mod wait;

use backup::bucket::Store;
use backup::restore::lazy::{self, NotLazy};
use backup::restore::target;
use backup::{Location, Plan, Target, catalog};
use registry::{Client, VolumeInfo};
use types::VolumeId;

pub use self::wait::index_for;
use crate::engines::{self, BACKUP_HOOKS, restore_note};
use crate::names::holder_for;
use crate::progress::steps;
use crate::volumes::live_volume;
use crate::{Progress, snapshots};

/// Up to this size an eager restore takes about a second, and it checks every object first.
const EAGER_BYTES_MAX: u64 = 64 << 20;

/// When a restore downloads the pages.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum Method {
    /// Lazily if the backup is large and the storage nodes can read it.
    #[default]
    Automatic,
    /// The storage nodes download them after the volume is in use.
    Lazy,
    /// This process downloads and checks them first.
    Eager,
}

/// A restore whose target has been found in the backup.
pub struct Planned {
    bucket: Store,
    /// What will be restored.
    pub plan: Plan,
    /// Why the latest point is earlier than some of the backup's log.
    #[doc(hidden)]
    pub warning: Option<String>,
}

/// A finished restore.
#[derive(Debug)]
#[non_exhaustive]
pub struct Restored {
    /// The new volume.
    pub volume: VolumeInfo,
    /// Whether its nodes are still downloading.
    pub is_lazy: bool,
}

/// Replaces a snapshot's name by its key, and the volume by the one that has it.
fn resolve(
    control: Option<&Client>,
    bucket: &Store,
    volume: &str,
    target: &Target,
) -> anyhow::Result<(String, Target)> {
    if let Target::Snapshot(name) = target {
        let live = control.and_then(|control| live_volume(control, bucket, volume));
        let found = snapshots::find(control, bucket, volume, live.map(|live| live.id), name)?;
        return Ok((found.volume.to_string(), Target::Snapshot(found.key)));
    }
    Ok((volume.to_owned(), target.clone()))
}

/// The volume whose backup has the target, without waiting for that backup. A snapshot gets its key.
pub(crate) fn find_source(
    control: &Client,
    from: &Location,
    volume: &str,
    target: &Target,
) -> anyhow::Result<(VolumeId, Target)> {
    let bucket = Store::open(from)?;
    let (volume, target) = resolve(Some(control), &bucket, volume, target)?;
    let holder = holder_for(Some(control), &bucket, &volume, &target)?;
    let id = match holder.or_else(|| Some(live_volume(control, &bucket, &volume)?.id)) {
        Some(id) => id,
        None => catalog::find(&bucket, &volume)?.volume,
    };
    Ok((id, target))
}

impl Planned {
    /// Finds the target in the backup of `volume`, a name or an id. Changes nothing. If `control` backs that volume up
    /// there, the backup is known to be running, and is waited for.
    pub fn new(
        control: Option<&Client>,
        from: &Location,
        volume: &str,
        target: &Target,
        progress: &dyn Progress,
    ) -> anyhow::Result<Planned> {
        let bucket = Store::open(from)?;
        let (volume, target) = &resolve(control, &bucket, volume, target)?;
        let index = index_for(&bucket, control, volume, target, progress)?;
        bucket.check_keys(index.volume)?;
        let id = index.volume;
        // A running archiver uploads several objects at once.
        let early_end = || match control.and_then(|control| live_volume(control, &bucket, volume)) {
            Some(_) => Ok(None),
            None => catalog::early_end(&bucket, id),
        };
        let plan = Plan::new(&bucket, index, target, BACKUP_HOOKS, &mut steps(progress));
        let plan = plan.inspect_err(|_| {
            early_end()
                .into_iter()
                .flatten()
                .for_each(|why| progress.say(&format!("warning: {why}")));
        })?;
        let warning = if *target == Target::Latest { early_end()? } else { None };
        warning.iter().for_each(|why| progress.say(&format!("warning: {why}")));
        bucket.be_patient();
        let settings = engines::of(&plan.index.engine).pages_changed_by_restore();
        Ok(Planned { bucket, plan: plan.with_redo(node::redo()).with_settings(settings), warning })
    }

    /// Refuses a restore whose pages do not fit on the nodes even as compressed as they are in the backup.
    pub fn check_space(&self, control: &Client) -> anyhow::Result<()> {
        let image = &self.plan.image;
        let bytes = image.stored_bytes.saturating_sub(image.log_bytes).min(image.page_bytes);
        // Asking the nodes would take as long as a small restore.
        if bytes <= EAGER_BYTES_MAX {
            return Ok(());
        }
        space::check(control, bytes)
    }

    /// Creates the volume.
    pub fn run(
        &self,
        control: &Client,
        name: &str,
        method: Method,
        progress: &dyn Progress,
    ) -> anyhow::Result<Restored> {
        self.check_space(control)?;
        let (bucket, plan, hooks) = (&self.bucket, &self.plan, BACKUP_HOOKS);
        let is_automatic = method == Method::Automatic;
        if method == Method::Lazy || (is_automatic && plan.image.page_bytes > EAGER_BYTES_MAX) {
            let report = &mut steps(progress);
            match lazy::restore_and_list_lacking(bucket, plan, hooks, control, name, report) {
                Err(error) if is_automatic && error.is::<NotLazy>() => {
                    progress.say(&format!("{error:#}; downloading everything first"));
                }
                restored => {
                    let (volume, lacking) = restored?;
                    for (node, why) in lacking {
                        progress
                            .say(&format!("warning: node {node} cannot serve its copy yet: {why}"));
                    }
                    progress.say(&format!(
                        "the storage nodes go on downloading from {bucket}; see `sixfold volume files NAME`"
                    ));
                    return Ok(Restored { volume, is_lazy: true });
                }
            }
        }
        let volume = target::restore(bucket, plan, hooks, control, name, &mut steps(progress))?;
        Ok(Restored { volume, is_lazy: false })
    }

    /// What volume `name` holds afterwards.
    pub fn summary(&self, name: &str) -> String {
        let Plan { index, end, last_commit, .. } = &self.plan;
        let commit =
            last_commit.map_or_else(String::new, |time| format!(", last commit at {time}"));
        format!(
            "restored volume {name} from {} at LSN {end}{commit}{}",
            index.name,
            restore_note(&index.engine)
        )
    }
}
