//! The part of a dialect that replicas need.

use std::io;
use std::net::TcpStream;

use mywire::server::Connection;

/// An option's name and its value.
pub type Pair = (&'static str, &'static str);

/// How the daemon answers a question that a server has for its source.
pub enum Answer {
    Row(&'static [&'static str]),
    /// With the seconds since 1970.
    Time,
    /// As the server would itself.
    Own,
}

/// Where a server is to begin replicating from.
pub struct Source<'a> {
    pub port: u16,
    pub password: &'a str,
    pub file: &'a str,
    pub offset: u32,
    /// The GTID position of the pin, for a server that does not recover that itself.
    pub position: &'a str,
}

/// The statement that shows how replication is doing, and the names of its columns.
pub struct Status {
    pub query: &'static str,
    pub applied_file: &'static str,
    pub applied_offset: &'static str,
    pub is_reading: &'static str,
    pub is_applying: &'static str,
}

type Accept = fn(TcpStream, &str, &[u8; 20], Option<&str>) -> io::Result<Connection<TcpStream>>;

pub struct Reader {
    /// Options that a user may change.
    pub defaults: &'static [Pair],
    /// The options that keep a replica equal to the writer (rule M12): those that `SET` must refuse, and those that it
    /// cannot change anyway. Then the variables that are only locked.
    pub locked: &'static [Pair],
    pub fixed: &'static [Pair],
    pub also_locked: &'static [&'static str],
    /// The daemon's side of the server's login, the version that it claims, and its answers by query.
    pub accept: Accept,
    pub source_version: &'static str,
    pub answers: &'static [(&'static str, Answer)],
    pub start: fn(&Source<'_>) -> String,
    pub status: Status,
    pub stop_reading: &'static str,
    /// A value that changes when a row that is versioned by transaction is replayed.
    pub last_registered: Option<&'static str>,
    /// The ids of the sessions that wait for a position, and of the threads that replay.
    pub waiters: &'static str,
    pub appliers: &'static str,
    /// What may have been changed with `SET GLOBAL`, each as an assignment.
    pub changed_settings: &'static str,
    /// All global variables in the same form, for a server that also lists there what only a session has changed.
    pub all_settings: Option<&'static str>,
    /// For comparisons (rule M23): a session's limits for reading one chunk.
    pub chunk_limits: &'static str,
    /// Begins a transaction with a snapshot, and gives its binary log and offset in the second column of two rows.
    pub snapshot_with_place: &'static str,
    /// Matches the tables in `mysql` in which each server keeps values of its own.
    pub own_tables: &'static str,
    /// Whether `CHECKSUM TABLE` depends on nothing but the rows.
    pub has_table_checksums: bool,
}
