//! An instance serves a name, and a rewind moves that name to another volume.
//!
//! - D64: an instance whose volume was set aside ends its server and begins again with the volume that has the name
//!   now. Its directory records the old volume's id, so nothing in it is reused.

use std::sync::atomic::Ordering::SeqCst;

use registry::{Client, Problem, ProblemCode, is_set_aside};
use types::VolumeId;

use crate::process::state::state;

/// Fails, as the control plane would, if a volume of this name may not be used.
///
/// # Errors
/// Then.
pub fn check_in_use(name: &str) -> Result<(), registry::Error> {
    if !is_set_aside(name) {
        return Ok(());
    }
    let message = format!(
        "volume {name} was set aside by a rewind and cannot be opened; see `sixfold volume rewind --help`"
    );
    Err(registry::Error::Refused(Problem { code: ProblemCode::Fenced, message }))
}

/// Notes why the control plane has refused a heartbeat. It fences one only if the volume has lost its name.
pub(crate) fn note_refusal(error: &registry::Error) {
    if error.code() == Some(ProblemCode::Fenced) {
        state().has_lost_name.store(true, SeqCst);
    }
}

/// Whether a heartbeat has been refused for that reason since the daemon found its volume.
///
/// The volume's name does not always show it: one with unreplicated commits is set aside only for a while.
pub(crate) fn has_lost_name() -> bool {
    state().has_lost_name.load(SeqCst)
}

/// Whether the instance's work on `volume` ended with `error` because of a rewind.
pub fn is_cause(error: &anyhow::Error, control: &Client, volume: VolumeId) -> bool {
    match error.downcast_ref().and_then(registry::Error::code) {
        Some(ProblemCode::Fenced) => true,
        Some(ProblemCode::Deleted) => {
            control.volume_use(volume).is_ok_and(|deleted| is_set_aside(&deleted.name))
        }
        _ => false,
    }
}
