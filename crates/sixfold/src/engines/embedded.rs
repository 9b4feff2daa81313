//! The preload libraries that `build.rs` has put into this binary, if any.

use std::fs::{File, Permissions};
use std::io::Write as _;
use std::os::fd::IntoRawFd as _;
use std::os::unix::fs::PermissionsExt as _;
use std::path::PathBuf;

use anyhow::Context as _;
use rustix::fs::{MemfdFlags, memfd_create};

/// File names and contents.
const LIBRARIES: &[(&str, &[u8])] = include!(concat!(env!("OUT_DIR"), "/embedded.rs"));

/// A path from which this process can copy the library of this name. It is a file in memory, so no directory needs to be
/// writable and no other user can replace it.
pub(crate) fn library(name: &str) -> anyhow::Result<Option<PathBuf>> {
    let unpack = |(_, content): &(&str, &[u8])| -> std::io::Result<PathBuf> {
        let mut file = File::from(memfd_create(name, MemfdFlags::CLOEXEC)?);
        file.write_all(content)?;
        // A copy gets the same mode.
        file.set_permissions(Permissions::from_mode(0o700))?;
        Ok(format!("/proc/self/fd/{}", file.into_raw_fd()).into())
    };
    let found = LIBRARIES.iter().find(|(file, _)| *file == name);
    found.map(unpack).transpose().with_context(|| format!("cannot unpack {name}"))
}
