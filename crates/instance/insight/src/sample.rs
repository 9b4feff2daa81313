//! What an engine reports once a second.

use std::collections::BTreeMap;

use crate::statement::Statement;

/// The waits that every engine has. Others are `CLASS:NAME`.
pub const CPU: &str = "CPU";
pub const STORAGE_READ: &str = "Storage:Read";
pub const COMMIT_QUORUM: &str = "Storage:CommitQuorum";

#[derive(Clone, Debug, Default)]
pub struct Sample {
    /// The server's processes; their children count with them.
    pub processes: Vec<u32>,
    pub connections: u64,
    pub connections_max: u64,
    pub transaction_id_age: Option<u64>,
    /// Counts of buffer hits and buffer reads, by anything that has its own, such as a database.
    pub buffers: BTreeMap<u64, [u64; 2]>,
    /// Those that run a statement, and those that may block one.
    pub sessions: Vec<Session>,
}

#[derive(Clone, Debug, Default)]
pub struct Session {
    /// As the engine's statement for ending a session takes it.
    pub id: u64,
    /// Its user, database and address. Needed only if it blocks or is blocked.
    pub client: String,
    /// `None` while it runs no statement.
    pub wait: Option<String>,
    /// The running statement, or else the last.
    pub statement: Statement,
    /// Since that began.
    pub seconds: f64,
    pub blocked_by: Vec<u64>,
}
