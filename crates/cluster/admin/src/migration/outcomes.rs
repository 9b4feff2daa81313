//! The steps and results of migrations, for any engine.

use std::path::PathBuf;
use std::time::Instant;

use engine::migration::Compared;
use registry::{EngineVersion, VolumeInfo};
use types::Lsn;

/// The volume that an import is to become.
#[derive(Clone, Copy, Debug)]
pub struct Destination<'a> {
    /// Its name.
    pub name: &'a str,
    /// Whether a volume of this name is set aside at the end, and its instances move to the new one.
    pub replace: bool,
    /// The size of a protection group.
    pub group_bytes: Option<u64>,
}

/// A finished import.
#[derive(Debug)]
#[non_exhaustive]
pub struct Imported {
    /// The new volume.
    pub volume: VolumeInfo,
    /// The volume that had its name, under the name that it has now.
    pub previous: Option<VolumeInfo>,
    /// Its engine.
    pub engine: EngineVersion,
    /// Where its log ends.
    pub lsn: Lsn,
    /// Why it is known to have the source's rows.
    #[doc(hidden)]
    pub proof: Proof,
}

/// What shows that an import has the source's rows.
#[doc(hidden)]
#[derive(Clone, Debug)]
pub enum Proof {
    /// It is a copy of the pages.
    Physical,
    Compared(Compared),
    /// Nothing does.
    Skipped,
    /// It is a logical import.
    Checksums(Checksums),
}

/// What the cutover of a logical import has found.
#[doc(hidden)]
#[derive(Clone, Debug)]
pub struct Checksums {
    /// `None` if the tables were not compared.
    pub compared: Option<migrate::logical::Compared>,
    /// In the source's WAL.
    pub position: Lsn,
    pub roles_without_password: Vec<String>,
}

/// How an import copies, and what it compares.
#[doc(hidden)]
#[derive(Clone, Copy, Debug, Default)]
pub struct Method {
    /// By logical replication. An unfinished import of that kind is continued as one without this.
    pub logical: Option<migrate::logical::Options>,
    pub comparison: Comparison,
    /// Whether it may replace an imported volume in one step.
    pub again: bool,
}

/// When an import that is not physical compares the copy with the source.
#[doc(hidden)]
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Comparison {
    /// While it follows, and at the cutover what is left.
    #[default]
    Following,
    /// Everything at the cutover, too.
    Again,
    Never,
}

/// A finished export.
#[derive(Debug)]
#[non_exhaustive]
pub struct Exported {
    /// The data directory.
    pub directory: PathBuf,
    /// The server to start on it.
    pub engine: EngineVersion,
    /// How far the volume's log is included.
    pub lsn: Lsn,
    /// The size of the tables.
    pub bytes: u64,
    /// A sentence on what it has or lacks.
    pub note: String,
}

/// The volumes of an upgrade.
#[derive(Debug)]
#[non_exhaustive]
pub struct Upgraded {
    /// The new volume.
    pub volume: VolumeInfo,
    /// The old one, under the name that it has now.
    pub previous: VolumeInfo,
    /// The replication slots that the new volume has.
    pub kept_slots: Vec<String>,
    /// The old volume's other slots.
    pub dropped_slots: Vec<String>,
    /// What the user should do next.
    pub advice: Option<&'static str>,
    /// When the old volume stopped taking writes.
    pub(super) suspended: Instant,
}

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
