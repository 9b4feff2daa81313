//! `sixfold backup status`. What is restorable comes from the bucket; the control plane adds the archivers' reports.
//! The JSON field names are a contract.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Context as _, bail};
use backup::bucket::Store;
use backup::verification::Verification;
use backup::{Index, Time, catalog};
use input::{duration, size};
use registry::{ArchiverStatus, BackupState, Client, VolumeInfo};
use serde::Serialize;

use super::args::StatusArgs;
use crate::output::print_result;

#[derive(Serialize)]
struct Report {
    url: String,
    retention_seconds: Option<u64>,
    volumes: Vec<Volume>,
    /// Why the bucket, or a volume's index, cannot be read.
    errors: Vec<String>,
}

#[derive(Serialize)]
struct Volume {
    name: String,
    id: String,
    /// Oldest first; between two is a gap.
    intervals: Vec<Interval>,
    latest_time: Option<String>,
    lag_seconds: Option<u64>,
    stored_bytes: u64,
    images: usize,
    snapshots: usize,
    archiver: Option<ArchiverStatus>,
    /// The last restore drill.
    verification: Option<Drill>,
}

#[derive(Serialize)]
struct Drill {
    time: String,
    passed: bool,
    error: Option<String>,
    last_passed_time: Option<String>,
}

#[derive(Serialize)]
struct Interval {
    from_time: Option<String>,
    to_time: Option<String>,
    from_lsn: String,
    to_lsn: String,
}

pub(super) fn run(args: &StatusArgs) -> anyhow::Result<()> {
    let location = args.source.location()?;
    let url = location.to_string();
    let (mut indexes, mut errors, mut drills) = (Vec::new(), Vec::new(), BTreeMap::new());
    match Store::open(&location).and_then(|bucket| Ok((catalog::indexes(&bucket)?, bucket))) {
        Ok((found, bucket)) => {
            (indexes, errors) = found;
            for index in &indexes {
                match Verification::read(&bucket, index.volume) {
                    Ok(last) => drills.extend(last.map(|last| (index.volume, last))),
                    Err(error) => errors.push(error),
                }
            }
        }
        Err(error) => errors.push(error),
    }
    let is_own =
        |(state, _): &(BackupState, _)| state.config.as_ref().is_some_and(|of| of.url == url);
    let (state, live) = running(args).filter(is_own).unzip();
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
    let is_wanted = |index: &&Index| {
        args.volume.as_ref().is_none_or(|of| *of == index.name || *of == index.volume.to_string())
    };
    let archivers = state.as_ref().map_or(&[][..], |state| &state.archivers);
    let describe = |index: &Index| volume(index, archivers, drills.remove(&index.volume));
    let report = Report {
        volumes: indexes.iter().filter(is_wanted).map(describe).collect(),
        retention_seconds: state.and_then(|state| state.config).map(|of| of.retention_seconds),
        errors: errors.iter().map(|error| format!("{error:#}")).collect(),
        url,
    };
    print_result(&match args.source.json {
        true => serde_json::to_string_pretty(&report).context("plain values")?,
        false => text(&report),
    })?;
    if !report.errors.is_empty() {
        bail!("{}", report.errors.join("\n"));
    }
    Ok(())
}

/// The cluster's view, if there is one that answers.
fn running(args: &StatusArgs) -> Option<(BackupState, Vec<VolumeInfo>)> {
    let control = Client::new(&args.source.cluster.control_address().ok()?);
    Some((control.backup().ok()?, control.volumes().ok()?))
}

fn volume(index: &Index, archivers: &[ArchiverStatus], drill: Option<Verification>) -> Volume {
    let intervals = index.intervals().into_iter().map(|interval| Interval {
        from_time: interval.times.map(|(from, _)| from.to_string()),
        to_time: interval.times.map(|(_, to)| to.to_string()),
        from_lsn: interval.positions.0.to_string(),
        to_lsn: interval.positions.1.to_string(),
    });
    Volume {
        name: index.name.clone(),
        id: index.volume.to_string(),
        intervals: intervals.collect(),
        latest_time: index.latest_time().map(|time| time.to_string()),
        lag_seconds: index
            .latest_time()
            .filter(|_| !registry::is_set_aside(&index.name))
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

fn text(report: &Report) -> String {
    let period = |seconds| duration::format(Duration::from_secs(seconds));
    let kept = report.retention_seconds.map(|seconds| format!(", kept for {}", period(seconds)));
    let mut lines = vec![format!("backups in {}{}", report.url, kept.unwrap_or_default())];
    if report.volumes.is_empty() && report.errors.is_empty() {
        lines.push("no volume has a backup there".to_owned());
    }
    for volume in &report.volumes {
        lines.push(format!("\nvolume {} ({})", volume.name, volume.id));
        let mut line = |label: &str, text: &str| lines.push(format!("  {label:<12}{text}"));
        if volume.intervals.is_empty() {
            line("restorable", if report.errors.is_empty() { "nothing yet" } else { "unknown" });
        }
        for (at, interval) in volume.intervals.iter().enumerate() {
            if at > 0 {
                line("gap", "nothing between these intervals can be restored");
            }
            let positions = format!("LSN {} to {}", interval.from_lsn, interval.to_lsn);
            let times = interval.from_time.as_ref().zip(interval.to_time.as_ref());
            let times = times.map(|(from, to)| format!("{from} to {to}, "));
            line("restorable", &(times.unwrap_or_default() + &positions));
        }
        if let Some(seconds) = volume.lag_seconds {
            line("behind by", &period(seconds));
        }
        let Volume { images, snapshots, .. } = volume;
        let stored = size::format(volume.stored_bytes);
        line("stored", &format!("{stored} (images: {images}, snapshots: {snapshots})"));
        line(
            "verified",
            &match &volume.verification {
                None => "never; see `sixfold backup verify --help`".to_owned(),
                Some(Drill { time, error: None, .. }) => format!("passed at {time}"),
                Some(Drill { time, error: Some(error), .. }) => {
                    format!("FAILED at {time}: {error}")
                }
            },
        );
        let Some(archiver) = &volume.archiver else { continue };
        let image = archiver.image_bytes.map(size::format);
        let image = image.map(|read| format!(", taking an image ({read} so far)"));
        line("archiver", &format!("on node {}{}", archiver.node, image.unwrap_or_default()));
        if let Some(problem) = &archiver.problem {
            line("problem", problem);
        }
    }
    lines.join("\n")
}
