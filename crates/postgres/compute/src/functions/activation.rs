//! Answers `sixfold_activation()` and `sixfold_activate()`.

use std::sync::{Arc, Mutex, PoisonError, Weak};
use std::time::Duration;

use daemon::activation::Activator;
use seam::Instance;
use seam::sql::ACTIVE;

use crate::activation::gate;

/// A backend waits ten seconds for its answer.
const ACTIVATED_WITHIN: Duration = Duration::from_secs(8);

/// That of the writer; gone while the instance is a replica.
static ACTIVATOR: Mutex<Weak<Activator>> = Mutex::new(Weak::new());

/// The functions are answered by this writer from now on.
pub(crate) fn serve(activator: &Arc<Activator>) {
    *ACTIVATOR.lock().unwrap_or_else(PoisonError::into_inner) = Arc::downgrade(activator);
}

fn activator() -> Option<Arc<Activator>> {
    ACTIVATOR.lock().unwrap_or_else(PoisonError::into_inner).upgrade()
}

pub(super) fn show(instance: &Instance) -> String {
    match activator().map(|activator| activator.current()) {
        Some(current) if current.is_active() => ACTIVE.to_owned(),
        Some(current) if current.held.is_empty() => "inactive".to_owned(),
        Some(current) => format!("inactive: {}", ascii(&current.held.join(", "))),
        None if gate::is_closed(instance) => "inactive".to_owned(),
        None => ACTIVE.to_owned(),
    }
}

/// Escapes what would not be valid in every database's encoding.
fn ascii(text: &str) -> String {
    let escaped = |char: char| {
        if char.is_ascii() { char.to_string() } else { char.escape_unicode().to_string() }
    };
    text.chars().map(escaped).collect()
}

pub(super) fn activate() -> String {
    let Some(activator) = activator() else {
        return "a replica cannot activate its volume; connect to the writer".to_owned();
    };
    let outcome = activator.activate(ACTIVATED_WITHIN);
    outcome.map_or_else(|error| format!("{error:#}"), |()| ACTIVE.to_owned())
}
