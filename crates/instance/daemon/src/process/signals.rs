//! SIGTERM and SIGINT, and SIGHUP, as flags that the supervisor looks at.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, LazyLock};

use signal_hook::consts::{SIGHUP, SIGINT, SIGTERM};

static ASKED_TO_STOP: LazyLock<Arc<AtomicBool>> = LazyLock::new(Arc::default);
static ASKED_TO_RELOAD: LazyLock<Arc<AtomicBool>> = LazyLock::new(Arc::default);

/// From now on these signals only set their flag.
pub fn install() {
    let flags = [(SIGTERM, &ASKED_TO_STOP), (SIGINT, &ASKED_TO_STOP), (SIGHUP, &ASKED_TO_RELOAD)];
    for (signal, flag) in flags {
        if let Err(error) = signal_hook::flag::register(signal, Arc::clone(flag)) {
            tracing::error!(signal, %error, "cannot handle the signal; it will kill the process");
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
