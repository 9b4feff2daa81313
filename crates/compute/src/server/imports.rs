//! Checks which functions the server imports, before it may run on a volume.
//!
//! - D121: the shim sees only calls into the C library. A server that is linked statically, or that imports another way
//!   to move file data, is refused: it could read absent pages as zeros.

use std::collections::BTreeSet;
use std::fs::File;
use std::os::unix::fs::FileExt as _;
use std::path::Path;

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
/// Every server needs these. One that does not import them brings its own.
const REQUIRED: &[&str] = &["open", "pread", "pwrite", "fdatasync"];

/// 64-bit little-endian ELF.
const ELF_MAGIC: &[u8] = b"\x7fELF\x02\x01";
const SECTION_BYTES: usize = 64;
const SYMBOL_BYTES: usize = 24;
/// `SHT_DYNSYM`.
const DYNAMIC_SYMBOLS: u64 = 11;
/// No table of a real server is larger.
const TABLE_BYTES_MAX: u64 = 64 << 20;

pub(super) fn check(program: &Path, version: Version) -> anyhow::Result<()> {
    let shown = program.display();
    let file = File::open(program).with_context(|| format!("cannot read {shown}"))?;
    let read = |at: u64, length: u64| {
        let mut bytes =
            vec![0; usize::try_from(length).ok().filter(|_| length <= TABLE_BYTES_MAX)?];
        file.read_exact_at(&mut bytes, at).ok().map(|()| bytes)
    };
    let Some(imports) = imports(read) else {
        tracing::warn!("cannot check which functions {shown} imports: it has no ELF symbol table");
        return Ok(());
    };
    judge(&imports, version).with_context(|| {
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

/// The undefined dynamic symbols of an ELF file, of which `read` gives the bytes at an offset.
fn imports(read: impl Fn(u64, u64) -> Option<Vec<u8>>) -> Option<BTreeSet<String>> {
    let header = read(0, 64).filter(|header| header.starts_with(ELF_MAGIC))?;
    let count = number(&header, 0x3c, 2).filter(|count| *count > 0)?;
    let table = read(number(&header, 0x28, 8)?, count * SECTION_BYTES as u64)?;
    let sections = || table.chunks(SECTION_BYTES);
    let content = |section: &[u8]| read(number(section, 0x18, 8)?, number(section, 0x20, 8)?);
    let Some(section) = sections().find(|section| number(section, 4, 4) == Some(DYNAMIC_SYMBOLS))
    else {
        return Some(BTreeSet::new());
    };
    let names = content(sections().nth(usize::try_from(number(section, 0x28, 4)?).ok()?)?)?;
    let name = |symbol: &[u8]| {
        let rest = names.get(usize::try_from(number(symbol, 0, 4)?).ok()?..)?;
        Some(String::from_utf8_lossy(rest.split(|byte| *byte == 0).next()?).into_owned())
    };
    let symbols = content(section)?;
    symbols
        .chunks(SYMBOL_BYTES)
        .filter(|symbol| number(symbol, 6, 2) == Some(0))
        .map(name)
        .collect()
}

/// The little-endian number of `width` bytes at `at`.
fn number(bytes: &[u8], at: usize, width: usize) -> Option<u64> {
    let field = bytes.get(at..at + width)?;
    Some(field.iter().rev().fold(0, |number, byte| number << 8 | u64::from(*byte)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_server_with_other_ways_to_its_files_is_refused() {
        let refusal = |more: &str, version| {
            let names = ["open64", "pread", "pwrite", "fdatasync", more];
            judge(&names.map(str::to_owned).into(), version).err().map(|error| error.to_string())
        };
        assert_eq!(refusal("io_uring_submit", Version::V18), None);
        assert!(refusal("io_uring_submit", Version::V17).is_some());
        assert!(refusal("aio_read64", Version::V18).is_some_and(|why| why.contains("aio_read64")));
        assert!(judge(&BTreeSet::new(), Version::V15).is_err(), "linked statically");
    }

    #[test]
    fn imports_are_read_from_a_real_program_and_damage_never_panics() {
        let program = std::fs::read("/bin/sh").expect("a shell");
        let of = |bytes: &[u8]| {
            imports(|at, length| {
                let rest = bytes.get(usize::try_from(at).ok()?..)?;
                rest.get(..usize::try_from(length).ok()?).map(<[u8]>::to_vec)
            })
        };
        assert!(of(&program).is_some_and(|names| names.contains("read")));
        // The file header is at the start, and the section headers are at the end.
        let mut damaged = program.clone();
        for at in (0..64).chain(program.len() - 2048..program.len()) {
            damaged[at] ^= 0xff;
            of(&damaged);
            damaged[at] = program[at];
        }
    }
}
