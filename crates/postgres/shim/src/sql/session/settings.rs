//! Reads the session's settings from the server's own table, so it does not matter what has set them.

use std::ffi::{CStr, c_int};
use std::ops::RangeInclusive;

use pgwire::report::{Origin, Report};

use super::{Flag, libraries, send};
use crate::sql::abi::{Server, Variable};
use crate::{process, routed, symbols, version};

/// Values of `GucSource`.
const BY_DEFAULT: c_int = 0;
const BY_ROLE_OR_DATABASE: RangeInclusive<c_int> = 5..=8;
pub const BY_CLIENT: c_int = 9;
pub const BY_SESSION: c_int = 13;
/// `PGC_SUSET`. Settings of a lower context cannot change in a session.
const IN_SESSION: c_int = 5;
/// Most bytes of settings in one report, counting [`OVERHEAD_BYTES`] for each.
const REPORT_BYTES_MAX: usize = 1 << 20;
const OVERHEAD_BYTES: usize = 128;

static HAS_UNREPORTED: Flag = Flag::new();

/// Whether the last report lacked something that the session has set.
pub(super) fn has_unreported() -> bool {
    HAS_UNREPORTED.get()
}

/// All settings, valid until one is defined or the current memory context is reset.
pub(super) fn variables(server: &Server) -> &'static [&'static Variable] {
    let mut count = 0;
    // SAFETY: the server returns that many pointers, none null. Only PostgreSQL 15 has the second function.
    unsafe {
        let first = (server.get_guc_variables)(&raw mut count);
        if version::major() == 15 {
            let count_all = symbols::function::<extern "C" fn() -> c_int>(c"GetNumConfigOptions");
            count = count_all.map_or(0, |count_all| count_all());
        }
        std::slice::from_raw_parts(first.cast(), usize::try_from(count).unwrap_or(0))
    }
}

pub(super) fn name(variable: &Variable) -> &CStr {
    // SAFETY: every setting has a terminated name.
    unsafe { CStr::from_ptr(variable.name) }
}

/// A setting's value, valid until the next call.
fn value<'a>(server: &'a Server, name: &CStr) -> &'a [u8] {
    // SAFETY: it returns null or a terminated string, and with these arguments raises no error.
    unsafe {
        let value = (server.GetConfigOption)(name.as_ptr(), true, false);
        if value.is_null() { b"" } else { CStr::from_ptr(value).to_bytes() }
    }
}

pub(super) fn report(server: &Server, is_login: bool) {
    let flags = &version::abi().setting_flags;
    // Names of custom settings in the server's files are not for a client that has asked for reports itself.
    let is_private = routed::forwarding::is_diverted() || process::instance().is_none();
    let mut bytes = 0;
    HAS_UNREPORTED.set(false);
    for variable in variables(server).iter().filter(|variable| variable.context >= IN_SESSION) {
        let has = |flag| variable.flags & flag != 0;
        let origin = match variable.source {
            _ if name(variable) == libraries::SETTING => continue,
            // The identity, the transaction's properties, and a seed, whose effect has no value.
            BY_SESSION if has(flags.no_reset_all) => {
                HAS_UNREPORTED.set(HAS_UNREPORTED.get() || name(variable) == c"seed");
                continue;
            }
            BY_SESSION => Origin::Session,
            BY_DEFAULT if has(flags.placeholder) => Origin::Declared,
            _ if !is_login => continue,
            BY_CLIENT => Origin::Client,
            source if BY_ROLE_OR_DATABASE.contains(&source) => Origin::Role,
            _ if is_private => Origin::Server,
            _ => continue,
        };
        let (name, value) = (name(variable).to_bytes(), value(server, name(variable)));
        bytes += name.len() + value.len() + OVERHEAD_BYTES;
        if has(flags.superuser_only) || bytes > REPORT_BYTES_MAX {
            HAS_UNREPORTED.set(HAS_UNREPORTED.get() || origin == Origin::Session);
        } else {
            send(Report::Setting { origin, name, value });
        }
    }
    libraries::report();
    for name in [c"session_authorization", c"role"] {
        let value = value(server, name);
        send(Report::Setting { origin: Origin::Identity, name: name.to_bytes(), value });
    }
}
