//! Imports a server through an instance that replicates from it, on the volume `NAME.loading`. The cutover clones that
//! volume, so an attempt that fails leaves it following.

use std::fs::{File, TryLockError};
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context as _, bail, ensure};
use engine::migration::{ImportSource, Inspection, Migration};
use input::size;
use migrate::Context;
use registry::{CreateVolume, NameSuffix, Rewind, VolumeInfo, WithEngine};

use super::clones::{clone, scratch_options};
use super::outcomes::{Comparison, Destination, Imported, Outcome, Proof, Step};
use crate::engines::EngineRef;
use crate::scratch::Scratch;
use crate::{Progress, volumes};

const POLL_EVERY: Duration = Duration::from_millis(100);
const REPORT_EVERY: Duration = Duration::from_secs(2);

pub(super) struct Import<'a> {
    pub context: &'a Context,
    pub engine: EngineRef,
    pub migration: &'a dyn Migration,
    pub source: Box<dyn ImportSource>,
    pub destination: Destination<'a>,
    pub comparison: Comparison,
    pub progress: &'a dyn Progress,
}

/// A whole copy, and its instance unless another command runs that.
struct Copy<'a> {
    volume: VolumeInfo,
    dir: std::path::PathBuf,
    instance: Option<Scratch<'a>>,
}

impl<'a> Import<'a> {
    pub fn run(&self, step: Step) -> anyhow::Result<Outcome> {
        let name = self.destination.name;
        migrate::import::check_name(name)?;
        if step == Step::Cancel {
            let loading = self
                .loading()?
                .with_context(|| format!("volume {name} has no unfinished import"))?;
            return self.context.discard(loading.id).map(|()| Outcome::Cancelled);
        }
        ensure!(
            step != Step::CutOverAfterShutdown,
            "--source-stopped is not available for {}, which may shut down before it has sent everything; \
             start it read-only, and cut over",
            self.engine.profile().server
        );
        let replaced = volumes::lookup(&self.context.control, name)?;
        if let Some(old) = &replaced {
            ensure!(
                self.destination.replace || self.loading()?.is_none(),
                "volume {name} exists, and an import into it is unfinished; add --replace, also after an interrupted cutover"
            );
            ensure!(
                self.destination.replace,
                "volume {name} already exists; choose another name with --volume, or add --replace to serve the import at its \
                 endpoints and keep its present content under another name"
            );
            self.context.check_not_global(old)?;
        }
        if step == Step::Check {
            return self.inspect(replaced.as_ref()).map(|found| Outcome::Checked(found.bytes));
        }
        let copy = self.resume()?.map_or_else(|| self.copy(replaced.as_ref()), Ok)?;
        if step == Step::CutOver {
            return self
                .cut_over(copy, replaced)
                .map(|imported| Outcome::Imported(Box::new(imported)));
        }
        ensure!(
            copy.instance.is_some(),
            "another command is already following this source; finish with --cutover"
        );
        match self.follow(&copy) {
            Err(error) if self.loading()?.is_some() => Err(error),
            _ => {
                let now = volumes::lookup(&self.context.control, name)?.map(|volume| volume.id);
                ensure!(
                    now != replaced.map(|old| old.id),
                    "another command has cancelled the import"
                );
                Ok(Outcome::TakenOver)
            }
        }
    }

    fn loading_name(&self) -> String {
        format!("{}{}", self.destination.name, NameSuffix::Loading)
    }

    fn loading(&self) -> anyhow::Result<Option<VolumeInfo>> {
        volumes::lookup(&self.context.control, &self.loading_name())
    }

    fn inspect(&self, replaced: Option<&VolumeInfo>) -> anyhow::Result<Inspection> {
        let (control, name) = (&self.context.control, self.destination.name);
        let version = replaced
            .map(|old| control.volume_with_engine(old.id))
            .transpose()?
            .map(|old| old.engine);
        if let Some(other) =
            version.as_ref().filter(|version| version.name != self.engine.profile().name)
        {
            bail!("volume {name} holds {other} and cannot be replaced; choose another --volume");
        }
        let found = self.source.inspect(version.as_ref())?;
        if let Some(old) = replaced {
            ensure!(
                old.initialized,
                "volume {name} exists and is empty; delete it first, as an import creates its own"
            );
            volumes::check_servable(control, old, &found.version, self.progress)?;
        }
        migrate::import::check_space(self.context, replaced, found.bytes)?;
        found.warnings.iter().for_each(|warning| self.progress.warn(warning));
        Ok(found)
    }

    fn start(&self, volume: VolumeInfo) -> anyhow::Result<Copy<'a>> {
        let (control, options) = (&self.context.control, scratch_options(self.context)?);
        let dir = options.directory(&volume)?;
        // Two commands must not both find that no instance runs.
        let turn = File::open(dir.parent().unwrap_or(&dir))?;
        while turn.try_lock().is_err_and(|error| matches!(error, TryLockError::WouldBlock)) {
            self.context.progress(|| "waiting for another import to start".to_owned())?;
            std::thread::sleep(POLL_EVERY);
        }
        if self.source.is_running(&dir) {
            return Ok(Copy { volume, dir, instance: None });
        }
        let configure = |command: &mut Command| self.source.configure(command);
        let instance =
            Scratch::start(control, &volume, self.engine, (&options, &configure), self.progress)
                .context(
                    "if an import is running, use its host and --work-dir, or interrupt it first",
                )?;
        Ok(Copy { volume, dir, instance: Some(instance) })
    }

    /// A copy that is not whole is deleted.
    fn resume(&self) -> anyhow::Result<Option<Copy<'a>>> {
        let Some(volume) = self.loading()? else { return Ok(None) };
        let copy = self.start(volume)?;
        if self.source.is_copied(&copy.dir)? {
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

    fn copy(&self, replaced: Option<&VolumeInfo>) -> anyhow::Result<Copy<'a>> {
        let Inspection { version, bytes, .. } = self.inspect(replaced)?;
        let group_bytes = self.destination.group_bytes.or(replaced.map(|old| old.group_bytes));
        let volume = CreateVolume { name: self.loading_name(), group_bytes, limit_bytes: None };
        let volume = self
            .context
            .control
            .create_volume_with_engine(&WithEngine { volume, engine: version.clone() })?
            .volume;
        let (id, total) = (volume.id, size::format(bytes));
        let copied = self.start(volume).and_then(|copy| {
            self.progress.say(&format!("copying about {total} of tables and indexes"));
            let report =
                |bytes| self.context.progress(|| format!("loaded {} of SQL", size::format(bytes)));
            self.source.copy(&copy.dir, &version, &report).map(|()| copy)
        });
        copied.inspect_err(|_| self.context.discard_or_warn(id))
    }

    fn check_interrupt(&self) -> anyhow::Result<()> {
        ensure!(!self.progress.is_cancelled(), "interrupted; the same command resumes the import");
        Ok(())
    }

    fn prove(&self, copy: &Copy<'_>) -> anyhow::Result<Proof> {
        if self.comparison == Comparison::Never {
            return Ok(Proof::Skipped);
        }
        let report = |doing: &str| self.context.progress(|| doing.to_owned());
        let compared = self.source.compare_finally(
            &copy.dir,
            self.comparison == Comparison::Again,
            &report,
        )?;
        Ok(compared.map_or(Proof::Skipped, Proof::Compared))
    }

    /// Returns when a cutover or a cancellation has deleted the copy.
    fn follow(&self, copy: &Copy<'_>) -> anyhow::Result<()> {
        let (mut said, mut asked) = (String::new(), None::<Instant>);
        loop {
            self.check_interrupt()?;
            if self.comparison != Comparison::Never {
                let go_on = |_: &str| self.check_interrupt();
                self.source
                    .compare(&copy.dir, &go_on)
                    .or_else(|error| self.check_interrupt().and(Err(error)))?;
            }
            if asked.is_none_or(|asked| asked.elapsed() >= REPORT_EVERY) {
                asked = Some(Instant::now());
                if self.loading().is_ok_and(|now| now.is_none_or(|now| now.id != copy.volume.id)) {
                    return Ok(());
                }
                let state = self.source.progress(&copy.dir)?;
                self.context.note_caught_up(self.source.is_caught_up());
                if std::mem::replace(&mut said, state) != said {
                    self.progress.say(&format!("following the source: {said}"));
                }
            }
            std::thread::sleep(POLL_EVERY);
        }
    }

    fn cut_over(&self, copy: Copy<'_>, replaced: Option<VolumeInfo>) -> anyhow::Result<Imported> {
        let (context, control) = (self.context, &self.context.control);
        let proof = self.prove(&copy)?;
        let position = self.source.settle(&copy.dir, &|| {
            std::thread::sleep(POLL_EVERY);
            context.progress(|| "waiting for the copy to catch up".to_owned())
        })?;
        let WithEngine { volume: loaded, engine } = control.volume_with_engine(copy.volume.id)?;
        // It may have been created or upgraded since the copy began.
        if let Some(old) = &replaced {
            let had = control.volume_with_engine(old.id)?.engine;
            ensure!(
                had == engine
                    || had.name == engine.name
                        && self.migration.check_upgrade(&had, &engine).is_ok(),
                "volume {} holds {had}, and the copy {engine}; cancel the import and begin again",
                old.name
            );
            volumes::check_servable(control, old, &engine, self.progress)?;
        }
        let suffix = replaced.as_ref().map(|_| NameSuffix::Importing);
        let cloned = clone(
            context,
            &loaded,
            suffix,
            (&engine, self.migration.imported_page()),
            self.progress,
        )?;
        if let Err(error) = self.source.check_still_at(&position) {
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
        drop(copy.instance);
        context.discard_or_warn(loaded.id);
        Ok(imported)
    }
}
