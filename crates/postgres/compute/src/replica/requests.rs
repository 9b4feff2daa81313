//! What a standby's processes ask of the daemon besides pages.
//!
//! - D32: settings are the volume's, so `ALTER SYSTEM` is refused here: it would be lost with the cache.

use std::sync::Arc;

use seam::{Request, SharedBoard};

use crate::replica::archive::Archive;

/// See the module's description.
#[derive(Debug)]
pub struct ReplicaOffice {
    /// The board.
    pub board: SharedBoard,
    /// Files of the log.
    pub archive: Arc<Archive>,
}

impl ReplicaOffice {
    /// Answers a request: zero, or the errno that its process is to get.
    #[must_use]
    pub fn answer(&self, request: Request) -> i32 {
        match request {
            Request::Hello { .. } if self.board.is_fenced() => libc::EPERM,
            Request::Hello { pid, postmaster } => {
                if postmaster {
                    self.board.set_postmaster_pid(pid);
                }
                0
            }
            Request::Settings => libc::EROFS,
            // Replay repeats what the writer has put into the volume.
            Request::NewDirectory { .. } | Request::Directory { .. } => 0,
            Request::Restore { timeline, segment } => {
                match self.archive.restore(timeline, segment) {
                    Ok(true) => 0,
                    Ok(false) => libc::ENOENT,
                    Err(error) => {
                        let error = format!("{error:#}");
                        tracing::warn!(
                            error,
                            timeline,
                            ?segment,
                            "cannot rebuild WAL from the volume"
                        );
                        libc::EIO
                    }
                }
            }
            Request::Fetch { .. } | Request::Prefetch { .. } => libc::EINVAL,
            // Only a writer's server sends these.
            Request::Slots | Request::InstallSlots | Request::HeldSegment { .. } => libc::EINVAL,
        }
    }
}
