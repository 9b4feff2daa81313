//! Runs the instances of a logical import (`migrate` M30 to M35): one that follows the source on `NAME.loading`, and at the
//! cutover one that finishes a clone of that, `NAME.verifying`.

use std::path::Path;
use std::process::Command;

use anyhow::ensure;
use migrate::logical::{Cutover, LogicalImport, XID_EPOCH_VARIABLE};
use pgwal::Version;
use registry::{DISCARD_INHERITED, EngineVersion, NameSuffix, VolumeInfo};

use super::clones::{clone, scratch_options};
use super::loading::{Copy, Follower, Loading};
use super::outcomes::{Checksums, Comparison, Imported, Outcome, Proof, Step};
use crate::engines::BACKUP_HOOKS;
use crate::scratch::{Scratch, ScratchOptions};
use crate::volumes;

pub(super) struct Import<'a> {
    pub loading: Loading<'a>,
    pub source: LogicalImport<'a>,
    pub wanted: Option<Version>,
    pub comparison: Comparison,
}

impl<'a> Follower<'a> for Import<'a> {
    fn is_running(&self, dir: &Path) -> bool {
        self.source.is_running(dir)
    }

    fn start(&self, volume: &VolumeInfo, options: &ScratchOptions) -> anyhow::Result<Scratch<'a>> {
        self.start_instance(
            volume,
            options,
            (&self.source.following_settings(self.version_of(volume)?)?, None),
        )
    }

    fn can_resume(&self, dir: &Path) -> anyhow::Result<bool> {
        self.source.resume(dir)
    }
}

impl<'a> Import<'a> {
    pub fn run(&self, step: Step) -> anyhow::Result<Outcome> {
        let (loading, name) = (&self.loading, self.loading.destination.name);
        loading.check_engine()?;
        if step == Step::Cancel {
            // First, so that no subscription makes another slot, and a source that is gone for good is no obstacle.
            for volume in self.volumes()? {
                loading.context.discard(volume.id)?;
            }
            return loading
                .context
                .uninterrupted(|| self.source.release())
                .map(|()| Outcome::Cancelled);
        }
        ensure!(
            step != Step::CutOverAfterShutdown,
            "--source-stopped is not available with --logical, which reads sequences and checksums from the source; stop its \
             clients instead"
        );
        let (replaced, earlier) = (loading.replaced()?, loading.find()?);
        match earlier.map(|volume| self.version_of(&volume)).transpose()? {
            Some(has) => ensure!(
                self.wanted.is_none_or(|wanted| wanted == has) || step == Step::Check,
                "the unfinished import into volume {name} is for PostgreSQL {has}; leave out --engine-version, or remove it with --cancel"
            ),
            None => ensure!(
                !volumes::has_unfinished_import(&loading.context.control, name)?,
                "volume {name} has an unfinished import that is not logical; remove that with --cancel, and without --logical"
            ),
        }
        if step == Step::Check {
            return self.check(replaced.as_ref()).map(|(_, bytes)| Outcome::Checked(bytes));
        }
        let resumed =
            loading.resume(self, step)?.inspect(|_| loading.progress.say("resuming the import"));
        let copy = resumed.map_or_else(|| self.begin(replaced.as_ref()), Ok)?;
        if step == Step::CutOver {
            return self
                .cut_over(copy, replaced)
                .map(|imported| Outcome::Imported(Box::new(imported)));
        }
        loading.follow((&copy, replaced.as_ref()), |is_due| {
            let state = is_due.then(|| self.source.follow(&copy.dir)).transpose()?;
            Ok(state.map(|state| (state, self.source.is_caught_up())))
        })
    }

    fn version_of(&self, volume: &VolumeInfo) -> anyhow::Result<Version> {
        let engine = self.loading.version_of(Some(volume))?.unwrap_or_default();
        Ok(engine.version.parse()?)
    }

    fn engine(&self, version: Version) -> EngineVersion {
        EngineVersion::new(self.loading.engine.profile().name, &version.to_string())
    }

    /// The clones that an interrupted cutover has left, finished or not, and then the copy.
    fn volumes(&self) -> anyhow::Result<Vec<VolumeInfo>> {
        let (name, Some(copy)) = (self.loading.destination.name, self.loading.find()?) else {
            return Ok(Vec::new());
        };
        let is_clone = |volume: &VolumeInfo| match NameSuffix::split(
            registry::final_name(&volume.name).unwrap_or(&volume.name),
        ) {
            (base, Some(NameSuffix::Verifying | NameSuffix::Importing)) => base == name,
            (base, None) => base == name && volume.name != name,
            _ => false,
        };
        let all =
            self.loading.context.ask("list the volumes", registry::Client::volumes_in_brief)?;
        Ok(all.into_iter().filter(is_clone).chain([copy]).collect())
    }

    /// Returns the new volume's version, and the source's size.
    fn check(&self, replaced: Option<&VolumeInfo>) -> anyhow::Result<(Version, u64)> {
        let version = self.source.version(replaced.map(|old| self.version_of(old)).transpose()?)?;
        let bytes = self.source.check(version)?;
        self.loading.check(replaced, &self.engine(version), bytes).map(|()| (version, bytes))
    }

    fn begin(&self, replaced: Option<&VolumeInfo>) -> anyhow::Result<Copy<'a>> {
        let (version, _) = self.check(replaced)?;
        self.loading
            .create(self, (replaced, &self.engine(version)), |dir| self.source.begin(dir, version))
    }

    /// The volume's copies inherit these settings, and none of an earlier instance.
    fn start_instance(
        &self,
        volume: &VolumeInfo,
        options: &ScratchOptions,
        (settings, xid_epoch): (&[(String, String)], Option<u64>),
    ) -> anyhow::Result<Scratch<'a>> {
        let Loading { context, engine, progress, .. } = self.loading;
        let configure = |command: &mut Command| {
            migrate::remove_credentials(command);
            command.envs(context.pg_bin.iter().map(|bin| ("SIXFOLD_PG_BIN", bin)));
            command.envs(xid_epoch.map(|epoch| (XID_EPOCH_VARIABLE, epoch.to_string())));
            command.arg(format!("--set={DISCARD_INHERITED}=*"));
            let line = |(name, value): &(String, String)| format!("--set={name}={value}");
            command.args(settings.iter().map(line));
            Ok(())
        };
        Scratch::start_as_configured(
            &context.control,
            volume,
            engine,
            (options, &configure),
            progress,
        )
    }

    fn cut_over(&self, copy: Copy<'_>, replaced: Option<VolumeInfo>) -> anyhow::Result<Imported> {
        let Loading { context, progress, .. } = self.loading;
        let mut cutover = Cutover::begin(&self.source, &copy.dir)?;
        progress.say("the source has stopped writing; comparing the copy with it");
        cutover.compare_large_objects()?;
        let compared = (self.comparison != Comparison::Never)
            .then(|| cutover.compare_tables(self.comparison == Comparison::Again))
            .transpose()?;
        let xid_epoch = cutover.advance_transaction_ids()?;
        let version = self.version_of(&copy.volume)?;
        // Its record may be from before the copy began.
        let loaded =
            context.ask("read the copy's volume", |control| control.volume(copy.volume.id))?;
        for left in self.volumes()?.iter().filter(|volume| volume.id != copy.volume.id) {
            context.discard(left.id)?;
        }
        let hooks = (&self.engine(version), BACKUP_HOOKS.restored_page);
        let finishing =
            clone(context, &loaded, Some(NameSuffix::Verifying), hooks, progress)?.volume;
        let finish = || {
            let instance = self.start_instance(
                &finishing,
                &scratch_options(context)?,
                (&self.source.final_settings(version)?, xid_epoch),
            )?;
            let roles_without_password = cutover.finish(instance.server().dir)?;
            drop(instance);
            let found = Checksums { compared, position: cutover.position, roles_without_password };
            self.loading.publish((&finishing, replaced), (hooks.1, Proof::Checksums(found)), || {
                // No slot shows their changes.
                cutover.compare_large_objects()?;
                cutover.check_unchanged()
            })
        };
        let imported = finish();
        context.uninterrupted(|| {
            context.discard_or_warn(finishing.id);
            let imported = imported?;
            // The copy stays as long as the source may have slots, so that the import still counts as unfinished.
            match cutover.unsubscribe().and_then(|()| self.source.release()) {
                Ok(()) => context.discard_or_warn(copy.volume.id),
                Err(error) => progress.warn(&format!("{error:#}")),
            }
            Ok(imported)
        })
    }
}
