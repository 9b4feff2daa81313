//! The daemon's channel to its background worker inside the server (rule L15 of `shim`).
//!
//! One command and one answer per connection, little-endian:
//!
//! ```text
//! command,  8 bytes: kind u32, argument u32
//! answer,  48 bytes: errno u64 (0 = done), 5 x u64 as the command defines them
//! ```

#[doc(hidden)]
pub mod hold;

use crate::{Instance, socket, sys};

/// Prefix of the logical messages that [`Command::Emit`] writes.
pub const MESSAGE_PREFIX: &std::ffi::CStr = c"sixfold";

/// The user name under which the daemon connects a replica's WAL receiver. It is no role: the library replaces it
/// in place with the bootstrap superuser's name (rule L16), so it is as long as a name can be.
pub const REPLICATION_USER: &str =
    "sixfold_replication____________________________________________";
const _: () = assert!(REPLICATION_USER.len() == 63);

/// The same for the SQL sessions of the agent and of commands.
pub const ADMINISTRATOR: &str = "sixfold_administrator__________________________________________";
const _: () = assert!(ADMINISTRATOR.len() == 63);

/// The daemon's answer to an `ALTER SYSTEM` that it refuses (rule L53).
pub const REFUSAL_ERRNO: i32 = libc::ENOTSUP;
/// The file with its reason, below the data directory.
pub const REFUSAL_FILE: &std::ffi::CStr = c"pg_stat_tmp/sixfold.refusal";

/// The kind of command that `buffers` sends. [`Command`] is released, and cannot grow.
#[doc(hidden)]
pub const LOAD_BUFFERS: u32 = 8;

/// What the daemon has the worker do.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Command {
    /// Answers with a [`Status`].
    Status,
    /// Writes so many empty logical messages and flushes the WAL. EROFS in recovery.
    Emit(u32),
    /// Requests an immediate checkpoint without waiting for it. EROFS in recovery.
    Checkpoint,
    /// Answers with an [`Activity`].
    Activity,
    /// Answers with the values of [`STANDBY_MINIMUMS`].
    Limits,
    /// Resumes a paused replay. If replay waits for a reader, cancels the running statements, or ends the
    /// sessions that are in a transaction. Answers with the number of backends signalled.
    UnblockReplay {
        /// Whether sessions are ended.
        terminate: bool,
    },
    /// Starts another worker in the database with this id, which gets its SQL at [`Instance::script_socket`].
    /// EAGAIN when `max_worker_processes` are in use.
    RunScript(u32),
}

/// Settings that must be at least as large on a standby as on its primary.
pub const STANDBY_MINIMUMS: [&str; 5] = [
    "max_connections",
    "max_locks_per_transaction",
    "max_prepared_transactions",
    "max_wal_senders",
    "max_worker_processes",
];

/// The values of an answer.
pub type Values = [u64; 5];

/// Where the server's WAL is.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Status {
    /// `pg_is_in_recovery()`.
    pub in_recovery: bool,
    /// Whether the server may answer clients (rule H11).
    pub may_answer: bool,
    /// `pg_current_wal_insert_lsn()`; zero in recovery.
    pub inserted: u64,
    /// `pg_current_wal_flush_lsn()`; zero in recovery.
    pub flushed: u64,
    /// `pg_last_wal_replay_lsn()`.
    pub replayed: u64,
}

/// What the server's lock table shows.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Activity {
    /// Backends whose transaction has an id.
    pub is_writing: bool,
    /// A `ShareUpdateExclusiveLock` is held, as by VACUUM and concurrent index builds.
    pub is_vacuuming: bool,
}

impl From<Status> for Values {
    fn from(of: Status) -> Values {
        [of.in_recovery.into(), of.may_answer.into(), of.inserted, of.flushed, of.replayed]
    }
}

impl From<Values> for Status {
    fn from([in_recovery, may_answer, inserted, flushed, replayed]: Values) -> Status {
        let (in_recovery, may_answer) = (in_recovery != 0, may_answer != 0);
        Status { in_recovery, may_answer, inserted, flushed, replayed }
    }
}

impl From<Activity> for Values {
    fn from(of: Activity) -> Values {
        [of.is_writing.into(), of.is_vacuuming.into(), 0, 0, 0]
    }
}

impl From<Values> for Activity {
    fn from([writing, vacuuming, ..]: Values) -> Activity {
        Activity { is_writing: writing != 0, is_vacuuming: vacuuming != 0 }
    }
}

impl Command {
    fn encode(self) -> [u8; 8] {
        let (kind, argument): (u32, u32) = match self {
            Command::Status => (1, 0),
            Command::Emit(count) => (2, count),
            Command::Checkpoint => (3, 0),
            Command::Activity => (4, 0),
            Command::Limits => (5, 0),
            Command::UnblockReplay { terminate } => (6, terminate.into()),
            Command::RunScript(database) => (7, database),
        };
        pack(kind, argument)
    }

    fn decode(bytes: [u8; 8]) -> Option<Command> {
        let word = u64::from_le_bytes(bytes);
        let argument = (word >> 32) as u32;
        Some(match word as u32 {
            1 => Command::Status,
            2 => Command::Emit(argument),
            3 => Command::Checkpoint,
            4 => Command::Activity,
            5 => Command::Limits,
            6 => Command::UnblockReplay { terminate: argument != 0 },
            7 => Command::RunScript(argument),
            _ => return None,
        })
    }
}

pub(crate) fn pack(kind: u32, argument: u32) -> [u8; 8] {
    (u64::from(kind) | u64::from(argument) << 32).to_le_bytes()
}

/// Sends a command and waits for its answer, however long the worker takes.
///
/// # Errors
/// The worker's errno, or the connection's: ECONNREFUSED or ENOENT when no worker runs.
pub fn call(instance: &Instance, command: Command) -> Result<Values, i32> {
    exchange(instance, command.encode())
}

pub(crate) fn exchange(instance: &Instance, command: [u8; 8]) -> Result<Values, i32> {
    let fd = socket::connect_to(&instance.worker_socket())?;
    let outcome = exchange_on(fd, command);
    sys::close(fd);
    outcome
}

pub(crate) fn exchange_on(fd: i32, command: [u8; 8]) -> Result<Values, i32> {
    let mut answer = [[0; 8]; 6];
    socket::send(fd, &command, true)?;
    socket::receive(fd, answer.as_flattened_mut())?;
    match answer.map(u64::from_le_bytes) {
        [0, values @ ..] => Ok(values),
        [errno, ..] => Err(i32::try_from(errno).unwrap_or(libc::EPROTO)),
    }
}

/// Reads one command from an accepted connection and sends what `execute` makes of it.
///
/// # Errors
/// The connection's errno.
pub fn answer(fd: i32, execute: impl FnOnce(Command) -> Result<Values, i32>) -> Result<(), i32> {
    answer_with_others(fd, execute, |_, _| Err(libc::EPROTO))
}

/// [`answer`] for a worker that knows further kinds of command; `other` gets the kind and the argument.
#[doc(hidden)]
pub fn answer_with_others(
    fd: i32,
    execute: impl FnOnce(Command) -> Result<Values, i32>,
    other: impl FnOnce(u32, u32) -> Result<(), i32>,
) -> Result<(), i32> {
    let mut words = [[0; 4]; 2];
    socket::receive(fd, words.as_flattened_mut())?;
    let [kind, argument] = words.map(u32::from_le_bytes);
    let outcome = match Command::decode(pack(kind, argument)) {
        Some(command) => execute(command),
        None => other(kind, argument).map(|()| Values::default()),
    };
    let words = match outcome {
        Ok([a, b, c, d, e]) => [0, a, b, c, d, e],
        Err(errno) => [errno.unsigned_abs().into(), 0, 0, 0, 0, 0],
    };
    socket::send(fd, words.map(u64::to_le_bytes).as_flattened(), false)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn commands_survive_encoding_and_other_bytes_are_none() {
        let unblock = |terminate| Command::UnblockReplay { terminate };
        let plain = [Command::Status, Command::Checkpoint, Command::Activity, Command::Limits];
        let with_argument =
            [Command::Emit(u32::MAX), unblock(true), unblock(false), Command::RunScript(5)];
        for command in plain.into_iter().chain(with_argument) {
            assert_eq!(Command::decode(command.encode()), Some(command));
        }
        assert_eq!(Command::decode([0; 8]), None);
        assert_eq!(Command::decode([0xff; 8]), None);
    }
}
