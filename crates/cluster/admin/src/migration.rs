//! Import, export and the major upgrade. `migrate` moves the data; this chooses the step and waits for the effect.

use std::time::Duration;

use anyhow::{anyhow, ensure};
pub use migrate::export::{Exported, export};
pub use migrate::import::{Destination, Imported, Source};
use migrate::import::{Online, check_directory, from_directory};
pub use migrate::upgrade::Upgraded;
pub use migrate::{Check, Context};
use pgwal::Version;
use registry::{EngineVersion, VolumeInfo};

use crate::{Progress, volumes, wait_for};

/// Longest wait for the old writer after a failed upgrade.
const RESUMES_WITHIN: Duration = Duration::from_secs(60);

/// A step of an import.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Step {
    /// Runs the checks only.
    Check,
    /// Copies the source, and follows a server's WAL.
    Copy,
    /// Finishes, provided that the source has stopped writing.
    CutOver,
    /// Finishes after the server was shut down.
    CutOverAfterShutdown,
    /// Deletes an unfinished import.
    Cancel,
}

/// How a step has ended.
pub enum Outcome {
    /// The source, of so many bytes, can be imported.
    Checked(u64),
    /// The volume is complete.
    Imported(Box<Imported>),
    /// Another command goes on with the import.
    TakenOver,
    /// The import is deleted.
    Cancelled,
}

/// Runs a step of an import.
pub fn import(
    context: &Context,
    source: Source<'_>,
    destination: Destination,
    step: Step,
    progress: &dyn Progress,
) -> anyhow::Result<Outcome> {
    let served = volumes::served_volumes(&context.control);
    let imported = match source {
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
    Ok(Outcome::Imported(Box::new(imported)))
}

/// A major upgrade whose new volume has the name.
#[non_exhaustive]
pub struct Upgrade {
    /// The new and the old volume.
    pub volumes: Upgraded,
    /// How long there were no writes.
    pub pause: Duration,
    /// Whether the writer is back. The upgrade has succeeded only if it is (rule O2).
    pub writer: anyhow::Result<()>,
}

/// Refuses an upgrade after which the instances of the volume's cluster would not start.
fn check_cluster(
    context: &Context,
    name: &str,
    to: Version,
    progress: &dyn Progress,
) -> anyhow::Result<Option<VolumeInfo>> {
    // `migrate` explains a volume that is missing or cannot be upgraded.
    let control = &context.control;
    let Ok(volume) = volumes::find(control, name) else { return Ok(None) };
    let current = control.volume_with_engine(volume.id)?.engine;
    let engine = EngineVersion::new(&current.name, &to.to_string());
    if current.version.parse().is_ok_and(|from: Version| from < to) {
        volumes::check_servable(control, &volume, &engine, progress)?;
    }
    Ok(Some(volume))
}

/// Rehearses the whole upgrade on a clone, and changes nothing.
pub fn check_upgrade(
    context: &Context,
    name: &str,
    to: Version,
    progress: &dyn Progress,
) -> anyhow::Result<()> {
    check_cluster(context, name, to, progress)?;
    migrate::upgrade::check(context, name, to)
}

/// Upgrades a volume to a later major version of PostgreSQL, and waits for its writer. If that fails after the writer
/// was stopped, it waits for the writer of the old volume.
pub fn upgrade(
    context: &Context,
    name: &str,
    to: Version,
    progress: &dyn Progress,
) -> anyhow::Result<Upgrade> {
    let (control, old) = (&context.control, check_cluster(context, name, to, progress)?);
    let was_served = old.filter(|old| volumes::has_ready_writer(control, old));
    let upgraded = migrate::upgrade::upgrade(context, name, to).map_err(|error| {
        let now = was_served.as_ref().and_then(|old| control.volume(old.id).ok());
        let Some(now) =
            now.filter(|now| now.name == name && !volumes::has_ready_writer(control, now))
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
    let writer = volumes::verify_replacement(control, &upgraded.volume, "upgraded", progress);
    Ok(Upgrade { pause: upgraded.suspended.elapsed(), volumes: upgraded, writer })
}
