//! `sixfold backup status`.

use std::time::Duration;

use admin::backups::{Drill, Period, Report, Volume, status};
use anyhow::ensure;
use input::{duration, plural, size};
use registry::Client;

use super::args::StatusArgs;
use crate::output::print_result;

pub(super) fn run(args: &StatusArgs) -> anyhow::Result<()> {
    let location = args.source.location()?;
    let control = args.source.cluster.control_address().ok().map(|address| Client::new(&address));
    let report = status(control.as_ref(), &location, args.volume.given());
    print_result(&if args.source.json {
        serde_json::to_string_pretty(&report)?
    } else {
        text(&report)
    })?;
    let failures = [report.errors, report.failures].concat();
    ensure!(failures.is_empty(), "{}", failures.join("\n"));
    Ok(())
}

fn text(report: &Report) -> String {
    let period = |seconds| duration::in_days(Duration::from_secs(seconds));
    let kept = report
        .retention_seconds
        .map(|seconds| format!(", kept for {} by default", period(seconds)));
    let mut lines = vec![format!("backups in {}{}", report.url, kept.unwrap_or_default())];
    lines.extend(report.warnings.iter().map(|warning| format!("warning: {warning}")));
    if report.volumes.is_empty() && report.errors.is_empty() {
        lines.push("no volume has a backup there".to_owned());
    }
    for name in &report.names {
        let own =
            name.retention_seconds.filter(|_| name.retention_seconds != report.retention_seconds);
        let is_obvious =
            |id: &String| report.volumes.iter().any(|of| of.id == *id && of.name == name.name);
        let has_history = name
            .periods
            .iter()
            .any(|of| of.volume != name.periods[0].volume || !is_obvious(&of.volume));
        if own.is_some() || has_history {
            let kept = own.map(|seconds| format!(", kept for {}", period(seconds)));
            lines.push(format!("\nname {}{}", name.name, kept.unwrap_or_default()));
            lines.extend(name.periods.iter().map(
                |Period { from_time, to_time, volume, .. }| {
                    format!("  restorable  {from_time} to {to_time}, from volume {volume}")
                },
            ));
        }
    }
    for volume in &report.volumes {
        lines.push(format!("\nvolume {} ({})", volume.name, volume.id));
        let mut line = |label: &str, text: &str| lines.push(format!("  {label:<12}{text}"));
        if volume.deleted {
            line("state", "deleted, or not a volume of this installation");
            line("expires", "never; see `sixfold backup delete --help`");
        }
        if volume.intervals.is_empty() {
            let nothing = if volume.deleted { "no moments" } else { "nothing yet" };
            line("restorable", if report.errors.is_empty() { nothing } else { "unknown" });
        }
        for (at, interval) in volume.intervals.iter().enumerate() {
            if let Some(before) = volume.intervals[..at].last() {
                // The log goes on across a step of the clock.
                let has_log = [&before.to_lsn, &before.from_lsn].contains(&&interval.from_lsn);
                let what = if has_log { "no time" } else { "nothing" };
                line("gap", &format!("{what} between these intervals can be restored"));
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
        let stored = format!(
            "{stored} in {}, the log and {}",
            plural(images, "base backup"),
            plural(snapshots, "snapshot")
        );
        let is_unread = volume.stored_bytes == 0 && !report.errors.is_empty();
        line("stored", if is_unread { "unknown" } else { &stored });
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
        let image = image.map(|read| format!(", taking a base backup ({read} so far)"));
        line("archiver", &format!("on node {}{}", archiver.node, image.unwrap_or_default()));
        if archiver.held_bytes > 0 && archiver.problem.is_some() {
            line("waiting", &format!("{} of log, on that node", size::format(archiver.held_bytes)));
        }
        if let Some(problem) = &archiver.problem {
            line("problem", problem);
        }
        archiver.warnings.iter().for_each(|warning| line("warning", warning));
    }
    lines.join("\n")
}
