//! Explains a wait for volumes without a writer. Only a writer can declare a copy complete (`control` C29).

use registry::{
    ControlStatus, InstanceInfo, InstanceRole, InstanceState, NODE_SILENT_MS, VolumeInfo,
};

/// A further progress line that names the awaited volumes without a writer; empty if there is none.
pub(super) fn note(status: &ControlStatus, is_awaited: impl Fn(&VolumeInfo) -> bool) -> String {
    let has_writer = |volume: &VolumeInfo| {
        status.instances.iter().any(|InstanceInfo { heartbeat: beat, seen_ms_ago }| {
            (beat.volume, beat.role) == (volume.id, InstanceRole::Writer)
                && *seen_ms_ago < NODE_SILENT_MS
                && !matches!(beat.state(), InstanceState::Stopped | InstanceState::Fenced)
        })
    };
    let awaited = status.volumes.iter().filter(|volume| volume.initialized && is_awaited(volume));
    let names: Vec<_> =
        awaited.filter(|volume| !has_writer(volume)).map(|volume| volume.name.as_str()).collect();
    if names.is_empty() {
        return String::new();
    }
    format!(
        "\n  no writer on {}: the control plane opens such a volume by itself to finish its copies, \
         once it has been closed for ten seconds",
        names.join(", ")
    )
}
