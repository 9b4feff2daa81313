//! Checks which functions the server imports, before it may run on a volume.
//!
//! - D121: the shim sees only calls into the C library. A server that is linked statically, or that imports another way
//!   to move file data, is refused: it could read absent pages as zeros.

use std::collections::BTreeSet;
use std::fs::File;
use std::io::Read as _;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, bail, ensure};
use pgwal::Version;

/// Prefixes of functions that open files or move their data, and that the shim does not replace.
const BYPASSING: &[&str] = &[
    "aio_",
    "lio_listio",
    "io_setup",
    "io_submit",
    "io_uring_",
    "splice",
    "vmsplice",
    "openat2",
    "open_by_handle_at",
];
/// Since PostgreSQL 18 the server uses these only with `io_method = io_uring`, which is refused.
const BY_SETTING: &str = "io_uring_";
/// Every server needs these. One that does not import them brings its own, or uses a call that the shim does not guard.
const REQUIRED: &[&str] =
    &["open", "pread", "pwrite", "fdatasync", "fsync", "ftruncate", "unlink", "send", "sigaction"];

/// Checks the program before it is started. A wrapper script passes; see [`check_running`].
pub(super) fn check(program: &Path, version: Version) -> anyhow::Result<()> {
    let mut start = [0; 2];
    let read = File::open(program).and_then(|mut file| file.read_exact(&mut start));
    if read.is_ok() && start == *b"#!" { Ok(()) } else { check_file(program, program, version) }
}

/// Checks what process `pid` runs, if `program` has started another one or has been replaced since.
pub(super) fn check_running(program: &Path, pid: u32, version: Version) -> anyhow::Result<()> {
    let link = PathBuf::from(format!("/proc/{pid}/exe"));
    // A server that has just ended is reported with its log.
    let Ok(running) = link.read_link() else { return Ok(()) };
    if program.canonicalize().is_ok_and(|program| program == running) {
        return Ok(());
    }
    // The emulator hides what it runs.
    if running.ends_with("qemu-aarch64") {
        return check_file(program, program, version);
    }
    check_file(&link, &running, version)
}

fn check_file(file: &Path, name: &Path, version: Version) -> anyhow::Result<()> {
    let imports = daemon::imports_of(file)?.context("it has no ELF symbol table to check");
    imports.and_then(|imports| judge(&imports, version)).with_context(|| {
        let shown = name.display();
        format!("refusing to start {shown}; use the distribution's, PGDG's or conda-forge's build")
    })
}

fn judge(imports: &BTreeSet<String>, version: Version) -> anyhow::Result<()> {
    let is_allowed = |name: &str| version >= Version::V18 && name.starts_with(BY_SETTING);
    let bypasses = |name: &&String| BYPASSING.iter().any(|prefix| name.starts_with(prefix));
    if let Some(name) = imports.iter().filter(bypasses).find(|name| !is_allowed(name)) {
        bail!("it calls {name}, which would bypass the volume");
    }
    for name in REQUIRED {
        let is_imported = imports.contains(*name) || imports.contains(&format!("{name}64"));
        ensure!(
            is_imported,
            "it does not take {name} from the C library, so its I/O would bypass the volume"
        );
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_server_with_other_ways_to_its_files_is_refused() {
        let refusal = |more: &str, version| {
            let names = REQUIRED.iter().map(|name| format!("{name}64")).chain([more.to_owned()]);
            judge(&names.collect(), version).err().map(|error| error.to_string())
        };
        assert_eq!(refusal("io_uring_submit", Version::V18), None);
        assert!(refusal("io_uring_submit", Version::V17).is_some());
        assert!(refusal("aio_read64", Version::V18).is_some_and(|why| why.contains("aio_read64")));
        assert!(judge(&BTreeSet::new(), Version::V15).is_err(), "linked statically");
    }
}
