//! A snapshot is copied by restoring it to a volume of its own, taking a snapshot of that, and deleting the volume and
//! the rest of its backup (rule A10).

use admin::backups::ClusterBackup;
use admin::records::snapshots::Snapshot;
use admin::records::store::Stored;
use registry::{DeleteVolume, VolumeInfo};

use super::backups::FOLDER;
use crate::{Api, Point, Time};

fn volume(api: &Api, copy: &Snapshot) -> anyhow::Result<Option<VolumeInfo>> {
    Ok(api.control.volume_named(&copy.volume_name())?)
}

/// Restores a copy's volume and records it, unless that is done.
pub(super) fn prepare(api: &Api, copy: &mut Stored<Snapshot>) -> anyhow::Result<()> {
    let Some(source) = copy.value.source.as_ref().filter(|_| copy.value.volume.0 == 0) else {
        return Ok(());
    };
    let restore = || {
        api.backend.restore(source.volume, &Point::of(&source.point)?, &copy.value.volume_name())
    };
    (copy.value.volume, copy.value.time) =
        (volume(api, &copy.value)?.map_or_else(restore, Ok)?.id, Time::now());
    Ok(copy.save(&api.control)?)
}

/// Once a copy has been taken, or has failed.
pub(super) fn clean_up(api: &Api, copy: &Snapshot) -> anyhow::Result<()> {
    if copy.source.is_some()
        && let Some(volume) = volume(api, copy)?
    {
        ClusterBackup::mark(&api.control, FOLDER, &volume.name)?;
        api.control.delete_volume(volume.id, &DeleteVolume { force: true })?;
    }
    Ok(())
}
