//! The log on which a server starts. It has no changes to apply (`innodb` I3, I8).

use std::os::unix::fs::FileExt as _;
use std::path::Path;

use innodb::{Flavor, log, mysql};

use super::files;
use crate::catalog::Catalog;

/// One file. Its positions are in the unit in which the preload library counts that server's redo.
pub struct StartingLog {
    /// The start of the file; the rest is zeros.
    pub bytes: Vec<u8>,
    pub file_bytes: u64,
    /// Where a ring begins, and where the server's first mini-transaction will.
    pub first: u64,
    pub next: u64,
}

/// No page has an LSN above `innodb_lsn`. `ring_bytes` is the size of a log that cannot grow.
pub fn create(
    data: &Path,
    catalog: &mut Catalog,
    spaces: &[(u32, Vec<u8>)],
    innodb_lsn: u64,
    ring_bytes: u64,
) -> anyhow::Result<StartingLog> {
    let (path, log) = match catalog.flavor {
        Flavor::Mariadb => {
            let logged = spaces.iter().filter(|(id, _)| *id != 0);
            let logged: Vec<_> =
                logged.map(|(id, path)| (*id, [&b"./"[..], &path[..]].concat())).collect();
            let log::FreshLog { ring, bytes, next_lsn } = log::FreshLog::new(
                innodb_lsn,
                ring_bytes,
                logged.iter().map(|(id, path)| (*id, &path[..])),
            );
            (
                "ib_logfile0",
                StartingLog {
                    bytes,
                    file_bytes: ring_bytes,
                    first: ring.first_lsn,
                    next: next_lsn,
                },
            )
        }
        Flavor::Mysql => {
            let counters =
                catalog.counters.iter().flat_map(|(table, (counters, _))| counters.encode(*table));
            let mysql::log::FreshLog { bytes, file_bytes, next } =
                mysql::log::FreshLog::new(innodb_lsn, &counters.collect::<Vec<_>>());
            catalog.counters.values_mut().for_each(|(_, logged)| *logged = next);
            (mysql::log::FreshLog::PATH, StartingLog { bytes, file_bytes, first: 0, next: next.0 })
        }
    };
    let file = files::create(data, path.as_bytes())?;
    file.write_all_at(&log.bytes, 0).and_then(|()| file.set_len(log.file_bytes))?;
    Ok(log)
}
