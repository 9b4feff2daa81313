//! `sixfold backup status`.

use std::time::Duration;

use admin::backups::{Drill, Report, Volume, status};
use anyhow::ensure;
use input::{duration, size};
use registry::Client;

use super::args::StatusArgs;
use crate::output::print_result;

pub(super) fn run(args: &StatusArgs) -> anyhow::Result<()> {
    let location = args.source.location()?;
    let control = args.source.cluster.control_address().ok().map(|address| Client::new(&address));
    let report = status(control.as_ref(), &location, args.volume.as_deref());
    print_result(&if args.source.json {
        serde_json::to_string_pretty(&report)?
    } else {
        text(&report)
    })?;
    ensure!(report.errors.is_empty(), "{}", report.errors.join("\n"));
    Ok(())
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
        if volume.deleted {
            line("state", "deleted, or not a volume of this installation");
        }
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
