//! One step of taking or deleting a snapshot.

use crate::Api;
use crate::model::events::Source;
use crate::model::snapshots::{Snapshot, Status};
use crate::model::store::Stored;

pub(super) fn step(api: &Api, mut stored: Stored<Snapshot>) -> anyhow::Result<()> {
    let Snapshot { volume, backup_name, cluster, name, status, .. } = stored.value.clone();
    let (control, source) = (&api.control, Source::snapshot(&cluster, &name));
    let has_backup = control.backup()?.config.is_some();
    if status == Status::Deleting {
        if has_backup {
            api.backend.request_snapshot(volume, &backup_name, false)?;
        }
        stored.delete(control)?;
        source.record(control, "deletion", "Snapshot deleted");
        return Ok(());
    }
    // Asked first: a volume that is deleted after this may still have had its snapshot taken.
    let is_live = control.volumes()?.iter().any(|of| of.id == volume && of.name == cluster);
    let taken = if has_backup { api.backend.snapshot_time(volume, &backup_name)? } else { None };
    let (category, message) = match taken {
        Some(time) => {
            (stored.value.status, stored.value.time) = (Status::Available, time);
            ("backup", "Snapshot created")
        }
        None if is_live && has_backup => {
            return api.backend.request_snapshot(volume, &backup_name, true);
        }
        None => {
            stored.value.status = Status::Failed;
            (
                "failure",
                "Snapshot failed: the volume was deleted or rewound, or backup was turned off",
            )
        }
    };
    stored.save(control)?;
    source.record(control, category, message);
    Ok(())
}
