//! Hands the volume's row counts to a server that begins to write without statistics (D43).

use std::collections::BTreeMap;
use std::path::Path;

use seam::Instance;
use seam::vacuum::{self, Entry};

use crate::server::files::replace_file;

/// Writes the files that the server's processes read when they connect (`shim` L18).
///
/// # Errors
/// When the file system refuses.
pub fn hand_over(instance: &Instance, entries: &[Entry]) -> anyhow::Result<()> {
    let mut databases: BTreeMap<u32, Vec<u8>> = BTreeMap::new();
    for entry in entries {
        databases.entry(entry.database).or_default().extend(entry.encode());
    }
    // Shared catalogs can be entered from any database.
    let shared = databases.remove(&0).unwrap_or_default();
    let write = |database, content: &[u8]| {
        replace_file(Path::new(vacuum::path(instance, database).as_str()), content)
    };
    let mut index = Vec::new();
    for (database, mut content) in databases {
        content.extend(&shared);
        write(database, &content)?;
        index.extend(Entry { database, ..Entry::default() }.encode());
    }
    write(0, &index)
}
