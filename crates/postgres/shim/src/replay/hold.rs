//! A replica's hold inside the server: its settings, and its end (rules L140 to L143).
//!
//! Only the startup process knows which queries are in its way, and it reloads no settings while it waits for one. So
//! the worker signals it, and the handler sets its two standby delays to zero. PostgreSQL then resolves each conflict
//! as it does after any delay, and the cancelled backend adds the cause to its error.

use std::ffi::{CStr, c_char, c_int, c_void};
use std::ptr::{null, null_mut};
use std::sync::OnceLock;
use std::sync::atomic::{AtomicI32, AtomicI64, AtomicU32, Ordering::SeqCst};

use seam::worker::hold::{Cause, PERCENT, Replay, Setting, TIME};

use crate::{process, symbols, version};

/// PostgreSQL does not use it, and a process without a handler ignores it.
const SIGNAL: c_int = libc::SIGWINCH;
/// `PGC_SIGHUP` and `PGC_S_DYNAMIC_DEFAULT`.
const AT_RELOAD: c_int = 2;
const AS_DEFAULT: c_int = 1;
/// `STANDBY_SNAPSHOT_PENDING` and `STANDBY_SNAPSHOT_READY`.
const SNAPSHOT_PENDING: c_int = 2;
const SNAPSHOT_READY: c_int = 3;
/// PostgreSQL's default for both delays, in milliseconds.
const DELAY_DEFAULT: c_int = 30_000;
/// A backend may act on its cancellation only when the hold is within its limits again. For this many seconds it still
/// gives the cause.
const CAUSE_LINGERS: i64 = 30;
/// SQLSTATE 40001, of a conflict with recovery, at six bits a character.
const CONFLICT: c_int = 4 | 1 << 24;

type AssignHook = extern "C" fn(c_int, *mut c_void);
type LogHook = Option<unsafe extern "C" fn(*mut c_void)>;
type DefineInteger = unsafe extern "C" fn(
    *const c_char,
    *const c_char,
    *const c_char,
    *mut c_int,
    c_int,
    c_int,
    c_int,
    c_int,
    c_int,
    usize,
    AssignHook,
    usize,
);

/// Memory that the postmaster shares with its children. It begins as zeros.
struct Shared {
    /// The settings, as the postmaster has them. The worker reloads none.
    seconds: AtomicI32,
    percent: AtomicI32,
    /// A [`Cause`], or zero.
    cause: AtomicU32,
    /// The latest cause, also once it is over; its limit when it began; and when it was last given, by [`uptime`].
    latest_cause: AtomicU32,
    latest_limit: AtomicI32,
    latest_at: AtomicI64,
    /// The startup process, and its `standbyState` at the last signal.
    startup: AtomicI32,
    snapshot: AtomicI32,
}

impl Shared {
    fn limit(&self, cause: Cause) -> c_int {
        if cause == Cause::Time { &self.seconds } else { &self.percent }.load(SeqCst)
    }

    /// Why queries are cancelled, or have just been, and the limit that was exceeded.
    fn explanation(&self) -> Option<(Cause, c_int)> {
        if let Some(cause) = Cause::decode(self.cause.load(SeqCst)) {
            return Some((cause, self.limit(cause)));
        }
        let cause = Cause::decode(self.latest_cause.load(SeqCst))?;
        let is_recent = uptime() - self.latest_at.load(SeqCst) <= CAUSE_LINGERS;
        is_recent.then(|| (cause, self.latest_limit.load(SeqCst)))
    }
}

/// Seconds on a clock that all processes share.
fn uptime() -> i64 {
    let mut now = libc::timespec { tv_sec: 0, tv_nsec: 0 };
    // SAFETY: it writes only to `now`.
    unsafe { libc::clock_gettime(libc::CLOCK_MONOTONIC, &raw mut now) };
    now.tv_sec
}

/// What is looked up once, since a signal handler cannot.
struct Hooked {
    shared: &'static Shared,
    next_log_hook: LogHook,
    is_child: *const bool,
    standby_state: *const c_int,
    /// `max_standby_streaming_delay` and `max_standby_archive_delay`.
    delays: [*mut c_int; 2],
    latch: *const *mut c_void,
    in_recovery: unsafe extern "C" fn() -> bool,
    replayed: unsafe extern "C" fn(*mut u32) -> u64,
    set_pause: unsafe extern "C" fn(bool),
    set_setting: unsafe extern "C" fn(*const c_char, *const c_char, c_int, c_int),
    set_latch: unsafe extern "C" fn(*mut c_void),
    pause_state: unsafe extern "C" fn() -> c_int,
    received: unsafe extern "C" fn(*mut u64, *mut u32) -> u64,
    setting: unsafe extern "C" fn(*const c_char, bool, bool) -> *const c_char,
    error_code: unsafe extern "C" fn() -> c_int,
    hint: unsafe extern "C" fn(*const c_char, ...) -> c_int,
}

// SAFETY: the pointers are to the program's own statics, and a server process has one thread.
unsafe impl Send for Hooked {}
// SAFETY: as above.
unsafe impl Sync for Hooked {}

static HOOKED: OnceLock<Hooked> = OnceLock::new();
/// Where the server keeps the settings' values.
static VALUES: [AtomicI32; 2] = [AtomicI32::new(TIME.default), AtomicI32::new(PERCENT.default)];
/// In the startup process: the delays that the handler has replaced with zero.
static SUSPENDED: [AtomicI32; 2] = [const { AtomicI32::new(0) }; 2];

/// Defines the settings, and installs the hook that all children inherit. Called in the postmaster.
///
/// # Errors
/// What the server lacks.
pub fn install() -> Result<(), &'static str> {
    // SAFETY: each symbol has the type of its declaration in every supported version. The strings, variables and hooks
    // last as long as the process.
    unsafe {
        let log_hook: *mut LogHook = symbol(c"emit_log_hook")?;
        let define: DefineInteger = symbol(c"DefineCustomIntVariable")?;
        let hooked = Hooked {
            shared: process::share().ok_or("memory to share")?,
            next_log_hook: *log_hook,
            is_child: symbol(c"IsUnderPostmaster")?,
            standby_state: symbol(c"standbyState")?,
            delays: [
                symbol(c"max_standby_streaming_delay")?,
                symbol(c"max_standby_archive_delay")?,
            ],
            latch: symbol(c"MyLatch")?,
            in_recovery: symbol(c"RecoveryInProgress")?,
            replayed: symbol(c"GetXLogReplayRecPtr")?,
            set_pause: symbol(c"SetRecoveryPause")?,
            set_setting: symbol(c"SetConfigOption")?,
            set_latch: symbol(c"SetLatch")?,
            pause_state: symbol(c"GetRecoveryPauseState")?,
            received: symbol(c"GetWalRcvFlushRecPtr")?,
            setting: symbol(c"GetConfigOption")?,
            error_code: symbol(c"geterrcode")?,
            hint: symbol(c"errhint")?,
        };
        HOOKED.get_or_init(|| hooked);
        let in_seconds = version::abi().setting_flags.in_seconds;
        let settings: [(Setting, c_int, AssignHook); 2] =
            [(TIME, in_seconds, assign_seconds), (PERCENT, 0, assign_percent)];
        for ((setting, flags, assign), value) in settings.into_iter().zip(&VALUES) {
            let (name, text) = (setting.name.as_ptr(), setting.description.as_ptr());
            let ((min, max), default) = (setting.range.into_inner(), setting.default);
            let value = value.as_ptr();
            define(name, text, null(), value, default, min, max, AT_RELOAD, flags, 0, assign, 0);
        }
        *log_hook = Some(explain_cancellation);
    }
    Ok(())
}

/// # Safety
/// `T` is a pointer or function type that matches the symbol.
unsafe fn symbol<T: Copy>(name: &'static CStr) -> Result<T, &'static str> {
    // SAFETY: the caller's promise about `T`.
    unsafe { symbols::function(name) }.ok_or(name.to_str().unwrap_or_default())
}

/// The shared memory, in the postmaster only: a parallel worker assigns the defaults first.
fn shared_in_postmaster() -> Option<&'static Shared> {
    // SAFETY: a variable of the program.
    HOOKED.get().filter(|hooked| !unsafe { *hooked.is_child }).map(|hooked| hooked.shared)
}

extern "C" fn assign_seconds(value: c_int, _: *mut c_void) {
    shared_in_postmaster().inspect(|shared| shared.seconds.store(value, SeqCst));
}

extern "C" fn assign_percent(value: c_int, _: *mut c_void) {
    shared_in_postmaster().inspect(|shared| shared.percent.store(value, SeqCst));
}

/// The worker's side of [`seam::worker::hold::watch_replay`].
pub fn watch(argument: u32, waits_for_query: fn() -> bool) -> Result<Replay, i32> {
    let hooked = HOOKED.get().ok_or(libc::EIO)?;
    let shared = hooked.shared;
    // SAFETY: the worker is attached to shared memory, which is all that these functions need. The startup
    // process lives as long as recovery does.
    unsafe {
        if !(hooked.in_recovery)() {
            return Err(libc::EROFS);
        }
        let (replayed, waits_for_query) = ((hooked.replayed)(null_mut()), waits_for_query());
        let before = shared.cause.load(SeqCst);
        let cause = if before == Cause::Promotion as u32 { before } else { argument };
        if let Some(given) = Cause::decode(cause) {
            if cause != before {
                shared.latest_limit.store(shared.limit(given), SeqCst);
            }
            shared.latest_at.store(uptime(), SeqCst);
            shared.latest_cause.store(cause, SeqCst);
        }
        shared.cause.store(cause, SeqCst);
        // Repeated, because a reload gives the process its delays back.
        let is_due = cause != 0 || before != 0 || shared.snapshot.load(SeqCst) != SNAPSHOT_READY;
        if let pid @ 1.. = shared.startup.load(SeqCst)
            && is_due
        {
            libc::kill(pid, SIGNAL);
        }
        if cause != 0 {
            (hooked.set_pause)(false);
        }
        Ok(Replay {
            replayed,
            received: (hooked.received)(null_mut(), null_mut()),
            limit_seconds: shared.seconds.load(SeqCst).unsigned_abs().into(),
            limit_percent: shared.percent.load(SeqCst).unsigned_abs().into(),
            waits_for_query,
            is_paused: (hooked.pause_state)() != 0,
            lacks_subtransactions: shared.snapshot.load(SeqCst) == SNAPSHOT_PENDING,
        })
    }
}

extern "C" fn on_signal(_: c_int) {
    let Some(hooked) = HOOKED.get() else { return };
    let shared = hooked.shared;
    // SAFETY: variables of the program, each read or written whole. `SetLatch` is meant for signal handlers.
    unsafe {
        shared.snapshot.store(hooked.standby_state.read_volatile(), SeqCst);
        let is_ending = shared.cause.load(SeqCst) != 0;
        for (delay, suspended) in hooked.delays.into_iter().zip(&SUSPENDED) {
            // Any other value than zero is the configured one.
            let configured = match delay.read_volatile() {
                0 => suspended.load(SeqCst),
                value => value,
            };
            suspended.store(if is_ending { configured } else { 0 }, SeqCst);
            delay.write_volatile(if is_ending { 0 } else { configured });
        }
        if is_ending {
            // A wait for a lock or a pin has no timeout that would make it look again.
            let errno = *libc::__errno_location();
            (hooked.set_latch)(*hooked.latch);
            *libc::__errno_location() = errno;
        }
    }
}

/// Called in the startup process whenever it turns to files for its WAL, which it does first of all.
pub fn before_restore() {
    let Some(hooked) = HOOKED.get() else { return };
    if hooked.shared.startup.load(SeqCst) == 0 {
        // SAFETY: zeros are a valid `sigaction`, and the handler has the signature that its flags call for.
        unsafe {
            let mut action: libc::sigaction = std::mem::zeroed();
            action.sa_sigaction = on_signal as *const () as usize;
            action.sa_flags = libc::SA_RESTART;
            libc::sigaction(SIGNAL, &raw const action, null_mut());
            hooked.shared.startup.store(libc::getpid(), SeqCst);
        }
    }
    if hooked.shared.cause.load(SeqCst) == 0 {
        extend_archive_delay(hooked);
    }
}

/// Gives `max_standby_archive_delay` the streaming delay as its default, if that is longer (rule L143).
fn extend_archive_delay(hooked: &Hooked) {
    let [streaming, _] = hooked.delays;
    // SAFETY: the process is about to run a command, so it is in none of PostgreSQL's functions for settings. The value
    // is valid, and a default does not replace one that is configured.
    unsafe {
        let value = if (0..=DELAY_DEFAULT).contains(&streaming.read_volatile()) {
            c"30s".as_ptr()
        } else {
            (hooked.setting)(c"max_standby_streaming_delay".as_ptr(), false, false)
        };
        let name = c"max_standby_archive_delay".as_ptr();
        (hooked.set_setting)(name, value, AT_RELOAD, AS_DEFAULT);
    }
}

/// Runs before a message goes to the log and to the client.
unsafe extern "C" fn explain_cancellation(error: *mut c_void) {
    let Some(hooked) = HOOKED.get() else { return };
    // SAFETY: the message is on top of the server's stack of errors. Each format takes at most the one number.
    unsafe {
        if let Some((cause, limit)) = hooked.shared.explanation()
            && (hooked.error_code)() == CONFLICT
            && (hooked.in_recovery)()
        {
            let format = match cause {
                Cause::Time => c"This replica is further behind its writer than sixfold.replica_hold_time (%d s) allows. Raise that parameter on this instance, or shorten the transaction.",
                Cause::Storage => c"The page versions that this replica needs take more of a storage node's free space than sixfold.replica_hold_percent (%d) allows. Raise that parameter on this instance, or add storage.",
                Cause::Disk => c"The WAL that this replica has yet to replay is filling its disk. Give the instance a larger disk or a smaller cache, or shorten the transaction.",
                Cause::Promotion => c"This replica is being promoted to writer. Repeat the transaction on another replica.",
            };
            (hooked.hint)(format.as_ptr(), limit);
        }
        if let Some(next) = hooked.next_log_hook {
            next(error);
        }
    }
}
