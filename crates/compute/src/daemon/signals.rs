//! SIGTERM and SIGINT, and SIGHUP, as flags that the supervisor looks at.

#![expect(unsafe_code, reason = "installing a signal handler is a foreign call")]

use std::sync::atomic::{AtomicBool, Ordering};

static ASKED_TO_STOP: AtomicBool = AtomicBool::new(false);
static ASKED_TO_RELOAD: AtomicBool = AtomicBool::new(false);

extern "C" fn note(signal: libc::c_int) {
    let asked = if signal == libc::SIGHUP { &ASKED_TO_RELOAD } else { &ASKED_TO_STOP };
    asked.store(true, Ordering::Relaxed);
}

/// From now on these signals only set their flag.
pub fn install() {
    for signal in [libc::SIGTERM, libc::SIGINT, libc::SIGHUP] {
        // SAFETY: the handler only stores to an atomic, which is async-signal-safe.
        let previous = unsafe { libc::signal(signal, note as *const () as libc::sighandler_t) };
        if previous == libc::SIG_ERR {
            tracing::error!(signal, "cannot handle the signal; it will end the process at once");
        }
    }
}

/// Whether the process was asked to stop.
#[must_use]
pub fn asked_to_stop() -> bool {
    ASKED_TO_STOP.load(Ordering::Relaxed)
}

/// Whether the process was asked, since this was last called, to read the operator's files again.
#[must_use]
pub fn asked_to_reload() -> bool {
    ASKED_TO_RELOAD.swap(false, Ordering::Relaxed)
}

/// An error once the process was asked to stop.
///
/// # Errors
/// Then.
pub fn check_stop() -> anyhow::Result<()> {
    if asked_to_stop() {
        anyhow::bail!("asked to stop");
    }
    Ok(())
}
