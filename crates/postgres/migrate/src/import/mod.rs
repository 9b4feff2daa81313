//! Imports a stock PostgreSQL cluster into a new volume.
//!
//! Reading order: `target` (the volume), `load` (files to records), `directory` and `directory_settings` (a stopped server);
//! for a running one `server`, `settings`, `base_backup`, `follow` and `online`.

mod base_backup;
pub(crate) mod directory;
mod directory_settings;
mod follow;
mod load;
mod online;
mod server;
mod settings;
mod source;
pub(crate) mod target;

use std::path::Path;

use anyhow::ensure;
use input::size;
pub use online::Online;
use pgwal::Version;
use registry::{NameSuffix, Rewind, VolumeInfo};
pub use source::Source;
use types::Lsn;

use crate::checks::{self, facts::Facts};
use crate::context::Context;
use crate::programs::Programs;
use crate::settings::Settings;
use crate::workspace::Workspace;
use directory::Directory;
use target::Staging;

/// The name that an import is to get.
#[derive(Debug)]
pub struct Destination {
    name: String,
    staging: Staging,
    /// The volume that has the name now.
    existing: Option<VolumeInfo>,
    replace: bool,
}

/// A finished import.
#[derive(Debug)]
#[non_exhaustive]
pub struct Imported {
    /// The new volume.
    pub volume: VolumeInfo,
    /// The volume that had its name, under the name that it has now.
    pub previous: Option<VolumeInfo>,
    /// PostgreSQL's major version.
    pub version: Version,
    /// How far the source's WAL is included.
    pub lsn: Lsn,
    /// The role that created the source, if it could be asked.
    pub superuser: Option<String>,
}

impl Destination {
    /// With `replace`, a volume of this name is set aside at the end, and its instances move to the new one.
    ///
    /// # Errors
    /// When the name is not valid, or the control plane does not answer.
    pub fn new(
        context: &Context,
        name: &str,
        replace: bool,
        group_bytes: Option<u64>,
    ) -> anyhow::Result<Destination> {
        check_name(name)?;
        let existing = context.find(name)?;
        let staging = match &existing {
            None => Staging { name: name.to_owned(), group_bytes },
            Some(old) => Staging {
                name: format!("{name}{}", NameSuffix::Importing),
                group_bytes: group_bytes.or(Some(old.group_bytes)),
            },
        };
        if let Some(old) = existing.as_ref().filter(|_| replace) {
            let engine = context.read(|control| control.volume_with_engine(old.id))?.engine;
            ensure!(
                engine.name == "postgresql",
                "volume {name} holds {engine} and cannot be replaced; choose another --volume"
            );
        }
        Ok(Destination { name: name.to_owned(), staging, existing, replace })
    }

    fn check(&self) -> anyhow::Result<()> {
        let Some(VolumeInfo { name, initialized, .. }) = &self.existing else { return Ok(()) };
        ensure!(
            *initialized,
            "volume {name} exists and is empty; delete it first, as an import creates its own"
        );
        ensure!(
            self.replace,
            "volume {name} already exists; choose another name with --volume, or add --replace to serve the import at its \
             endpoints and keep its present content under another name"
        );
        Ok(())
    }

    fn check_version(&self, context: &Context, version: Version) -> anyhow::Result<()> {
        self.existing.as_ref().map_or(Ok(()), |old| context.check_replaceable(old, version))
    }

    fn check_limit(&self, bytes: u64) -> anyhow::Result<()> {
        check_limit(self.existing.as_ref(), bytes)
    }

    fn check_space(&self, context: &Context, bytes: u64) -> anyhow::Result<()> {
        check_space(context, self.existing.as_ref(), bytes)
    }

    /// Moves the name to a complete volume, if another has it.
    fn publish(
        &self,
        context: &Context,
        volume: VolumeInfo,
        version: Version,
        lsn: Lsn,
        superuser: Option<String>,
    ) -> anyhow::Result<Imported> {
        let mut imported = Imported { volume, previous: None, version, lsn, superuser };
        if let Some(old) = &self.existing {
            let request = Rewind { to: imported.volume.id };
            let moved = context
                .ask("switch to the new volume", |control| control.rewind(old.id, &request))?;
            (imported.volume, imported.previous) = (moved.volume, Some(moved.previous));
        }
        Ok(imported)
    }
}

/// What the replication slots of an import into this volume are called, from any host of the installation.
#[doc(hidden)]
pub fn slot_name(context: &Context, volume: &str) -> anyhow::Result<String> {
    let installation = context.read(registry::Client::topology)?.cluster;
    Ok(format!(
        "sixfold_import_{:08x}",
        crc32c::crc32c(format!("{installation} {volume}").as_bytes())
    ))
}

/// Fails unless a user may give a volume this name.
pub fn check_name(name: &str) -> anyhow::Result<()> {
    let is_allowed = |c: char| matches!(c, 'a'..='z' | '0'..='9' | '-');
    ensure!(
        (1..=63).contains(&name.len()) && name.chars().all(is_allowed),
        "`{name}` is not a valid volume name; use 1 to 63 lower-case letters, digits or hyphens"
    );
    Ok(())
}

/// The new volume inherits the limit of the one that it replaces.
fn check_limit(replaced: Option<&VolumeInfo>, bytes: u64) -> anyhow::Result<()> {
    let Some(VolumeInfo { name, limit_bytes: Some(limit), .. }) = replaced else { return Ok(()) };
    ensure!(
        bytes <= *limit,
        "too little space: the source has {}, and volume {name} is limited to {}; see `sixfold volume limit`",
        size::format(bytes),
        size::format(*limit)
    );
    Ok(())
}

/// Checks the free space without creating a volume. The nodes are asked through any that exists.
pub fn check_space(
    context: &Context,
    replaced: Option<&VolumeInfo>,
    bytes: u64,
) -> anyhow::Result<()> {
    check_limit(replaced, bytes)?;
    let volumes = context.volumes()?;
    volumes
        .iter()
        .find(|volume| volume.initialized)
        .map_or(Ok(()), |any| checks::storage_space(context, any, bytes))
}

/// Checks that this host can serve the source, says what will be different, and returns the volume's settings.
fn check_host(
    programs: &Programs<'_>,
    facts: &mut Facts,
    mut settings: Settings,
    slots: &[String],
) -> anyhow::Result<Settings> {
    let context = programs.context;
    let left_out = settings.keep_portable();
    facts.libraries.extend(settings.libraries());
    checks::host(facts, programs)?;
    checks::architecture::check(facts, programs)?;
    settings.set("ssl", "on");
    settings.keep_accepted(programs)?;
    if let Some(names) = settings.get("shared_preload_libraries").filter(|names| !names.is_empty())
    {
        context.say(&format!(
            "any background workers of these libraries are held until the volume is activated: {names}"
        ));
    }
    if !left_out.is_empty() {
        context.say(&format!("settings that stay with the source's host: {}", left_out.join(", ")));
    }
    if !facts.tablespaces.is_empty() {
        context.say(&format!(
            "tablespaces that move into the volume: {}",
            facts.tablespaces.join(", ")
        ));
    }
    checks::warn(context, "replication slots are not imported", slots);
    // Also after a cut-over: the source's workers run for as long as it does.
    settings.is_copy = true;
    checks::warn(
        context,
        "these subscriptions are held until the volume is activated",
        &facts.subscriptions,
    );
    Ok(settings)
}

fn inspect_directory(
    context: &Context,
    path: &Path,
    destination: &Destination,
) -> anyhow::Result<(Directory, Settings, Facts)> {
    destination.check()?;
    let directory = Directory::open(path)?;
    destination.check_limit(directory.bytes())?;
    destination.check_version(context, directory.control.version())?;
    let workspace = Workspace::new(context, "import", &destination.name)?;
    let programs = Programs::find(context, &workspace, directory.control.version())?;
    let (mut facts, mut settings) =
        (directory.facts(&programs)?, directory_settings::read(context, path));
    settings.set_parameters(&redo::State::of_control_file(&directory.control).parameters);
    let settings = check_host(&programs, &mut facts, settings, &directory.slots())?;
    Ok((directory, settings, facts))
}

/// Runs the checks for a stopped server's data directory, and changes nothing. Returns its size.
///
/// # Errors
/// What would make the import fail.
pub fn check_directory(
    context: &Context,
    path: &Path,
    destination: &Destination,
) -> anyhow::Result<u64> {
    let bytes = inspect_directory(context, path, destination)?.0.bytes();
    destination.check_space(context, bytes).map(|()| bytes)
}

/// Imports a stopped server's data directory.
///
/// # Errors
/// When a check fails, a file is unreadable or corrupt, or storage fails. The next attempt starts over.
pub fn from_directory(
    context: &Context,
    path: &Path,
    destination: &Destination,
) -> anyhow::Result<Imported> {
    let (directory, settings, facts) = inspect_directory(context, path, destination)?;
    let version = directory.control.version();
    context.say(&format!("copying {} of PostgreSQL {version}", size::format(directory.bytes())));
    let volume = directory.import(context, &destination.staging, &settings)?;
    destination.publish(
        context,
        volume,
        version,
        directory.control.checkpoint,
        Some(facts.superuser),
    )
}
