//! Finds the backup that has a restore's target, and waits while a running backup has not reached it yet.

use std::time::{Duration, Instant};

use anyhow::{Context as _, bail, ensure};
use backup::{Bucket, Index, Target, Time, catalog};
use input::{duration, size};
use registry::{ArchiverStatus, Client};

use crate::Progress;
use crate::names::holder_for;
use crate::reminder::Reminder;
use crate::volumes::live_volume;

/// A backup of another cluster that is further behind is taken to have ended, or to be idle.
const RUNNING_WITHIN: Duration = Duration::from_secs(10);
/// A backup of this cluster that makes no progress for so long is given up.
const STALLED_AFTER: Duration = Duration::from_secs(60);
/// A target that is further ahead of this host's clock is not waited for.
const CLOCK_SKEW_MAX: Duration = Duration::from_secs(5);
const POLL_EVERY: Duration = Duration::from_millis(150);
const REPORT_EVERY: Duration = Duration::from_secs(5);

/// The index to restore `target` from. It may still lack the target, which the plan then explains.
pub fn index_for(
    bucket: &dyn Bucket,
    control: Option<&Client>,
    volume: &str,
    target: &Target,
    progress: &dyn Progress,
) -> anyhow::Result<Index> {
    let holder = holder_for(control, bucket, volume, target)?.map(|id| id.to_string());
    let volume = holder.as_deref().unwrap_or(volume);
    let live = control.and_then(|control| live_volume(control, bucket, volume));
    let runs = live.as_ref().is_some_and(|live| !registry::is_set_aside(&live.name));
    let (asked, mut told) = (Time::now(), None::<Instant>);
    let mut last = (Instant::now(), String::new());
    let mut reminder = live.as_ref().map(|live| Reminder::new(control, live.id));
    if *target == Target::Latest {
        // It is behind in any case, and can catch up while its index is read.
        reminder.iter_mut().for_each(Reminder::send);
    }
    loop {
        let index = match &live {
            None => catalog::find(bucket, volume)?,
            Some(live) => catalog::newest_index(bucket, live.id)?.unwrap_or_else(|| Index {
                volume: live.id,
                name: live.name.clone(),
                ..Index::default()
            }),
        };
        if !is_behind(&index, target, asked) {
            let is_future =
                matches!(*target, Target::Time(time) if index.latest_time() < Some(time));
            ensure!(
                !is_future,
                "cannot restore {target}, which is in the future; check its zone, or give no target for the latest point"
            );
            return Ok(index);
        }
        reminder.iter_mut().for_each(Reminder::send);
        let is_recent = |latest| Time::now().since(latest) < RUNNING_WITHIN;
        let archiver =
            control.filter(|_| live.is_some()).and_then(|control| archiver(control, &index));
        // A volume that is set aside gains no moments, but its backup may still lack its pages or its last commits.
        let is_unfinished = live.is_some() && !has_everything(&index, archiver.as_ref());
        if !runs && !is_unfinished && !index.latest_time().is_some_and(is_recent) {
            if let Some(latest) = index.latest_time().filter(|_| *target == Target::Latest) {
                let age = duration::format(Duration::from_secs(asked.since(latest).as_secs()));
                progress.say(&format!("the backup ends at {latest}, {age} ago"));
            }
            return Ok(index);
        }
        let state = state(&index, archiver.as_ref());
        if state != last.1 {
            last = (Instant::now(), state);
        }
        let problem = archiver.and_then(|archiver| archiver.problem);
        let state = problem.map_or(last.1.clone(), |problem| format!("{}; {problem}", last.1));
        if last.0.elapsed() > STALLED_AFTER {
            let end = index.images.last().map(|image| image.end);
            let end = end.with_context(|| format!("the backup makes no progress: {state}"))?;
            bail!(
                "the backup makes no progress: {state}. To restore what it has, use --to-lsn {end}"
            );
        }
        if told.is_none_or(|at| at.elapsed() >= REPORT_EVERY) {
            progress.say(&format!("waiting for the backup to reach {target}: {state}"));
            told = Some(Instant::now());
        }
        ensure!(!progress.is_cancelled(), "interrupted");
        std::thread::sleep(POLL_EVERY);
    }
}

/// Whether the backup would have more for this target if it caught up with the moment `asked`.
fn is_behind(index: &Index, target: &Target, asked: Time) -> bool {
    let lacks = |time| index.latest_time() < Some(time);
    match *target {
        Target::Latest => lacks(asked),
        Target::Time(time) => lacks(time) && time <= asked.plus(CLOCK_SKEW_MAX),
        Target::Lsn(at) => lacks(asked) && index.images.last().is_none_or(|image| image.end < at),
        _ => false,
    }
}

/// Whether the index has all that the archiver has seen on the storage nodes.
fn has_everything(index: &Index, archiver: Option<&ArchiverStatus>) -> bool {
    index.images.last().zip(archiver).is_some_and(|(image, archiver)| {
        archiver.lag_bytes == 0
            && archiver.reaches_bucket != Some(false)
            && archiver.unannounced_in.is_none()
            && archiver.archived_lsn.is_none_or(|archived| archived <= image.end.0)
    })
}

fn archiver(control: &Client, index: &Index) -> Option<ArchiverStatus> {
    control.backup().ok()?.archivers.into_iter().find(|status| status.volume == index.volume)
}

/// How far the backup is; it changes whenever there is progress.
fn state(index: &Index, archiver: Option<&ArchiverStatus>) -> String {
    let reached = match (index.latest_time(), index.images.last()) {
        (Some(time), Some(image)) => format!("it is at {time}, LSN {}", image.end),
        _ => "nothing is restorable yet".to_owned(),
    };
    match archiver.and_then(|archiver| archiver.image_bytes) {
        Some(bytes) => format!("{reached}, taking an image ({} so far)", size::format(bytes)),
        None => reached,
    }
}

#[cfg(test)]
mod tests {
    use backup::format::index::Image;
    use types::Lsn;

    use super::*;

    #[test]
    fn a_backup_without_its_base_or_its_last_log_is_unfinished() {
        let mut index = Index::default();
        let mut archiver = ArchiverStatus::new(index.volume, "a1".parse().expect("a name"));
        assert!(!has_everything(&index, Some(&archiver)));
        index.images.push(Image { end: Lsn(7), ..Image::default() });
        for (archived, lag_bytes, is_finished) in [(7, 0, true), (7, 1, false), (9, 0, false)] {
            (archiver.archived_lsn, archiver.lag_bytes) = (Some(archived), lag_bytes);
            assert_eq!(has_everything(&index, Some(&archiver)), is_finished);
        }
    }
}
