//! What a function needs, by its entry in `pg_proc` (rule L62).
//!
//! The server announces every function that it prepares to call, at any depth. SQL and PL/pgSQL functions can do
//! nothing except through such calls and through statements. Any other function is presumed to need the writer if it
//! is volatile or depends on its process, and to leave state in the session if it is both. The lists name exceptions,
//! so a name that they lack costs time but gives the right result.

use std::ffi::{CStr, c_int, c_void};
use std::mem::offset_of;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use super::hooked;
use super::state::{self, Need};
use crate::sql::abi::Server;
use crate::version;

/// `OAT_FUNCTION_EXECUTE`.
const EXECUTE: c_int = 4;
/// `FirstNormalObjectId`.
const FIRST_USER_OID: u32 = 16_384;
/// `FirstGenbkiObjectId`. The server finds a built-in function's code by such an ID, whatever `pg_proc` says.
const BUILT_IN_OIDS: usize = 10_000;
const PG_PROC: u32 = 1255;
const INTERNAL_LANGUAGE: u32 = 12;
const SQL_LANGUAGE: u32 = 14;

/// Built-in functions that were found to need nothing, which saves the look-up at each later call.
static NEEDS_NOTHING: [AtomicBool; BUILT_IN_OIDS] =
    [const { AtomicBool::new(false) }; BUILT_IN_OIDS];

/// Built-in functions that a replica answers. A final `*` stands for any ending.
const LOCAL: &[&str] = &[
    // They depend on no server.
    "random*",
    "clock_timestamp",
    "gen_random_uuid",
    "uuidv*",
    "timeofday",
    "array_sample",
    "array_shuffle",
    "pg_sleep",
    // They read data, catalogs or the current statement.
    "current_schema*",
    "current_query",
    "age",
    "pg_get_viewdef",
    "pg_partition_*",
    "pg_trigger_depth",
    "ts_rewrite",
    "ts_stat",
    "query_to_xml*",
    "cursor_to_xml*",
    "table_to_xml*",
    "schema_to_xml*",
    "database_to_xml*",
    "lo_get",
    "lo_open",
    "loread",
    "lo_lseek*",
    "lo_tell*",
    "lo_close",
    "txid_current_if_assigned",
    "pg_current_xact_id_if_assigned",
    // They concern state that would have pinned the session to the writer.
    "pg_my_temp_schema",
    "pg_cursor",
    "pg_listening_channels",
    "pg_advisory_unlock*",
    // A standby refuses them itself, and only if they are reached.
    "pg_current_wal_*",
    // They ask which server this is, or make sense only on a standby.
    "pg_is_in_recovery",
    "inet_client_*",
    "inet_server_*",
    "pg_last_wal_*",
    "pg_last_xact_replay_timestamp",
    "pg_wal_replay_*",
    "pg_is_wal_replay_paused",
    "pg_get_wal_replay_pause_state",
    "pg_stat_get_wal_receiver",
    "pg_stat_get_recovery_prefetch",
];

/// Built-in functions that need the writer, but after which the session may return to the replica.
const WITHOUT_STATE: &[&str] = &[
    "nextval",
    "setval",
    "currval",
    "lastval",
    "pg_sequence_last_value",
    "pg_get_sequence_data",
    "pg_notify",
    "pg_notification_queue_usage",
    "pg_advisory_xact_*",
    "pg_try_advisory_xact_*",
    "lo_*",
    "lowrite",
    "pg_stat_*",
    "pg_export_snapshot",
    "pg_logical_*",
    "pg_drop_replication_slot",
    "pg_replication_slot_advance",
    "brin_*",
    "gin_*",
];

/// The start of `FormData_pg_proc`.
#[derive(Clone, Copy)]
#[repr(C)]
struct Function {
    oid: u32,
    name: [u8; 64],
    namespace_and_owner: [u32; 2],
    language: u32,
    planning: [u32; 4],
    properties: [u8; 5],
    volatility: u8,
    parallel: u8,
}

const _: () = assert!(offset_of!(Function, language) == 76);
const _: () = assert!(offset_of!(Function, volatility) == 101);

impl Function {
    /// # Safety
    /// Inside a transaction.
    unsafe fn read(server: &Server, oid: u32) -> Option<Function> {
        // SAFETY: the caller's promise. A cached tuple is valid until it is released.
        unsafe {
            let tuple = (server.SearchSysCache1)(version::abi().function_cache, oid as usize);
            tuple.as_ref()?.require_catalog(PG_PROC);
            let header = (*tuple).header;
            let function = header.byte_add((*header).data_offset.into()).cast::<Function>().read();
            (server.ReleaseSysCache)(tuple);
            Some(function)
        }
    }

    fn name(&self) -> &CStr {
        CStr::from_bytes_until_nul(&self.name).unwrap_or_default()
    }

    fn is_in(&self, list: &[&str]) -> bool {
        let name = self.name().to_bytes();
        list.iter().any(|entry| match entry.as_bytes() {
            [start @ .., b'*'] => name.starts_with(start),
            whole => name == whole,
        })
    }

    /// # Safety
    /// Inside a transaction.
    unsafe fn need(&self, server: &Server) -> Need {
        if self.volatility == b'i' || self.language == SQL_LANGUAGE {
            return Need::Nothing;
        }
        let presumed = match (self.volatility == b'v', self.parallel != b's') {
            (false, false) => Need::Nothing,
            (true, true) => Need::Session,
            _ => Need::Writer,
        };
        if self.oid >= FIRST_USER_OID || self.language != INTERNAL_LANGUAGE {
            // SAFETY: the caller's promise.
            let plpgsql = unsafe { (server.get_language_oid)(c"plpgsql".as_ptr(), true) };
            return if self.language == plpgsql { Need::Nothing } else { presumed };
        }
        match self.name().to_bytes() {
            b"set_config" => Need::Settings,
            b"pg_backend_pid" => Need::Process,
            // It is marked as if it read only catalogs.
            b"pg_get_replication_slots" => Need::Writer,
            // A standby's snapshot would list no running transactions.
            b"pg_current_snapshot" | b"txid_current_snapshot" => Need::Writer,
            _ if presumed == Need::Nothing || self.is_in(LOCAL) => Need::Nothing,
            _ if self.is_in(WITHOUT_STATE) => Need::Writer,
            _ => presumed,
        }
    }
}

/// The function's schema, if it exists.
///
/// # Safety
/// Inside a transaction.
pub(super) unsafe fn schema_of(server: &Server, oid: u32) -> Option<u32> {
    // SAFETY: the caller's promise.
    unsafe { Function::read(server, oid) }.map(|function| function.namespace_and_owner[0])
}

pub(super) unsafe extern "C" fn on_access(
    access: c_int,
    class: u32,
    object: u32,
    part: c_int,
    argument: *mut c_void,
) {
    let hooked = hooked();
    // SAFETY: the server calls this inside a transaction; its arguments are passed on.
    unsafe {
        let known = NEEDS_NOTHING.get(object as usize);
        if access == EXECUTE
            && !known.is_some_and(|known| known.load(Relaxed))
            && let Some(function) = Function::read(hooked.server, object)
        {
            let need = function.need(hooked.server);
            if let Some(known) = known.filter(|_| function.language == INTERNAL_LANGUAGE) {
                known.store(need == Need::Nothing, Relaxed);
            }
            state::admit(hooked.server, need, function.name());
        }
        if let Some(next) = hooked.access {
            next(access, class, object, part, argument);
        }
    }
}
