//! One step of taking or deleting a snapshot.

use std::time::Duration;

use admin::records::events::{MESSAGE_BYTES_MAX, Source};
use admin::records::snapshots::{Snapshot, Status};
use admin::records::store::Stored;
use anyhow::{Context as _, bail, ensure};
use registry::BackupState;

use super::copies;
use crate::errors::is_passing;
use crate::{Api, Backend, Time};

/// A snapshot is given up when so many steps have failed, which takes at least 20 seconds.
const FAILURES_MAX: u32 = 5;
/// After this long, a step fails while the volume has no working archiver.
const ARCHIVER_WITHIN: Duration = Duration::from_secs(60);
/// After this long, it fails unless the archiver is taking an image, which the snapshot may need.
const TAKEN_WITHIN: Duration = Duration::from_secs(3600);

pub(super) fn step(api: &Api, mut stored: Stored<Snapshot>, failures: u32) -> anyhow::Result<()> {
    let prepared = if stored.value.status == Status::Creating {
        copies::prepare(api, &mut stored)
    } else {
        Ok(())
    };
    let snapshot = stored.value.clone();
    let (control, source) = (&api.control, Source::snapshot(&snapshot.cluster, &snapshot.name));
    let backup = control.backup()?;
    let withdraw = || withdraw(&*api.backend, &snapshot);
    if snapshot.status == Status::Deleting {
        // Never given up: the backup would keep the snapshot's objects for ever.
        if let Some(Err(error)) = backup.config.is_some().then(withdraw) {
            if failures + 1 == FAILURES_MAX {
                report(api, source, &format!("Snapshot cannot be deleted yet: {error:#}"));
            }
            return Err(error);
        }
        stored.delete(control)?;
        source.record(control, "deletion", "Snapshot deleted");
        return Ok(());
    }
    let why = match prepared.and_then(|()| take(api, &snapshot, &backup)) {
        Ok(Progress::Requested) => return Ok(()),
        Ok(Progress::Taken(time)) => {
            copies::clean_up(api, &snapshot)?;
            (stored.value.status, stored.value.time) = (Status::Available, time);
            stored.save(control)?;
            source.record(control, "backup", "Snapshot created");
            return Ok(());
        }
        Ok(Progress::Impossible) => {
            "the volume was deleted or rewound, or backup was turned off".to_owned()
        }
        Err(error) if is_passing(&error) || failures + 1 < FAILURES_MAX => return Err(error),
        Err(error) => format!("{error:#}"),
    };
    copies::clean_up(api, &snapshot)?;
    stored.value.status = Status::Failed;
    stored.save(control)?;
    report(api, source, &format!("Snapshot failed: {why}"));
    // Deleting the failed snapshot does this again.
    if backup.config.is_some() { withdraw() } else { Ok(()) }
}

/// Withdraws the request for the snapshot, but not for a later one that has its key.
fn withdraw(backend: &dyn Backend, snapshot: &Snapshot) -> anyhow::Result<()> {
    let Snapshot { volume, backup_name, time, .. } = snapshot;
    if volume.0 == 0 {
        return Ok(());
    }
    if snapshot.has_plain_key() && backend.snapshot_time(*volume, backup_name)? != Some(*time) {
        // A snapshot has no time while a new archiver takes over, but is still listed.
        let mut listed = backend.snapshots()?.into_iter().flat_map(|backup| backup.snapshots);
        let is_listed = listed.any(|found| {
            found.volume == *volume && found.key == *backup_name && found.time == *time
        });
        if !is_listed {
            return Ok(());
        }
    }
    backend.request_snapshot(*volume, backup_name, false)
}

/// Records a failure. An event is short, and the cause comes before the store's own lengthy answer.
fn report(api: &Api, source: Source<'_>, message: &str) {
    let start = &message[..message.floor_char_boundary(MESSAGE_BYTES_MAX)];
    source.record(&api.control, "failure", start);
}

enum Progress {
    Requested,
    Taken(Time),
    Impossible,
}

fn take(api: &Api, snapshot: &Snapshot, backup: &BackupState) -> anyhow::Result<Progress> {
    let Snapshot { volume, backup_name, .. } = snapshot;
    if backup.config.is_none() {
        return Ok(Progress::Impossible);
    }
    // Asked first: a volume that is deleted after this may still have had its snapshot taken.
    let is_live = api
        .control
        .volumes_in_brief()?
        .iter()
        .any(|of| of.id == *volume && of.name == snapshot.volume_name());
    let unusable = "the API server cannot use the backup";
    if let Some(time) = api.backend.snapshot_time(*volume, backup_name).context(unusable)? {
        return Ok(Progress::Taken(time));
    }
    if !is_live {
        return Ok(Progress::Impossible);
    }
    api.backend.request_snapshot(*volume, backup_name, true).context(unusable)?;
    let is_older = |limit| Time::now() > snapshot.time.plus(limit);
    if is_older(ARCHIVER_WITHIN) {
        let archiver = backup.archivers.iter().find(|archiver| archiver.volume == *volume);
        let archiver = archiver.context("no storage node backs up the volume")?;
        if let Some(problem) = &archiver.problem {
            bail!("node {} cannot back up the volume: {problem}", archiver.node);
        }
        ensure!(
            archiver.image_bytes.is_some() || !is_older(TAKEN_WITHIN),
            "the backup has not caught up in an hour; see `sixfold backup status`"
        );
    }
    Ok(Progress::Requested)
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicBool, Ordering};

    use registry::{EngineVersion, MasterUser, Parameters, VolumeInfo};
    use types::VolumeId;

    use super::*;
    use crate::Point;
    use crate::model::snapshot_names::example;

    /// A backup with at most one snapshot.
    struct OneSnapshot {
        time: Option<Time>,
        is_withdrawn: AtomicBool,
    }

    impl Backend for OneSnapshot {
        fn request_snapshot(&self, _: VolumeId, _: &str, wanted: bool) -> anyhow::Result<()> {
            self.is_withdrawn.store(!wanted, Ordering::SeqCst);
            Ok(())
        }

        fn snapshot_time(&self, _: VolumeId, _: &str) -> anyhow::Result<Option<Time>> {
            Ok(self.time)
        }

        fn master_user(&self, _: &EngineVersion, _: &str, _: &str) -> anyhow::Result<MasterUser> {
            bail!("not needed")
        }

        fn check_parameters(&self, _: &EngineVersion, _: &Parameters) -> anyhow::Result<()> {
            bail!("not needed")
        }

        fn restorable(&self, _: VolumeId) -> anyhow::Result<Vec<(Time, Time)>> {
            bail!("not needed")
        }

        fn restore(&self, _: VolumeId, _: &Point, _: &str) -> anyhow::Result<VolumeInfo> {
            bail!("not needed")
        }

        fn clone_volume(&self, _: &VolumeInfo, _: &str) -> anyhow::Result<()> {
            bail!("not needed")
        }
    }

    #[test]
    fn a_deletion_spares_a_later_snapshot_of_the_same_key() {
        let withdraws = |name, key, time: Option<i64>| {
            let backend = OneSnapshot { time: time.map(Time), is_withdrawn: false.into() };
            withdraw(&backend, &example(name, key, 10)).expect("the backup works");
            backend.is_withdrawn.into_inner()
        };
        for name in ["nightly", "main.nightly"] {
            assert!(withdraws(name, "Nightly", Some(10)));
            assert!(!withdraws(name, "Nightly", Some(20)));
            assert!(!withdraws(name, "Nightly", None), "a later one may have been requested");
        }
        // The API's own may be deleted before the record has its time.
        for key in ["nightly._abc123", "nightly.1a2b3c4d"] {
            assert!(withdraws("nightly", key, None) && withdraws("nightly", key, Some(20)));
        }
    }
}
