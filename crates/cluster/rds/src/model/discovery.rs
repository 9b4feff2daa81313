//! Makes the snapshot records match the backup, where the command line creates and deletes snapshots too (rule A8).
//! The backup is read in the background, so that a slow bucket delays a request only briefly.

use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use admin::snapshots::{API_RECORDS, Backup};
use registry::{Client, DbCluster, NameSuffix};

use super::login::Login;
use super::notes::{self, Tags};
use super::snapshots::{self, Snapshot, Status};
use super::store::{CONFLICT, Stored};
use crate::{Backend, Result, Time};

/// After so long, a request makes do with the records as they are.
const WAIT_MAX: Duration = Duration::from_secs(10);
/// The console shows a change in the backup within about this time.
const BACKGROUND_EVERY: Duration = Duration::from_secs(10);

pub(crate) struct Discovery {
    control: Client,
    backend: Arc<dyn Backend>,
    passes: Mutex<Passes>,
    finished: Condvar,
}

/// Passes over the backup, numbered from 1. A thread is running while `finished` is below `wanted`.
#[derive(Default)]
struct Passes {
    wanted: u64,
    finished: u64,
    /// When the last one began.
    begun: Option<Instant>,
}

impl Discovery {
    pub fn new(control: Client, backend: Arc<dyn Backend>) -> Discovery {
        Discovery { control, backend, passes: Mutex::default(), finished: Condvar::new() }
    }

    fn lock(&self) -> MutexGuard<'_, Passes> {
        self.passes.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Waits for a pass that begins after this call, unless the bucket is slow.
    pub fn refresh(self: &Arc<Self>) {
        let mut passes = self.lock();
        self.request(&mut passes);
        let (wanted, taken) = (passes.wanted, passes.begun.map(|begun| begun.elapsed()));
        let patience = WAIT_MAX.saturating_sub(taken.unwrap_or_default());
        drop(self.finished.wait_timeout_while(passes, patience, |now| now.finished < wanted));
    }

    /// Starts a pass if there has been none for a while.
    pub fn refresh_in_background(self: &Arc<Self>) {
        let mut passes = self.lock();
        if passes.begun.is_none_or(|begun| begun.elapsed() > BACKGROUND_EVERY) {
            self.request(&mut passes);
        }
    }

    fn request(self: &Arc<Self>, passes: &mut Passes) {
        if passes.finished < passes.wanted {
            passes.wanted = passes.finished + 2;
            return;
        }
        let own = Arc::clone(self);
        if std::thread::Builder::new().name("discovery".into()).spawn(move || own.run()).is_ok() {
            (passes.wanted, passes.begun) = (passes.finished + 1, Some(Instant::now()));
        }
    }

    fn run(&self) {
        loop {
            if let Err(error) = self.pass() {
                tracing::warn!("cannot list the snapshots in the backup: {error:#}");
            }
            let mut passes = self.lock();
            passes.finished += 1;
            self.finished.notify_all();
            if passes.finished >= passes.wanted {
                return;
            }
            passes.begun = Some(Instant::now());
        }
    }

    fn pass(&self) -> anyhow::Result<()> {
        let control = &self.control;
        if control.backup()?.config.is_none() {
            return Ok(());
        }
        // A snapshot that was available before the backup is read is in it, unless it has been deleted.
        let before = snapshots::all(control)?;
        let backups = self.backend.snapshots()?;
        for record in before.iter().filter(|record| is_deleted(&record.value, &backups)) {
            unless_changed(record.delete(control))?;
        }
        // One that the API has taken had its record before that.
        let mut records = snapshots::all(control)?;
        for backup in &backups {
            for found in &backup.snapshots {
                let is_known = before
                    .iter()
                    .filter(|old| !is_deleted(&old.value, &backups))
                    .chain(&records)
                    .any(|record| {
                        record.value.volume == found.volume && record.value.backup_name == found.key
                    });
                if is_known {
                    continue;
                }
                let is_free =
                    |name: &String| records.iter().all(|record| record.value.name != *name);
                let name = identifiers(backup, &found.name).into_iter().find(is_free);
                let settled = self.backend.snapshot_time(found.volume, &found.key)?;
                let Some((name, time)) = name.zip(settled) else { continue };
                let mut record =
                    describe(backup, self.cluster_of(backup)?, name, found.key.clone(), time);
                unless_changed(record.save(control))?;
                records.push(record);
            }
        }
        Ok(())
    }

    /// The cluster whose volume this is, or was until a rewind.
    fn cluster_of(&self, backup: &Backup) -> Result<Option<DbCluster>> {
        let exists = self.control.volumes()?.iter().any(|volume| {
            volume.id == backup.volume && NameSuffix::split(&volume.name).0 == backup.name
        });
        let mut clusters = self.control.clusters()?.into_iter().map(|status| status.cluster);
        Ok(clusters.find(|cluster| exists && cluster.name == backup.name))
    }
}

/// Another request or server has come first.
fn unless_changed(outcome: Result<()>) -> Result<()> {
    outcome.or_else(|error| if error.code == CONFLICT { Ok(()) } else { Err(error) })
}

/// Only a backup that can be read shows that. A later snapshot of the same key has another time.
fn is_deleted(record: &Snapshot, backups: &[Backup]) -> bool {
    let lacks_it = |backup: &Backup| {
        let mut snapshots = backup.snapshots.iter();
        !snapshots.any(|found| found.key == record.backup_name && found.time.0 == record.time.0)
    };
    record.status == Status::Available
        && backups.iter().any(|backup| backup.volume == record.volume && lacks_it(backup))
}

/// The command line's names are unique only within a volume, so the first of these that is free is used.
fn identifiers(backup: &Backup, name: &str) -> [String; 3] {
    [name.to_owned(), format!("{}.{name}", backup.name), format!("{}.{name}", backup.volume)]
        .map(|identifier| identifier.to_ascii_lowercase())
}

fn describe(
    backup: &Backup,
    cluster: Option<DbCluster>,
    name: String,
    backup_name: String,
    time: Time,
) -> Stored<Snapshot> {
    let cluster = cluster.as_ref();
    let key = format!("{API_RECORDS}{name}");
    let snapshot = Snapshot {
        name,
        status: Status::Available,
        volume: backup.volume,
        backup_name,
        time,
        cluster: backup.name.clone(),
        cluster_id: cluster.map_or(0, |cluster| cluster.id),
        cluster_created: cluster.and_then(|cluster| notes::created(&cluster.annotations)),
        engine: backup.engine.clone(),
        port: cluster.map_or(backup.engine.default_port(), |cluster| cluster.port),
        login: cluster.map(Login::of).unwrap_or_default(),
        tags: Tags::new(),
    };
    Stored::new(key, snapshot)
}
