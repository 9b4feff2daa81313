//! Which functions a server's program takes from libraries.

use std::collections::BTreeSet;
use std::fs::File;
use std::os::unix::fs::FileExt as _;
use std::path::Path;

use anyhow::Context as _;

use super::elf;

/// No table of a real server is larger.
const TABLE_BYTES_MAX: u64 = 64 << 20;

/// The symbols that a program or a library imports; `None` if it has no ELF symbol table.
///
/// # Errors
/// When the file cannot be opened.
pub fn imports_of(path: &Path) -> anyhow::Result<Option<BTreeSet<String>>> {
    let file = File::open(path).with_context(|| format!("cannot read {}", path.display()))?;
    let read = |at: u64, length: u64| {
        let mut bytes =
            vec![0; usize::try_from(length).ok().filter(|_| length <= TABLE_BYTES_MAX)?];
        file.read_exact_at(&mut bytes, at).ok().map(|()| bytes)
    };
    Ok(elf::imports(read))
}
