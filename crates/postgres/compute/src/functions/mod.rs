//! The SQL functions that every database has: Aurora's status functions, and the wait for an LSN.
//!
//! - D106: they are rows of `pg_proc` in `pg_catalog`, written in SQL, with object ids below those of users' objects.
//!   So `pg_dump` and `pg_upgrade` pass over them, and they name no library. Their data comes from settings that the
//!   preload library defines and this daemon answers.
//! - D107: a new volume gets them before it is imported. In any other, the writer installs them in the background,
//!   database by database, and then notes that in the catalog. New databases copy them from their template.
//!
//! Reading order: [`roles`], [`definitions`], [`scripts`], [`install`], [`activation`], [`replica_failure`], [`faults`], [`status`].

pub(crate) mod activation;
pub(crate) mod definitions;
mod faults;
pub(crate) mod install;
pub(crate) mod replica_failure;
mod roles;
pub(crate) mod scripts;
pub(crate) mod status;

use std::io;
use std::os::fd::FromRawFd as _;
use std::os::unix::net::UnixListener;

use anyhow::Context as _;
use seam::{Instance, PathText};

/// Listens on one of the instance's sockets.
#[expect(unsafe_code, reason = "takes over a new descriptor")]
pub(crate) fn listen(instance: &Instance, path: &PathText) -> anyhow::Result<UnixListener> {
    let listener = seam::socket::listen_at(instance, path).map_err(io::Error::from_raw_os_error);
    let listener = listener.with_context(|| format!("cannot listen on {}", path.as_str()))?;
    // SAFETY: the descriptor was just made, and nothing else owns it.
    Ok(unsafe { UnixListener::from_raw_fd(listener) })
}
