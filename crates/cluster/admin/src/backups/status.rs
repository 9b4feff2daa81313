//! The state of a backup. What is restorable comes from the bucket; the control plane adds the archivers' reports.
//! The JSON field names are a contract.

use std::collections::{BTreeMap, BTreeSet};

use backup::bucket::{Hazards, Store};
use backup::history::{History, tenures};
use backup::verification::Verification;
use backup::{Index, Location, Time, catalog};
use registry::{ArchiverStatus, BackupState, Client, NameSuffix};
use serde::Serialize;
use types::VolumeId;

use super::current::{lasting_reports, missing_backups, refresh};
use crate::names::known;

/// The backups at one location.
#[derive(Debug, Serialize)]
#[non_exhaustive]
pub struct Report {
    /// The location.
    pub url: String,
    /// The retention, if the cluster backs up there.
    pub retention_seconds: Option<u64>,
    /// Each volume's backup.
    pub volumes: Vec<Volume>,
    /// What can be restored under each name, whichever volume had it.
    pub names: Vec<Name>,
    /// Why the bucket, or a volume's index, cannot be read or cannot be trusted.
    pub errors: Vec<String>,
    /// Each backup that makes no progress, or whose last restore drill has failed.
    pub failures: Vec<String>,
    /// What should be changed about the bucket or its credentials.
    pub warnings: Vec<String>,
}

/// The history of a name.
#[derive(Debug, Serialize)]
#[non_exhaustive]
pub struct Name {
    /// The name.
    pub name: String,
    /// Its retention, if a volume of the cluster that backs up here has it.
    pub retention_seconds: Option<u64>,
    /// Oldest first.
    pub periods: Vec<Period>,
}

/// Moments that can be restored under a name, without a gap.
#[derive(Debug, Serialize)]
#[non_exhaustive]
pub struct Period {
    /// The first.
    pub from_time: String,
    /// The last.
    pub to_time: String,
    /// The id of the volume that had the name.
    pub volume: String,
}

/// One volume's backup.
#[derive(Debug, Serialize)]
#[non_exhaustive]
pub struct Volume {
    /// The volume's name.
    pub name: String,
    /// Its id.
    pub id: String,
    /// Whether the cluster that backs up here has no such volume: it was deleted, or was another cluster's.
    pub deleted: bool,
    /// Oldest first; between two is a gap.
    pub intervals: Vec<Interval>,
    /// The last restorable moment.
    pub latest_time: Option<String>,
    /// How old that is, unless the volume is deleted or set aside.
    pub lag_seconds: Option<u64>,
    /// Its size in the bucket.
    pub stored_bytes: u64,
    /// Its number of images: complete sets of pages, which share those that have not changed.
    pub images: usize,
    /// Its number of snapshots.
    pub snapshots: usize,
    /// What its archiver reports.
    pub archiver: Option<ArchiverStatus>,
    /// The last restore drill.
    pub verification: Option<Drill>,
}

/// The result of a restore drill.
#[derive(Debug, Serialize)]
#[non_exhaustive]
pub struct Drill {
    /// When it ended.
    pub time: String,
    /// Whether it passed.
    pub passed: bool,
    /// Why not.
    pub error: Option<String>,
    /// When one last passed.
    pub last_passed_time: Option<String>,
}

/// A period without a gap that can be restored.
#[derive(Debug, Serialize)]
#[non_exhaustive]
pub struct Interval {
    /// Its first moment.
    pub from_time: Option<String>,
    /// Its last moment.
    pub to_time: Option<String>,
    /// Its first position.
    pub from_lsn: String,
    /// Its last position.
    pub to_lsn: String,
}

/// The backups at a location, or only those of the volumes with this name or id. It needs no cluster.
#[must_use]
pub fn status(control: Option<&Client>, location: &Location, only: Option<&str>) -> Report {
    let url = location.to_string();
    let is_own =
        |(state, _): &(BackupState, _)| state.config.as_ref().is_some_and(|of| of.url == url);
    let running = control
        .and_then(|control| Some((control.backup().ok()?, control.volumes_in_brief().ok()?)));
    let (mut state, live) = running.filter(is_own).unzip();
    let (mut indexes, mut errors) = (Vec::new(), Vec::new());
    let mut recorded = Vec::new();
    let (mut drills, mut images) = (BTreeMap::new(), BTreeMap::new());
    let mut hazards = Hazards::default();
    match Store::open(location).and_then(|bucket| Ok((catalog::indexes(&bucket)?, bucket))) {
        Ok((found, bucket)) => {
            (indexes, errors) = found;
            match tenures(&bucket, known(control, &bucket)) {
                Ok(all) => recorded = all,
                Err(error) => errors.push(error),
            }
            if let Some((control, state)) = control.zip(state.as_mut()) {
                errors.extend(missing_backups(control, &bucket, &state.archivers));
                refresh(control, &bucket, &mut indexes, &state.archivers);
                // Writing those indexes may have shown that objects are missing.
                let backed_up = indexes.iter().map(|index| index.volume);
                let is_live = |id: &VolumeId| live.iter().flatten().any(|volume| volume.id == *id);
                let expected = Vec::from_iter(backed_up.filter(is_live));
                if let Some(archivers) = lasting_reports(control, &expected) {
                    state.archivers = archivers;
                }
            }
            for index in &indexes {
                images.extend(
                    catalog::image_count(&bucket, index.volume).map(|count| (index.volume, count)),
                );
                match Verification::read(&bucket, index.volume) {
                    Ok(last) => drills.extend(last.map(|last| (index.volume, last))),
                    Err(error) => errors.push(error),
                }
            }
            let found = Hazards::find(&bucket, &indexes.iter().collect::<Vec<_>>());
            hazards = found.map_err(|error| errors.push(error)).unwrap_or_default();
        }
        Err(error) => errors.push(error),
    }
    let retentions =
        control.and_then(|control| control.backup_retentions().ok()).unwrap_or_default();
    let ids: Option<Vec<_>> = live.as_ref().map(|all| all.iter().map(|volume| volume.id).collect());
    let retention = |name: &str| {
        let config = state.as_ref()?.config.as_ref()?;
        live.as_ref()?.iter().find(|volume| volume.name == name)?;
        Some(retentions.get(name).copied().unwrap_or(config.retention_seconds))
    };
    let history = History::new(recorded, indexes);
    let (names, mut indexes) = (names(&history, only, retention), history.indexes);
    let live = live.into_iter().flatten();
    for volume in live.filter(|of| of.initialized && !registry::is_temporary(&of.name)) {
        match indexes.iter_mut().find(|index| index.volume == volume.id) {
            // The index learns of a rewind a few seconds later.
            Some(index) => index.name = volume.name,
            None => {
                indexes.push(Index { volume: volume.id, name: volume.name, ..Index::default() })
            }
        }
    }
    let is_wanted =
        |index: &&Index| only.is_none_or(|of| of == index.name || of == index.volume.to_string());
    let archivers = state.as_ref().map_or(&[][..], |state| &state.archivers);
    let describe = |index: &Index| {
        let deleted = ids.as_ref().is_some_and(|ids| !ids.contains(&index.volume));
        let described = volume(index, deleted, archivers, drills.remove(&index.volume));
        Volume { images: images.remove(&index.volume).unwrap_or(described.images), ..described }
    };
    let volumes: Vec<Volume> = indexes.iter().filter(is_wanted).map(describe).collect();
    let report = Report {
        failures: volumes.iter().flat_map(|volume| failures(volume, state.is_some())).collect(),
        volumes,
        retention_seconds: state.and_then(|state| state.config).map(|of| of.retention_seconds),
        errors: errors.iter().map(|error| format!("{error:#}")).collect(),
        names,
        warnings: Vec::new(),
        url,
    };
    with_hazards(report, hazards)
}

/// `is_running` says that the cluster backs up to this location.
fn failures(volume: &Volume, is_running: bool) -> impl Iterator<Item = String> {
    let name = &volume.name;
    let needs_archiver = is_running && !volume.deleted && !volume.intervals.is_empty();
    let problem = match &volume.archiver {
        Some(archiver) => archiver.problem.as_deref(),
        None => needs_archiver.then_some("it has no storage node to run on; see `sixfold doctor`"),
    };
    let problem =
        problem.map(|why| format!("the backup of volume {name} makes no progress: {why}"));
    // No drill follows that could clear the failure of a volume that is deleted or set aside.
    let drill =
        volume.verification.as_ref().filter(|_| !volume.deleted && !registry::is_set_aside(name));
    let drill = drill.and_then(|drill| drill.error.as_ref()).map(|why| {
        format!(
            "the last restore drill of volume {name} has failed: {why}; correct that, and run `sixfold backup verify --volume {name}`"
        )
    });
    problem.into_iter().chain(drill)
}

/// A backup that its bucket endangers has no restorable moments.
fn with_hazards(mut report: Report, hazards: Hazards) -> Report {
    for volume in &mut report.volumes {
        let lost = hazards.lost.iter().find(|(id, _)| id.to_string() == volume.id);
        report.errors.extend(lost.map(|(_, why)| why.clone()));
        if lost.is_some() || !hazards.dangers.is_empty() {
            (volume.intervals, volume.latest_time, volume.lag_seconds) = (Vec::new(), None, None);
            for name in &mut report.names {
                name.periods.retain(|period| period.volume != volume.id);
            }
        }
    }
    if !hazards.dangers.is_empty() {
        // Also those of volumes that are not listed.
        report.names.iter_mut().for_each(|name| name.periods.clear());
    }
    report.errors.extend(hazards.dangers);
    report.warnings.extend(hazards.warnings);
    report
}

fn names(
    history: &History,
    only: Option<&str>,
    retention: impl Fn(&str) -> Option<u64>,
) -> Vec<Name> {
    let indexed = history.indexes.iter().map(|index| NameSuffix::split(&index.name).0);
    let mut all: BTreeSet<&str> =
        history.tenures.iter().map(|of| of.name.as_str()).chain(indexed).collect();
    all.retain(|name| only.is_none_or(|only| only == *name));
    let describe = |name: &str| {
        let periods = history.of(name).periods().into_iter().map(|period| Period {
            from_time: period.from.to_string(),
            to_time: period.through.to_string(),
            volume: period.volume.to_string(),
        });
        Name {
            name: name.to_owned(),
            retention_seconds: retention(name),
            periods: periods.collect(),
        }
    };
    let names = all.into_iter().map(describe);
    names.filter(|name| name.retention_seconds.is_some() || !name.periods.is_empty()).collect()
}

fn volume(
    index: &Index,
    deleted: bool,
    archivers: &[ArchiverStatus],
    drill: Option<Verification>,
) -> Volume {
    let intervals = index.intervals().into_iter().map(|interval| Interval {
        from_time: interval.times.map(|(from, _)| from.to_string()),
        to_time: interval.times.map(|(_, to)| to.to_string()),
        from_lsn: interval.positions.0.to_string(),
        to_lsn: interval.positions.1.to_string(),
    });
    Volume {
        name: index.name.clone(),
        id: index.volume.to_string(),
        deleted,
        intervals: intervals.collect(),
        latest_time: index.latest_time().map(|time| time.to_string()),
        lag_seconds: index
            .latest_time()
            .filter(|_| !deleted && !registry::is_set_aside(&index.name))
            .map(|time| Time::now().since(time).as_secs()),
        stored_bytes: index.stored_bytes(),
        images: index.images.len(),
        snapshots: index.snapshots.len(),
        archiver: archivers.iter().find(|status| status.volume == index.volume).cloned(),
        verification: drill.map(|last| Drill {
            time: last.time.to_string(),
            passed: last.error.is_none(),
            error: last.error,
            last_passed_time: last.passed.map(|time| time.to_string()),
        }),
    }
}
