//! The directories of the identities that a host issues for the processes that it starts (rule A270).
//!
//! Releases up to 0.3 named them with [`Identity::directory`], which two identities can share. Such a directory belongs to the
//! identity in its certificate. It stays where it is while that process runs, because the process watches its path.

use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

use crate::authority::Authority;
use crate::certificate::Certificate;
use crate::error::TlsError;
use crate::files::{self, CERTIFICATE};
use crate::identity::Identity;

fn holds(dir: &Path, identity: &Identity) -> bool {
    let path = dir.join(CERTIFICATE);
    let chain = files::read_regular(&path).and_then(|pem| files::certificates(&path, &pem));
    chain.is_ok_and(|chain| {
        Certificate::parse(&chain[0]).is_ok_and(|found| found.identity.as_ref() == Some(identity))
    })
}

fn remove(dir: &Path) -> Result<(), TlsError> {
    match std::fs::remove_dir_all(dir) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
        removed => removed.map_err(TlsError::file("remove", dir)),
    }
}

#[doc(hidden)]
impl Authority {
    /// The identity's directory under its earlier name, if it has one.
    #[must_use]
    pub fn earlier_directory(&self, identity: &Identity) -> Option<PathBuf> {
        let dir = self.dir.join(identity.directory());
        (identity.directory() != identity.unique_directory() && holds(&dir, identity))
            .then_some(dir)
    }

    /// Gives the identity's directory its unique name, and returns that. The identity's process must not run.
    ///
    /// # Errors
    /// When the file system refuses.
    pub fn move_directory(&self, identity: &Identity) -> Result<PathBuf, TlsError> {
        let (_lock, own) = (self.lock()?, self.dir.join(identity.unique_directory()));
        if let Some(earlier) = self.earlier_directory(identity) {
            // If both exist, an earlier release has run the process last.
            remove(&own)?;
            let moved = durable::rename(&earlier, &own).map_err(io::Error::from);
            moved.map_err(TlsError::file("rename", &earlier))?;
        }
        Ok(own)
    }

    /// Removes the identity's directory, under either name.
    ///
    /// # Errors
    /// When the file system refuses.
    pub fn remove_directory(&self, identity: &Identity) -> Result<(), TlsError> {
        // What a crash leaves of it is then known by its name.
        let own = self.move_directory(identity)?;
        self.lock().and_then(|_lock| remove(&own))
    }
}
