//! What the worker does for each of the daemon's commands.

use std::ffi::c_int;
use std::ptr::null_mut;

use seam::worker::{Command, MESSAGE_PREFIX, Status, Values};

use super::abi::Server;
use super::locks;
use crate::process;

/// `CHECKPOINT_IMMEDIATE | CHECKPOINT_FORCE`.
const CHECKPOINT_NOW: c_int = 0x4 | 0x8;

/// Runs one command.
///
/// # Errors
/// EROFS for one that writes while the server is in recovery.
pub fn execute(server: &Server, command: Command) -> Result<Values, i32> {
    // SAFETY: the worker is attached to shared memory and has a `PGPROC`, which is all that these functions need.
    // A server never goes back into recovery without ending its processes.
    unsafe {
        let in_recovery = (server.RecoveryInProgress)();
        match command {
            Command::Emit(_) | Command::Checkpoint | Command::RunScript(_) if in_recovery => {
                Err(libc::EROFS)
            }
            Command::Status => {
                // Takes the lock that every query needs: a server in which it is stuck is hung.
                (server.CountDBBackends)(0);
                let mut status = Status { in_recovery, ..Status::default() };
                status.may_answer = process::board()?.may_answer();
                status.replayed = (server.GetXLogReplayRecPtr)(null_mut());
                if !in_recovery {
                    super::checks::after_recovery();
                    status.inserted = (server.GetXLogInsertRecPtr)();
                    status.flushed = (server.GetFlushRecPtr)(null_mut());
                }
                Ok(status.into())
            }
            Command::Emit(count) => {
                let (prefix, mut end) = (MESSAGE_PREFIX.as_ptr(), 0);
                for _ in 0..count {
                    end = (server.LogLogicalMessage)(prefix, c"".as_ptr(), 0, false, false);
                }
                (server.XLogFlush)(end);
                Ok(Values::default())
            }
            Command::Checkpoint => {
                (server.RequestCheckpoint)(CHECKPOINT_NOW);
                Ok(Values::default())
            }
            Command::RunScript(database) => {
                super::process::start_script(server, database).map(|()| Values::default())
            }
            Command::Activity => Ok(locks::activity(server).into()),
            Command::Limits => Ok([
                server.MaxConnections,
                server.max_locks_per_xact,
                server.max_prepared_xacts,
                server.max_wal_senders,
                server.max_worker_processes,
            ]
            .map(|setting| (*setting).unsigned_abs().into())),
            Command::UnblockReplay { .. } if !in_recovery => Ok(Values::default()),
            Command::UnblockReplay { terminate } => {
                (server.SetRecoveryPause)(false);
                (server.WakeupRecovery)();
                let signal = if terminate { libc::SIGTERM } else { libc::SIGINT };
                Ok([locks::signal_readers_if_replay_waits(server, signal), 0, 0, 0, 0])
            }
        }
    }
}

/// Pauses or resumes replay, as `pg_wal_replay_pause` does.
pub fn pause_replay(server: &Server, is_paused: bool) -> Result<(), i32> {
    // SAFETY: as in `execute`.
    unsafe {
        if !(server.RecoveryInProgress)() {
            return Err(libc::EROFS);
        }
        (server.SetRecoveryPause)(is_paused);
        (server.WakeupRecovery)();
    }
    Ok(())
}
