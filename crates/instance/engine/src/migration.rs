//! Import, export and major upgrades of an engine whose own server does the work, on a clone or a scratch volume.

use std::path::Path;
use std::process::Command;

use anyhow::Result;
use backup::restore::Report;
use bytes::Bytes;
use registry::{EngineVersion, VolumeInfo};
use types::{Lsn, PageKey};

/// Takes the place of [`backup::Engine::restored_page`] in a clone.
pub type PageHook = fn(&PageKey, Bytes) -> Bytes;

/// What to export, and where to.
pub struct Export<'a> {
    /// A clone that nothing writes.
    pub volume: &'a VolumeInfo,
    /// Its engine.
    pub version: &'a EngineVersion,
    /// Its log reaches at least here.
    pub end: Lsn,
    /// An empty directory, in which the data directory `data` is created.
    pub dir: &'a Path,
    /// The user and group that run the server, if not this process's.
    pub user: Option<(u32, u32)>,
    /// Is given the size before anything is copied.
    pub check_space: &'a dyn Fn(u64) -> Result<()>,
}

/// See the module's description. Only Sixfold's own crates implement this.
pub trait Migration {
    /// The server at this URL; `None` if that is not a URL of this engine.
    fn source(&self, url: &str) -> Option<Result<Box<dyn ImportSource>>>;
    /// For the clone that finishes an import.
    fn imported_page(&self) -> PageHook;
    /// The entry of a data directory without which no server starts on it.
    fn essential_entry(&self) -> &'static str;
    /// Writes a data directory. Returns its size, and a sentence on how to use it.
    fn export(&self, export: &Export<'_>, report: Report<'_>) -> Result<(u64, String)>;
    /// Fails unless this host can rehearse that upgrade.
    fn check_upgrade(&self, from: &EngineVersion, to: &EngineVersion) -> Result<()>;
    /// For the clone that gets the later version. Its first writer upgrades it.
    fn upgraded_page(&self) -> PageHook;
}

/// What the checks of an import have found.
pub struct Inspection {
    /// The version of the new volume.
    pub version: EngineVersion,
    /// About the size of the data.
    pub bytes: u64,
    /// What will be different.
    pub warnings: Vec<String>,
}

/// A running server. `dir` is the directory of the instance that it is copied into.
pub trait ImportSource {
    /// Fails with what would make an import fail. `replaced` is the version of the volume that it is to replace.
    fn inspect(&self, replaced: Option<&EngineVersion>) -> Result<Inspection>;
    /// Adds to that instance's `sixfold compute`.
    fn configure(&self, command: &mut Command) -> Result<()>;
    /// Whether that instance runs.
    fn is_running(&self, dir: &Path) -> bool;
    /// Whether it has a whole copy, and follows. Fails if that is of another server.
    fn is_copied(&self, dir: &Path) -> Result<bool>;
    /// Copies everything into a new instance, and has it follow. `report` gets the bytes so far.
    fn copy(
        &self,
        dir: &Path,
        version: &EngineVersion,
        report: &dyn Fn(u64) -> Result<()>,
    ) -> Result<()>;
    /// A few words on how far the copy is. Fails if it can follow no more.
    fn progress(&self, dir: &Path) -> Result<String>;
    /// Waits until the copy has everything, and returns the position. Fails if the server is still being written to.
    fn settle(&self, dir: &Path, wait: &dyn Fn() -> Result<()>) -> Result<String>;
    /// Fails if the server has moved on from there.
    fn check_still_at(&self, position: &str) -> Result<()>;
}
