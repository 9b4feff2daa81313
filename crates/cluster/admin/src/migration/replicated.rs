//! Imports a server of an engine with a [`Migration`], whose instance replicates from it.

use std::path::Path;
use std::process::Command;

use anyhow::{Context as _, ensure};
use engine::migration::{ImportSource, Inspection, Migration};
use input::size;
use registry::VolumeInfo;

use super::loading::{Copy, Follower, Loading, POLL_EVERY};
use super::outcomes::{Comparison, Imported, Outcome, Proof, Step};
use crate::scratch::{Scratch, ScratchOptions};

pub(super) struct Import<'a> {
    pub loading: Loading<'a>,
    pub migration: &'a dyn Migration,
    pub source: Box<dyn ImportSource>,
    pub comparison: Comparison,
}

impl<'a> Follower<'a> for Import<'a> {
    fn is_running(&self, dir: &Path) -> bool {
        self.source.is_running(dir)
    }

    fn start(&self, volume: &VolumeInfo, options: &ScratchOptions) -> anyhow::Result<Scratch<'a>> {
        let Loading { context, engine, progress, .. } = self.loading;
        let configure = |command: &mut Command| self.source.configure(command);
        Scratch::start(&context.control, volume, engine, (options, &configure), progress)
    }

    fn can_resume(&self, dir: &Path) -> anyhow::Result<bool> {
        self.source.is_copied(dir)
    }
}

impl<'a> Import<'a> {
    pub fn run(&self, step: Step) -> anyhow::Result<Outcome> {
        let (loading, name) = (&self.loading, self.loading.destination.name);
        migrate::import::check_name(name)?;
        loading.check_engine()?;
        if step == Step::Cancel {
            let volume = loading
                .find()?
                .with_context(|| format!("volume {name} has no unfinished import"))?;
            return loading.context.discard(volume.id).map(|()| Outcome::Cancelled);
        }
        ensure!(
            step != Step::CutOverAfterShutdown,
            "--source-stopped is not available for {}, which may shut down before it has sent everything; \
             start it read-only, and cut over",
            loading.engine.profile().server
        );
        let replaced = loading.replaced()?;
        if step == Step::Check {
            return self.inspect(replaced.as_ref()).map(|found| Outcome::Checked(found.bytes));
        }
        let copy = loading.resume(self, step)?.map_or_else(|| self.copy(replaced.as_ref()), Ok)?;
        if step == Step::CutOver {
            return self
                .cut_over(copy, replaced)
                .map(|imported| Outcome::Imported(Box::new(imported)));
        }
        loading.follow((&copy, replaced.as_ref()), |is_due| {
            if self.comparison != Comparison::Never {
                self.source.compare(&copy.dir, &|_: &str| loading.check_interrupt())?;
            }
            let state = is_due.then(|| self.source.progress(&copy.dir)).transpose()?;
            Ok(state.map(|state| (state, self.source.is_caught_up())))
        })
    }

    fn inspect(&self, replaced: Option<&VolumeInfo>) -> anyhow::Result<Inspection> {
        let clusters = self.loading.context.control.observe_clusters()?;
        let status =
            clusters.iter().find(|status| status.cluster.name == self.loading.destination.name);
        let parameters = status.map(|status| &status.cluster.parameters);
        for instance in
            status.iter().flat_map(|status| &status.instances).filter(|one| one.pending_reboot)
        {
            self.loading.progress.warn(&format!(
                "instance {} does not yet have the parameters that the source is compared with; reboot it before the cutover",
                instance.name
            ));
        }
        let version = self.loading.version_of(replaced)?;
        let found = self.source.inspect_for(version.as_ref(), parameters)?;
        self.loading.check(replaced, &found.version, found.bytes)?;
        found.warnings.iter().for_each(|warning| self.loading.progress.warn(warning));
        Ok(found)
    }

    fn copy(&self, replaced: Option<&VolumeInfo>) -> anyhow::Result<Copy<'a>> {
        let Inspection { version, bytes, .. } = self.inspect(replaced)?;
        let Loading { context, progress, .. } = self.loading;
        self.loading.create(self, (replaced, &version), |dir| {
            progress.say(&format!("copying about {} of tables and indexes", size::format(bytes)));
            let report =
                |bytes| context.progress(|| format!("loaded {} of SQL", size::format(bytes)));
            self.source.copy(dir, &version, &report)
        })
    }

    fn prove(&self, copy: &Copy<'_>) -> anyhow::Result<Proof> {
        if self.comparison == Comparison::Never {
            return Ok(Proof::Skipped);
        }
        let report = |doing: &str| self.loading.context.progress(|| doing.to_owned());
        let compared = self.source.compare_finally(
            &copy.dir,
            self.comparison == Comparison::Again,
            &report,
        )?;
        Ok(compared.map_or(Proof::Skipped, Proof::Compared))
    }

    fn cut_over(&self, copy: Copy<'_>, replaced: Option<VolumeInfo>) -> anyhow::Result<Imported> {
        let (context, control) = (self.loading.context, &self.loading.context.control);
        let proof = self.prove(&copy)?;
        let position = self.source.settle(&copy.dir, &|| {
            runtime::sleep(POLL_EVERY);
            context.progress(|| "waiting for the copy to catch up".to_owned())
        })?;
        // It may have been created or upgraded since the copy began.
        if let Some(old) = &replaced {
            let (had, engine) = (
                control.volume_with_engine(old.id)?.engine,
                control.volume_with_engine(copy.volume.id)?.engine,
            );
            ensure!(
                had == engine
                    || had.name == engine.name
                        && self.migration.check_upgrade(&had, &engine).is_ok(),
                "volume {} holds {had}, and the copy {engine}; cancel the import and begin again",
                old.name
            );
        }
        let page = self.migration.imported_page();
        let imported = self.loading.publish((&copy.volume, replaced), (page, proof), || {
            self.source.check_still_at(&position)
        })?;
        drop(copy.instance);
        context.discard_or_warn(copy.volume.id);
        Ok(imported)
    }
}
