//! The volume `NAME.loading`, on which a scratch instance replicates from an import's source. The cutover clones that
//! volume, so an attempt that fails leaves it following.

use std::fs::{File, TryLockError};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Context as _, bail, ensure};
use engine::migration::PageHook;
use migrate::Context;
use registry::{CreateVolume, EngineVersion, NameSuffix, Rewind, VolumeInfo, WithEngine};
use runtime::Age as _;

use super::clones::{clone, scratch_options};
use super::outcomes::{Destination, Imported, Outcome, Proof, Step};
use crate::engines::EngineRef;
use crate::progress::FOLLOWING;
use crate::scratch::{Scratch, ScratchOptions, wait_for_abandoned};
use crate::{Progress, volumes};

pub(super) const POLL_EVERY: Duration = Duration::from_millis(100);
const REPORT_EVERY: Duration = Duration::from_secs(2);

/// What differs between the kinds of such an import. `dir` is the instance's directory.
pub(super) trait Follower<'a> {
    fn is_running(&self, dir: &Path) -> bool;
    fn start(&self, volume: &VolumeInfo, options: &ScratchOptions) -> anyhow::Result<Scratch<'a>>;
    /// Whether the copy has got so far that it can be continued.
    fn can_resume(&self, dir: &Path) -> anyhow::Result<bool>;
}

#[derive(Clone, Copy)]
pub(super) struct Loading<'a> {
    pub context: &'a Context,
    pub engine: EngineRef,
    pub destination: Destination<'a>,
    pub progress: &'a dyn Progress,
}

/// The volume, and its instance unless another command runs that.
pub(super) struct Copy<'a> {
    pub volume: VolumeInfo,
    pub dir: PathBuf,
    pub instance: Option<Scratch<'a>>,
}

impl<'a> Loading<'a> {
    fn name(&self) -> String {
        format!("{}{}", self.destination.name, NameSuffix::Loading)
    }

    pub fn find(&self) -> anyhow::Result<Option<VolumeInfo>> {
        volumes::lookup(&self.context.control, &self.name())
    }

    /// Refuses to continue or cancel another engine's import, whose source would be left as it is.
    pub fn check_engine(&self) -> anyhow::Result<()> {
        let Some(volume) = self.find()? else { return Ok(()) };
        let found = self.context.control.volume_with_engine(volume.id)?.engine;
        ensure!(
            found.name == self.engine.profile().name,
            "volume {} has an unfinished import into {found}; give that import's source with --from",
            self.destination.name
        );
        Ok(())
    }

    /// The volume that has the import's name now, if it may be replaced.
    pub fn replaced(&self) -> anyhow::Result<Option<VolumeInfo>> {
        let Destination { name, replace, .. } = self.destination;
        let replaced = volumes::lookup(&self.context.control, name)?;
        if let Some(old) = &replaced {
            ensure!(
                replace || self.find()?.is_none(),
                "volume {name} exists, and an import into it is unfinished; add --replace, or remove what an interrupted cutover \
                 has left with --cancel"
            );
            ensure!(
                replace,
                "volume {name} already exists; choose another name with --volume, or add --replace to serve the import at its \
                 endpoints and keep its present content under another name"
            );
            self.context.check_not_global(old)?;
        }
        Ok(replaced)
    }

    /// The version of the replaced volume, which must be of the import's engine.
    pub fn version_of(
        &self,
        replaced: Option<&VolumeInfo>,
    ) -> anyhow::Result<Option<EngineVersion>> {
        let Some(old) = replaced else { return Ok(None) };
        let version = self.context.control.volume_with_engine(old.id)?.engine;
        ensure!(
            version.name == self.engine.profile().name,
            "volume {} holds {version} and cannot be replaced; choose another --volume",
            old.name
        );
        Ok(Some(version))
    }

    /// Checks that a database of this version and size can take the name.
    pub fn check(
        &self,
        replaced: Option<&VolumeInfo>,
        version: &EngineVersion,
        bytes: u64,
    ) -> anyhow::Result<()> {
        if let Some(old) = replaced {
            ensure!(
                old.initialized,
                "volume {} exists and is empty; delete it first, as an import creates its own",
                old.name
            );
            volumes::check_servable(&self.context.control, old, version, self.progress)?;
        }
        migrate::import::check_space(self.context, replaced, bytes)
    }

    fn start(&self, follower: &dyn Follower<'a>, volume: VolumeInfo) -> anyhow::Result<Copy<'a>> {
        let options = scratch_options(self.context)?;
        let dir = options.directory(&volume)?;
        // Two commands must not both find that no instance runs.
        let turn = File::open(dir.parent().unwrap_or(&dir))?;
        while turn.try_lock().is_err_and(|error| matches!(error, TryLockError::WouldBlock)) {
            self.context.progress(|| "waiting for another import to start".to_owned())?;
            runtime::sleep(POLL_EVERY);
        }
        wait_for_abandoned(&dir, self.progress);
        if follower.is_running(&dir) {
            return Ok(Copy { volume, dir, instance: None });
        }
        let instance = follower.start(&volume, &options).context(
            "if an import is running, use its host and --work-dir, or interrupt it first",
        )?;
        Ok(Copy { volume, dir, instance: Some(instance) })
    }

    /// The copy of an earlier command. One that cannot be continued is deleted.
    pub fn resume(
        &self,
        follower: &dyn Follower<'a>,
        step: Step,
    ) -> anyhow::Result<Option<Copy<'a>>> {
        let Some(volume) = self.find()? else {
            if step == Step::CutOver {
                let name = self.destination.name;
                self.progress
                    .say(&format!("volume {name} has no unfinished import; doing a whole one"));
            }
            return Ok(None);
        };
        let copy = self.start(follower, volume)?;
        if follower.can_resume(&copy.dir)? {
            return Ok(Some(copy));
        }
        ensure!(
            copy.instance.is_some(),
            "another command is still copying; wait until it has caught up"
        );
        drop(copy.instance);
        self.progress.say("an earlier copy was interrupted; beginning again");
        self.context.discard(copy.volume.id).map(|()| None)
    }

    /// Creates the volume and has `fill` begin the copy. If that fails, the volume is deleted.
    pub fn create(
        &self,
        follower: &dyn Follower<'a>,
        (replaced, version): (Option<&VolumeInfo>, &EngineVersion),
        fill: impl FnOnce(&Path) -> anyhow::Result<()>,
    ) -> anyhow::Result<Copy<'a>> {
        let group_bytes = self.destination.group_bytes.or(replaced.map(|old| old.group_bytes));
        let volume = CreateVolume { name: self.name(), group_bytes, limit_bytes: None };
        let request = WithEngine { volume, engine: version.clone() };
        let volume = self.context.control.create_volume_with_engine(&request)?.volume;
        let id = volume.id;
        let copied = self.start(follower, volume).and_then(|copy| fill(&copy.dir).map(|()| copy));
        copied.inspect_err(|_| self.context.uninterrupted(|| self.context.discard_or_warn(id)))
    }

    pub fn check_interrupt(&self) -> anyhow::Result<()> {
        ensure!(!self.progress.is_cancelled(), "interrupted; the same command resumes the import");
        Ok(())
    }

    /// Calls `step` until a cutover or a cancellation has deleted the copy. It is told when it is time to report, and then
    /// returns a few words on how far the copy is, and whether that is ready for the cutover.
    pub fn follow(
        &self,
        (copy, replaced): (&Copy<'_>, Option<&VolumeInfo>),
        step: impl FnMut(bool) -> anyhow::Result<Option<(String, bool)>>,
    ) -> anyhow::Result<Outcome> {
        ensure!(
            copy.instance.is_some(),
            "another command is already following this source; finish with --cutover"
        );
        match self.repeat(copy, step) {
            Err(error) if self.find()?.is_some() => Err(error),
            _ => {
                let now = volumes::lookup(&self.context.control, self.destination.name)?
                    .map(|volume| volume.id);
                ensure!(
                    now != replaced.map(|old| old.id),
                    "another command has cancelled the import"
                );
                Ok(Outcome::TakenOver)
            }
        }
    }

    fn repeat(
        &self,
        copy: &Copy<'_>,
        mut step: impl FnMut(bool) -> anyhow::Result<Option<(String, bool)>>,
    ) -> anyhow::Result<()> {
        let (mut said, mut asked) = (String::new(), None::<Instant>);
        loop {
            self.check_interrupt()?;
            let is_due = asked.is_none_or(|asked| asked.age() >= REPORT_EVERY);
            if is_due {
                asked = Some(runtime::now());
                if self.find().is_ok_and(|now| now.is_none_or(|now| now.id != copy.volume.id)) {
                    return Ok(());
                }
            }
            if let Some((state, is_caught_up)) =
                step(is_due).or_else(|error| self.check_interrupt().and(Err(error)))?
            {
                self.context.note_caught_up(is_caught_up);
                if std::mem::replace(&mut said, state) != said {
                    self.progress.say(&format!("{FOLLOWING}{said}"));
                }
            }
            runtime::sleep(POLL_EVERY);
        }
    }

    /// Gives the import's name to a clone of `complete`, provided that `check_source` passes once that clone exists.
    pub fn publish(
        &self,
        (complete, replaced): (&VolumeInfo, Option<VolumeInfo>),
        (page, proof): (PageHook, Proof),
        check_source: impl FnOnce() -> anyhow::Result<()>,
    ) -> anyhow::Result<Imported> {
        let (context, control) = (self.context, &self.context.control);
        let WithEngine { volume: complete, engine } = control.volume_with_engine(complete.id)?;
        if let Some(old) = &replaced {
            volumes::check_servable(control, old, &engine, self.progress)?;
        }
        let suffix = replaced.as_ref().map(|_| NameSuffix::Importing);
        let cloned = clone(context, &complete, suffix, (&engine, page), self.progress)?;
        if let Err(error) = check_source() {
            let name = &cloned.volume.name;
            if let Err(failure) = volumes::delete(control, name, false, self.progress) {
                bail!("{error:#}\nVolume {name} is incomplete, and must be deleted: {failure:#}");
            }
            return Err(error);
        }
        let mut imported =
            Imported { volume: cloned.volume, previous: None, engine, lsn: cloned.end, proof };
        if let Some(old) = replaced {
            let request = Rewind { to: imported.volume.id };
            let moved = context
                .ask("switch to the new volume", |control| control.rewind(old.id, &request))?;
            (imported.volume, imported.previous) = (moved.volume, Some(moved.previous));
        }
        Ok(imported)
    }
}
