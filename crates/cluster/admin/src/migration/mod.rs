//! Import, export and the major upgrade. This chooses the step and waits for the effect. The `migrate` crate moves the
//! default engine's data; `replicated` and `clones` that of an engine with a `Migration`. `replicated` and `logical` both
//! copy into the volume of `loading`.

pub(crate) mod clones;
mod loading;
mod logical;
mod outcomes;
mod replicated;

use std::path::Path;
use std::time::Duration;

use anyhow::{Context as _, anyhow, bail, ensure};
use migrate::import::{Online, Source, check_directory, from_directory};
use migrate::logical::LogicalImport;
#[doc(hidden)]
pub use migrate::logical::Options as LogicalOptions;
pub use migrate::{Check, Context};
#[doc(hidden)]
pub use outcomes::{Checksums, Comparison, Method, Proof};
pub use outcomes::{Destination, Exported, Imported, Outcome, Step, Upgraded};
use pgwal::Version;
use registry::{Client, EngineVersion, NameSuffix, VolumeInfo, WithEngine};
use runtime::Age as _;

use self::loading::Loading;
use crate::refusal::{Field, Reason};
use crate::{Progress, engines, volumes, wait_for};

/// Longest wait for the old writer after a failed upgrade.
const RESUMES_WITHIN: Duration = Duration::from_secs(60);

/// Fails unless the text names something that could be imported.
pub fn check_source(from: &str) -> anyhow::Result<()> {
    let known = engines::all().find_map(|engine| engine.migration()?.source(from));
    known.map_or_else(|| Source::parse(from).map(drop), |source| source.map(drop))
}

/// Runs a step of an import.
pub fn import(
    context: &Context,
    from: &str,
    destination: Destination<'_>,
    step: Step,
    progress: &dyn Progress,
) -> anyhow::Result<Outcome> {
    import_by(context, from, destination, (step, Method::default()), progress)
}

/// The same with a choice of the method.
#[doc(hidden)]
pub fn import_by(
    context: &Context,
    from: &str,
    destination: Destination<'_>,
    (step, Method { logical, comparison, .. }): (Step, Method),
    progress: &dyn Progress,
) -> anyhow::Result<Outcome> {
    let loading = |engine| Loading { context, engine, destination, progress };
    for (engine, migration) in
        engines::all().filter_map(|engine| Some((engine, engine.migration()?)))
    {
        if let Some(source) = migration.source(from).transpose()? {
            ensure!(
                logical.is_none(),
                "--logical is for PostgreSQL; leave it out, as an import from this kind of server is always logical"
            );
            return replicated::Import { loading: loading(engine), migration, source, comparison }
                .run(step);
        }
    }
    let (loading, name) = (loading(engines::EngineRef::default()), destination.name);
    migrate::import::check_name(name)?;
    if logical.is_some() || loading.find()?.is_some() {
        let Source::Server(url) = Source::parse(from)? else {
            bail!(
                "a logical import into volume {name} reads a running server; give its URL with --from"
            );
        };
        let options = logical.unwrap_or_default();
        let mut source = LogicalImport::new(
            context,
            url,
            (name, migrate::import::slot_name(context, name)?),
            options,
        )?;
        source.compares = comparison != Comparison::Never;
        return logical::Import { loading, source, wanted: options.version, comparison }.run(step);
    }
    ensure!(
        comparison == Comparison::default(),
        "--compare-again and --no-compare are for imports that replay a log of rows; this one copies pages"
    );
    let Destination { name, replace, group_bytes } = destination;
    let destination = migrate::import::Destination::new(context, name, replace, group_bytes)?;
    let served = volumes::served_volumes(&context.control);
    let imported = match Source::parse(from)? {
        Source::Directory(path) => {
            ensure!(
                !matches!(step, Step::Cancel | Step::CutOverAfterShutdown),
                "--cancel and --source-stopped are for a server, not a directory; give its URL with --from"
            );
            if step == Step::Check {
                return check_directory(context, path, &destination).map(Outcome::Checked);
            }
            from_directory(context, path, &destination)?
        }
        Source::Server(url) => {
            let online = Online::new(context, url, destination)?;
            match step {
                Step::Check => return online.check().map(Outcome::Checked),
                Step::Copy => return online.follow().map(|()| Outcome::TakenOver),
                Step::Cancel => return online.cancel().map(|()| Outcome::Cancelled),
                Step::CutOver => online.cut_over()?,
                Step::CutOverAfterShutdown => online.cut_over_after_shutdown()?,
            }
        }
    };
    if let Some(previous) = imported.previous.as_ref().filter(|old| served.contains(&old.id)) {
        volumes::warn_of_unclean_stop(&context.control, previous, progress);
    }
    let migrate::import::Imported { volume, previous, version, lsn, .. } = imported;
    let engine = EngineVersion::new(&EngineVersion::default().name, &version.to_string());
    Ok(Outcome::Imported(Box::new(Imported {
        volume,
        previous,
        engine,
        lsn,
        proof: Proof::Physical,
    })))
}

/// Writes every commit of volume `name` that was acknowledged before the call to the directory `to`.
pub fn export(
    context: &Context,
    name: &str,
    to: &Path,
    progress: &dyn Progress,
) -> anyhow::Result<Exported> {
    let WithEngine { volume, engine } = context.initialized(name)?;
    if let Some(migration) = engines::of(&engine).migration() {
        return clones::export(context, migration, (&volume, engine), to, progress);
    }
    let migrate::export::Exported { directory, lsn, bytes, .. } =
        migrate::export::export(context, name, to)?;
    let note = "It has no replication slots, and its unlogged tables are empty.".to_owned();
    Ok(Exported { directory, engine, lsn, bytes, note })
}

/// A major upgrade whose new volume has the name.
#[non_exhaustive]
pub struct Upgrade {
    /// The new and the old volume.
    pub volumes: Upgraded,
    /// The old version.
    pub from: EngineVersion,
    /// The new one.
    pub to: EngineVersion,
    /// How long there were no writes.
    pub pause: Duration,
    /// Whether the writer is back. The upgrade has succeeded only if it is (rule O2).
    pub writer: anyhow::Result<()>,
}

impl Upgrade {
    /// Notes that the wait for the writer is over.
    pub(crate) fn end_pause(&mut self) {
        self.pause = self.volumes.suspended.age();
    }
}

/// The engine that a user means by this major version.
pub(crate) fn upgrade_target(from: &EngineVersion, version: &str) -> anyhow::Result<EngineVersion> {
    if engines::of(from).migration().is_some() {
        return Ok(EngineVersion::new(&from.name, version));
    }
    let major: Version = version.parse().context("invalid version")?;
    Ok(EngineVersion::new(&from.name, &major.to_string()))
}

/// Refuses a version that the volume's cannot be upgraded to.
pub(crate) fn check_version(
    WithEngine { volume, engine: from }: &WithEngine<VolumeInfo>,
    to: &EngineVersion,
) -> anyhow::Result<()> {
    let name = &volume.name;
    let is_possible = match engines::of(from).migration() {
        Some(migration) => migration
            .check_upgrade(from, to)
            .with_context(|| format!("cannot upgrade volume {name}")),
        None => migrate::upgrade::check_versions(name, from.version.parse()?, to.version.parse()?),
    };
    is_possible.map_err(Field::Version.blame(Reason::Incompatible))
}

/// Refuses an upgrade that is not possible, or after which the instances of the volume's cluster would not start.
pub(crate) fn check_upgradable(
    control: &Client,
    current: &WithEngine<VolumeInfo>,
    to: &EngineVersion,
    progress: &dyn Progress,
) -> anyhow::Result<()> {
    let (volume, name) = (&current.volume, &current.volume.name);
    let (base, suffix) = NameSuffix::split(name);
    Field::Cluster.require(volume.initialized, Reason::State, || {
        format!("volume {name} holds no database yet")
    })?;
    Field::Cluster.require(suffix.is_none(), Reason::State, || {
        format!("volume {name} is not in use; upgrade {base} instead")
    })?;
    check_version(current, to)?;
    Field::Cluster.require(control.global_of(volume.id, None)?.is_none(), Reason::State, || {
        format!("volume {name} belongs to a global database; detach it first with `sixfold global remove-region REGION --name {name}`")
    })?;
    volumes::check_servable(control, volume, to, progress)
        .map_err(Field::Version.blame(Reason::Incompatible))
}

fn plan(
    context: &Context,
    name: &str,
    version: &str,
    progress: &dyn Progress,
) -> anyhow::Result<(WithEngine<VolumeInfo>, EngineVersion)> {
    let current = context.initialized(name)?;
    let to = upgrade_target(&current.engine, version)?;
    check_upgradable(&context.control, &current, &to, progress).map(|()| (current, to))
}

/// Rehearses the whole upgrade on a clone, and changes nothing. Returns the new version.
pub fn check_upgrade(
    context: &Context,
    name: &str,
    to: &str,
    progress: &dyn Progress,
) -> anyhow::Result<EngineVersion> {
    let (WithEngine { volume, .. }, to) = plan(context, name, to, progress)?;
    match engines::of(&to).migration() {
        Some(migration) => clones::rehearse(context, migration, (&volume, &to), progress)?,
        None => migrate::upgrade::check(context, name, to.version.parse()?)?,
    }
    Ok(to)
}

fn switch(
    context: &Context,
    old: &VolumeInfo,
    to: &EngineVersion,
    progress: &dyn Progress,
) -> anyhow::Result<Upgraded> {
    if let Some(migration) = engines::of(to).migration() {
        return clones::upgrade(context, migration, (old, to), progress);
    }
    let migrate::upgrade::Upgraded {
        volume, previous, kept_slots, dropped_slots, suspended, ..
    } = migrate::upgrade::upgrade(context, &old.name, to.version.parse()?)?;
    let advice = Some("Run `vacuumdb --all --analyze-in-stages` next.");
    Ok(Upgraded { volume, previous, kept_slots, dropped_slots, advice, suspended })
}

/// Upgrades a volume to a later major version, and waits for its writer. If that fails after the writer was stopped, it
/// waits for the writer of the old volume.
pub fn upgrade(
    context: &Context,
    name: &str,
    to: &str,
    progress: &dyn Progress,
) -> anyhow::Result<Upgrade> {
    let (current, to) = plan(context, name, to, progress)?;
    let mut done = switch_version(context, current, &to, progress)?;
    done.writer =
        volumes::verify_replacement(&context.control, &done.volumes.volume, "upgraded", progress);
    done.end_pause();
    Ok(done)
}

/// [`upgrade`] without its checks, and without the wait for the new writer.
pub(crate) fn switch_version(
    context: &Context,
    WithEngine { volume: old, engine: from }: WithEngine<VolumeInfo>,
    to: &EngineVersion,
    progress: &dyn Progress,
) -> anyhow::Result<Upgrade> {
    let control = &context.control;
    let was_served = volumes::has_ready_writer(control, &old).then_some(&old);
    let upgraded = switch(context, &old, to, progress).map_err(|error| {
        let now = was_served.as_ref().and_then(|old| control.volume(old.id).ok());
        let Some(now) =
            now.filter(|now| now.name == old.name && !volumes::has_ready_writer(control, now))
        else {
            return error;
        };
        progress.say("the upgrade has failed; waiting for the writer to start again");
        let pending = || {
            let is_ready = volumes::has_ready_writer(control, &now);
            Ok((!is_ready).then(|| "its writer is not ready".to_owned()))
        };
        match wait_for(RESUMES_WITHIN, progress, pending) {
            Ok(()) => anyhow!("{error:#}\nThe volume is unchanged, and takes writes again."),
            Err(_) => anyhow!("{error:#}\nIts writer is not ready yet; see `sixfold status`."),
        }
    })?;
    let pause = upgraded.suspended.age();
    Ok(Upgrade { pause, volumes: upgraded, from, to: to.clone(), writer: Ok(()) })
}
