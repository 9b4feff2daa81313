//! A green instance serves one particular volume, until that has got its cluster's name and lost it again.
//!
//! - D404: it is started with blue's name, which will be its volume's, and with that volume's id. So the switchover changes
//!   nothing that it knows.

use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;

use anyhow::Context as _;
use registry::blue_green::Freeze;
use registry::blue_green::VOLUME_VARIABLE;
use registry::{Client, NameSuffix, VolumeInfo, WithEngine, is_set_aside};
use types::VolumeId;
use volume::patiently;

use crate::process::signals::asked_to_stop;
use crate::process::state::state;
use crate::roles::rewind;

const ASK_EVERY: Duration = Duration::from_millis(20);

/// Whether the volume was green when this daemon found it.
#[must_use]
pub fn is_green() -> bool {
    state().is_green.load(SeqCst)
}

/// The volume that this daemon was started for, unless it is to look its name up.
pub(crate) fn look_up(control: &Client) -> anyhow::Result<Option<WithEngine<VolumeInfo>>> {
    let Some(given) = runtime::process::variable(VOLUME_VARIABLE) else { return Ok(None) };
    let id: VolumeId = given.parse().with_context(|| format!("invalid {VOLUME_VARIABLE}"))?;
    let name = patiently("look for the volume", &asked_to_stop, || control.volume_use(id))?.name;
    state().is_green.store(NameSuffix::split(&name).1 == Some(NameSuffix::Green), SeqCst);
    if is_set_aside(&name) || rewind::has_lost_name() {
        return Ok(None);
    }
    patiently("read the volume", &asked_to_stop, || control.volume_with_engine(id)).map(Some)
}

/// Whether a switchover has given the volume's place to another, so that its server must refuse clients' commits. A writer
/// has heard that before its server takes any client.
#[must_use]
pub fn is_replaced() -> bool {
    state().is_replaced.load(SeqCst)
}

/// Whether the volume is still a green cluster's, as far as the daemon has heard. A switchover makes green writable just
/// before it moves the name, and may fail in between. So the server holds its clients' commits until this turns false.
#[must_use]
pub fn awaits_name() -> bool {
    state().awaits_name.load(SeqCst)
}

/// Waits for the end of an attempt at a switchover, during which blue's writer holds all commits (`compute` D402). Returns
/// whether the attempt has failed, so that commits may go on. After a switch the volume has another epoch, and this writer
/// stays frozen until it ends. The wait also ends when `is_wanted` turns false.
pub fn has_attempt_failed(
    control: &Client,
    volume: VolumeId,
    Freeze { attempt, epoch, .. }: Freeze,
    is_wanted: impl Fn() -> bool,
) -> bool {
    while is_wanted() {
        match control.switchover_state(volume) {
            Ok(state) if state.epoch != epoch => return false,
            Ok(state) if state.attempt != Some(attempt) => return true,
            Ok(_) => {}
            Err(error) => tracing::debug!(%error, "cannot ask whether the switchover goes on"),
        }
        runtime::sleep(ASK_EVERY);
    }
    false
}
