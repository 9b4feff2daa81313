//! The settings of a replica's hold, and the daemon's command that watches and ends it (rules L140 to L142 of `shim`).
//!
//! The worker's usual answer is followed by a [`Replay`], as seven little-endian words.

use std::ffi::CStr;
use std::ops::RangeInclusive;

use crate::{Instance, socket, sys, worker};

/// The kind of command. Its argument is a [`Cause`], or zero while the hold may last.
pub const WATCH_REPLAY: u32 = 20;

/// An integer setting that the library defines.
#[derive(Debug)]
pub struct Setting {
    /// Its name.
    pub name: &'static CStr,
    /// What `pg_settings` says of it.
    pub description: &'static CStr,
    /// Its value unless it is set.
    pub default: i32,
    /// Its possible values.
    pub range: RangeInclusive<i32>,
}

/// In seconds.
pub const TIME: Setting = Setting {
    name: c"sixfold.replica_hold_time",
    description: c"How far queries may keep a replica behind its writer.",
    default: 6 * 3600,
    range: 1..=7 * 86_400,
};

/// In percent.
pub const PERCENT: Setting = Setting {
    name: c"sixfold.replica_hold_percent",
    description:
        c"The share of a storage node's free space that a replica may take by being behind.",
    default: 25,
    range: 0..=90,
};

/// Why queries must give way to replay at once.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Cause {
    /// [`TIME`] has passed.
    Time = 1,
    /// [`PERCENT`] is taken.
    Storage = 2,
    /// The replica's own disk is filling up with WAL.
    Disk = 3,
    /// The replica becomes the writer. No later command takes this back.
    Promotion = 4,
}

impl Cause {
    /// The cause that a command's argument names.
    #[must_use]
    pub fn decode(argument: u32) -> Option<Cause> {
        let all = [Cause::Time, Cause::Storage, Cause::Disk, Cause::Promotion];
        all.into_iter().find(|cause| *cause as u32 == argument)
    }
}

/// A standby's replay at one moment.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Replay {
    /// `pg_last_wal_replay_lsn()`.
    pub replayed: u64,
    /// `pg_last_wal_receive_lsn()`.
    pub received: u64,
    /// The value of [`TIME`].
    pub limit_seconds: u64,
    /// The value of [`PERCENT`].
    pub limit_percent: u64,
    /// It waits for a query's snapshot, lock or pin.
    pub waits_for_query: bool,
    /// `pg_is_wal_replay_paused()`.
    pub is_paused: bool,
    /// It knows only some of the writer's running subtransactions, and admits no query until the others have ended.
    pub lacks_subtransactions: bool,
}

impl Replay {
    /// Sends it after the worker's answer.
    ///
    /// # Errors
    /// The connection's errno.
    pub fn send(&self, fd: i32) -> Result<(), i32> {
        let words = [
            self.replayed,
            self.received,
            self.limit_seconds,
            self.limit_percent,
            self.waits_for_query.into(),
            self.is_paused.into(),
            self.lacks_subtransactions.into(),
        ];
        socket::send(fd, words.map(u64::to_le_bytes).as_flattened(), false)
    }

    fn receive(fd: i32) -> Result<Replay, i32> {
        let mut words = [[0; 8]; 7];
        socket::receive(fd, words.as_flattened_mut())?;
        let [replayed, received, limit_seconds, limit_percent, flags @ ..] =
            words.map(u64::from_le_bytes);
        let [waits_for_query, is_paused, lacks_subtransactions] = flags.map(|flag| flag != 0);
        Ok(Replay {
            replayed,
            received,
            limit_seconds,
            limit_percent,
            waits_for_query,
            is_paused,
            lacks_subtransactions,
        })
    }
}

/// Looks at a standby's replay. With a cause, queries in its way are cancelled until a command has none.
///
/// # Errors
/// The errno, if the worker cannot be reached; EROFS on a writer.
pub fn watch_replay(instance: &Instance, cause: Option<Cause>) -> Result<Replay, i32> {
    let fd = socket::connect_to(&instance.worker_socket())?;
    let command = worker::pack(WATCH_REPLAY, cause.map_or(0, |cause| cause as u32));
    let replay = worker::exchange_on(fd, command).and_then(|_| Replay::receive(fd));
    sys::close(fd);
    replay
}
