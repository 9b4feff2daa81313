//! Tells write forwarding what a session has done (rule L61), and keeps a replica from doing what only the writer
//! can (L62). The hooks are installed in a backend whose startup packet asks for reports, so others pay nothing.
//!
//! Reading order: here (the hooks' installation, and the messages), [`state`] (what is reported between
//! transactions), [`settings`], [`libraries`], [`guard`] (the replica's refusals), [`functions`] and [`statements`] (what each
//! needs), [`routing`] (the two settings for users), [`signals`], [`activity`].

mod activity;
mod functions;
mod guard;
mod libraries;
mod routing;
mod settings;
mod signals;
mod state;
mod statements;

use std::ffi::{CStr, c_char, c_int, c_void};
use std::ptr::{null, null_mut};
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, AtomicPtr, Ordering::Relaxed};

use pgwire::report::{REPORT, Report};

use super::abi::{
    self, ANY_USER, AccessHook, CheckHook, LookupHook, RelationHook, Server, Transport, UtilityHook,
};
use crate::symbols::{self, Backend};
pub(super) use guard::knows_settings;
pub(super) use settings::{BY_CLIENT, BY_SESSION};

/// `PGC_BACKEND`: it cannot change after login.
const AT_LOGIN: c_int = 4;
/// `GUC_NO_SHOW_ALL`.
const HIDDEN: c_int = 0x4;

/// A fact about this backend, which has one thread.
struct Flag(AtomicBool);

impl Flag {
    const fn new() -> Flag {
        Flag(AtomicBool::new(false))
    }

    fn get(&self) -> bool {
        self.0.load(Relaxed)
    }

    fn set(&self, value: bool) {
        self.0.store(value, Relaxed);
    }

    fn take(&self) -> bool {
        self.0.swap(false, Relaxed)
    }
}

/// The server, and the hooks that this module's replace.
struct Hooked {
    server: &'static Server,
    transport: Transport,
    utility: UtilityHook,
    access: Option<AccessHook>,
    relation: Option<RelationHook>,
    lookup: Option<LookupHook>,
}

static HOOKED: OnceLock<Hooked> = OnceLock::new();

fn hooked() -> &'static Hooked {
    HOOKED.get().expect("it is set before any hook is installed")
}

/// Defines the settings through which write forwarding talks to this module.
pub(super) fn define(server: &Server) {
    static VALUES: [AtomicPtr<c_char>; 3] = [const { AtomicPtr::new(null_mut()) }; 3];
    let settings: [(&CStr, c_int, CheckHook); 3] = [
        (c"sixfold.report_session", AT_LOGIN, on_request),
        (c"sixfold.activity", ANY_USER, activity::on_set),
        (libraries::SETTING, ANY_USER, libraries::on_set),
    ];
    routing::define(server);
    for ((name, context, check), value) in settings.into_iter().zip(&VALUES) {
        // SAFETY: the strings, the hook and the variable last as long as the process.
        unsafe {
            (server.DefineCustomStringVariable)(
                name.as_ptr(),
                c"Used by write forwarding.".as_ptr(),
                null(),
                value.as_ptr(),
                c"".as_ptr(),
                context,
                HIDDEN,
                Some(check),
                null(),
                None,
            );
        }
    }
}

/// In `shared_preload_libraries` of a server without a volume, the library provides only the reports.
#[unsafe(export_name = "_PG_init")]
extern "C" fn load_as_module() {
    if let (None, Ok(server)) = (crate::process::instance(), abi::server()) {
        define(server);
    }
}

unsafe extern "C" fn on_request(_: *mut *mut c_char, _: *mut *mut c_void, source: c_int) -> bool {
    // A parallel worker restores this setting too.
    if source == settings::BY_CLIENT
        && symbols::backend() == Some(Backend::Client)
        && HOOKED.get().is_none()
        && let Ok(server) = abi::server()
    {
        install(server);
    }
    true
}

fn install(server: &'static Server) {
    static TRANSPORT: OnceLock<Transport> = OnceLock::new();
    // SAFETY: the server's own hook variables. Each new hook calls the one that it replaces.
    unsafe {
        let hooked = HOOKED.get_or_init(|| Hooked {
            server,
            transport: **server.PqCommMethods,
            utility: (*server.ProcessUtility_hook).unwrap_or(server.standard_ProcessUtility),
            access: *server.object_access_hook,
            relation: *server.get_relation_info_hook,
            lookup: *server.needs_fmgr_hook,
        });
        let mut transport = hooked.transport;
        transport.put_message = on_message;
        *server.PqCommMethods = TRANSPORT.get_or_init(|| transport);
        *server.ProcessUtility_hook = Some(statements::on_utility);
        *server.object_access_hook = Some(functions::on_access);
        *server.get_relation_info_hook = Some(guard::on_relation);
        *server.needs_fmgr_hook = Some(libraries::on_lookup);
        (server.RegisterXactCallback)(state::on_transaction_event, null_mut());
    }
    signals::listen();
}

/// Sees every message before it is sent.
unsafe extern "C" fn on_message(kind: u8, body: *const u8, length: usize) -> c_int {
    let Hooked { server, transport, .. } = hooked();
    match kind {
        b'Z' => {
            // SAFETY: the body of `ReadyForQuery` is the transaction's status.
            let is_idle = length == 1 && unsafe { *body } == b'I';
            if is_idle {
                state::report(server);
                activity::show(server);
            }
            guard::arm(server, is_idle);
        }
        b'E' => {
            guard::report();
            signals::report_termination();
        }
        // Notices, notifications and parameters are sent where no error may be raised.
        b'N' | b'A' | b'S' => {}
        _ => guard::fail_if_refused(server),
    }
    // SAFETY: the server's own arguments.
    unsafe { (transport.put_message)(kind, body, length) }
}

fn send(report: Report<'_>) {
    let Hooked { server, transport, .. } = hooked();
    report.encode(|parts| {
        // SAFETY: the allocation has the length of all parts. A lost connection is noticed at the next flush.
        unsafe {
            if let [only] = parts {
                // Errors are announced without allocating.
                (transport.put_message)(REPORT, only.as_ptr(), only.len());
                return;
            }
            let (body, mut length) =
                ((server.palloc0)(parts.iter().map(|part| part.len()).sum()), 0);
            for part in parts {
                body.add(length).copy_from_nonoverlapping(part.as_ptr(), part.len());
                length += part.len();
            }
            (transport.put_message)(REPORT, body, length);
            (server.pfree)(body.cast());
        }
    });
}
