//! Import, export and the major upgrade. `migrate` moves the data; this chooses the step and waits for the effect.

use std::time::Duration;

use anyhow::{Context as _, ensure};
pub use migrate::export::{Exported, export};
pub use migrate::import::{Destination, Imported, Source};
use migrate::import::{Online, check_directory, from_directory};
pub use migrate::upgrade::{Upgraded, check as check_upgrade};
pub use migrate::{Check, Context};
use pgwal::Version;

use crate::Progress;
use crate::volumes::wait_for_writer;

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
) -> anyhow::Result<Outcome> {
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

/// Upgrades a volume to a later major version of PostgreSQL, and waits for its writer.
pub fn upgrade(
    context: &Context,
    name: &str,
    to: Version,
    progress: &dyn Progress,
) -> anyhow::Result<Upgrade> {
    let volumes = migrate::upgrade::upgrade(context, name, to)?;
    let writer = wait_for_writer(&context.control, &volumes.volume, progress).with_context(|| {
        format!("volume {name} was upgraded, but its writer is not ready yet; does its host have PostgreSQL {to}?")
    });
    Ok(Upgrade { pause: volumes.suspended.elapsed(), volumes, writer })
}
