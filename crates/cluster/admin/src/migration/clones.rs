//! Export and major upgrade of an engine with a [`Migration`]. Both work on a clone.

use std::path::Path;
use std::process::Command;

use anyhow::Context as _;
use backup::restore::clone::{Cloned, clone_as};
use engine::migration::{Export, Migration, PageHook};
use migrate::Context;
use migrate::upgrade::Lease;
use registry::sizes::Size;
use registry::{EngineVersion, NameSuffix, Parameters, VolumeInfo};
use runtime::Age as _;

use super::outcomes::{Exported, Upgraded};
use crate::engines::{self, BACKUP_HOOKS};
use crate::progress::steps;
use crate::scratch::{Scratch, ScratchOptions};
use crate::{Progress, volumes};

/// A temporary clone replaces the one that a killed command has left.
pub(crate) fn clone(
    context: &Context,
    source: &VolumeInfo,
    suffix: Option<NameSuffix>,
    (version, restored_page): (&EngineVersion, PageHook),
    progress: &dyn Progress,
) -> anyhow::Result<Cloned> {
    let base = NameSuffix::split(&source.name).0;
    let name = suffix.map_or(base.to_owned(), |suffix| format!("{base}{suffix}"));
    if let Some(left) = volumes::lookup(&context.control, &name)? {
        context.discard(left.id)?;
    }
    let pages = engines::of(version).pages_changed_by_restore();
    let hooks = (backup::Engine { restored_page, ..BACKUP_HOOKS }, &pages[..]);
    // The phases of a clone mean nothing to a user who has asked for something else, so they share one line.
    let purpose = match (NameSuffix::split(&source.name).1, suffix) {
        (_, None | Some(NameSuffix::Importing)) => "creating the new volume from the copy",
        (Some(NameSuffix::Loading), _) => "finishing the copy",
        _ => "cloning the volume",
    };
    let mut report = steps(progress);
    clone_as(&context.control, source, (&name, version), hooks, &mut |_, _, _| {
        report(purpose, 0, 1)
    })
}

pub(super) fn scratch_options(context: &Context) -> anyhow::Result<ScratchOptions> {
    let program = std::env::current_exe().context("cannot locate the sixfold executable")?;
    Ok(ScratchOptions {
        cache_dir: Some(context.work_dir.clone()),
        ..ScratchOptions::new(program, String::new())
    })
}

pub(super) fn export(
    context: &Context,
    migration: &dyn Migration,
    (volume, engine): (&VolumeInfo, EngineVersion),
    to: &Path,
    progress: &dyn Progress,
) -> anyhow::Result<Exported> {
    let write = |dir: &Path| {
        let hooks = (&engine, BACKUP_HOOKS.restored_page);
        let Cloned { volume, end, .. } =
            clone(context, volume, Some(NameSuffix::Exporting), hooks, progress)?;
        let check_space = &|bytes| migrate::local_space(context, dir, bytes);
        let export =
            Export { volume: &volume, version: &engine, end, dir, user: context.user, check_space };
        let written = migration.export(&export, &mut steps(progress));
        context.discard_or_warn(volume.id);
        Ok((dir.join("data"), (end, written?)))
    };
    let (directory, (lsn, (bytes, note))) =
        migrate::export::fill(context, to, migration.essential_entry(), write)?;
    Ok(Exported { directory, engine, lsn, bytes, note })
}

/// Starts the new version on a clone, with the cluster's parameters, and warns of what will be different.
pub(super) fn rehearse(
    context: &Context,
    migration: &dyn Migration,
    (volume, to): (&VolumeInfo, &EngineVersion),
    progress: &dyn Progress,
) -> anyhow::Result<()> {
    progress.say("rehearsing on a clone; the database keeps running");
    let clusters = context.control.observe_clusters()?.into_iter().map(|status| status.cluster);
    let given: Parameters = clusters
        .filter(|cluster| cluster.name == volume.name)
        .flat_map(|cluster| cluster.parameters)
        .collect();
    let parameters: Vec<_> = given
        .clone()
        .into_iter()
        .map(|(name, value)| {
            format!("--set={name}={}", Size::SMALLEST.resolve(&value, 0).unwrap_or(value))
        })
        .collect();
    let (options, begun) = (scratch_options(context)?, runtime::now());
    // Beside the instance's directory, whose user could change it before root has read it.
    let file = options.directory(volume)?.with_added_extension("toml");
    let configure =
        |command: &mut Command| engine::hide_parameters(command.args(&parameters), &file);
    let copy = clone(
        context,
        volume,
        Some(NameSuffix::Verifying),
        (to, BACKUP_HOOKS.restored_page),
        progress,
    )?
    .volume;
    let started =
        Scratch::start(&context.control, &copy, engines::of(to), (&options, &configure), progress);
    std::fs::remove_file(&file).ok(); // the next rehearsal replaces it
    let seconds = begun.age().as_secs_f64();
    let warnings =
        started.and_then(|scratch| migration.upgrade_warnings(scratch.server().dir, &given));
    context.discard_or_warn(copy.id);
    warnings?.iter().for_each(|warning| progress.warn(warning));
    progress.say(&format!("the steps during which writes will pause took {seconds:.1} s"));
    Ok(())
}

/// The new volume's first writer does the rest.
pub(super) fn upgrade(
    context: &Context,
    migration: &dyn Migration,
    (volume, to): (&VolumeInfo, &EngineVersion),
    progress: &dyn Progress,
) -> anyhow::Result<Upgraded> {
    let unchanged = || format!("volume {} was not upgraded", volume.name);
    rehearse(context, migration, (volume, to), progress).with_context(unchanged)?;
    progress.say(&format!("stopping writes to volume {}", volume.name));
    let suspended = runtime::now();
    let lease = Lease::take(context, volume.id).with_context(unchanged)?;
    let cloned = clone(
        context,
        &lease.volume,
        Some(NameSuffix::Upgrading),
        (to, migration.upgraded_page()),
        progress,
    );
    let (volume, previous) = lease.switch(cloned.with_context(unchanged)?.volume.id)?;
    Ok(Upgraded {
        volume,
        previous,
        kept_slots: Vec::new(),
        dropped_slots: Vec::new(),
        advice: None,
        suspended,
    })
}
