//! Chooses the image and the last record of a restore. It changes nothing, so a target that cannot be reached is
//! refused before a volume exists.

use std::ops::ControlFlow;
use std::sync::Arc;

use anyhow::{Context as _, bail, ensure};
use types::{Lsn, PageKey};

use super::Report;
use super::layered::{Layered, find_end, find_moment};
use super::objects::Objects;
use crate::bucket::Bucket;
use crate::engine::{Engine, Redo};
use crate::format::index::{Image, Index};
use crate::format::root::Root;
use crate::layers;
pub use crate::restore_target::Target;
use crate::time::Time;

/// A restore that the backup can serve.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Plan {
    /// The backup.
    pub index: Index,
    /// The image to start from.
    pub image: Image,
    /// End of the last record to restore.
    pub end: Lsn,
    /// Time of the last commit in the log up to there.
    pub last_commit: Option<Time>,
    /// The number of groups that the new volume needs.
    pub groups: u32,
    /// Its base and log, if the image stands for a series of format 2 or 3.
    pub(super) layered: Option<Arc<Layered>>,
    pub(super) redo: Redo,
    /// The pages of group 0 that [`Engine::restored_page`] changes, if the caller has said so.
    pub(super) settings: Option<Vec<PageKey>>,
}

impl Plan {
    /// Finds the target in the log (rule B6). A backup in format 2 or 3 is read as it is now, even if `index` is older.
    ///
    /// # Errors
    /// When the target is not restorable, or an object that leads to it is missing or corrupt.
    pub fn new(
        bucket: &dyn Bucket,
        index: Index,
        target: &Target,
        engine: Engine,
        report: Report<'_>,
    ) -> anyhow::Result<Plan> {
        let is_series = |image: &Image| image.series().is_some();
        // Only the stored index knows the moments that a step of the clock has made doubtful.
        let may_be_doubtful =
            matches!(target, Target::Time(_)) && index.images.iter().any(is_series);
        let chosen = choose(&index, target).cloned();
        if chosen.as_ref().map_or(may_be_doubtful, is_series) {
            return Plan::layered(bucket, index, target, engine, report);
        }
        let image = chosen.with_context(|| refusal(&index, target))?;
        let (mut end, mut last_commit, mut groups) = (image.start, None, image.groups);
        let (mut groups_seen, mut is_past) = (groups, false);
        let objects = Objects { bucket, index: &index, image: &image };
        objects.log(("searching the log", report), |object| {
            for record in &object.records {
                let (time, at) = (engine.time_of(record, object.archived), record.span.end);
                let is_required = at <= image.consistent;
                let may_end_here = match *target {
                    Target::Time(limit) => {
                        is_past = !is_required && time.is_some_and(|time| time > limit);
                        is_required || time.is_some()
                    }
                    Target::Lsn(limit) => {
                        is_past = at > limit;
                        true
                    }
                    Target::Latest | Target::Snapshot(_) => true,
                };
                if is_past {
                    return Ok(ControlFlow::Break(()));
                }
                let used = record.parts.iter().map(|(group, ..)| group.0.saturating_add(1));
                groups_seen = used.fold(groups_seen, u32::max);
                if may_end_here {
                    (end, last_commit, groups) = (at, time.or(last_commit), groups_seen);
                }
            }
            Ok(ControlFlow::Continue(()))
        })?;
        let is_whole = end >= image.consistent
            && (end == image.end || matches!(target, Target::Time(_) | Target::Lsn(_)));
        ensure!(is_whole, "the log of {bucket} ends at {end}, before where its index says");
        Ok(Plan {
            index,
            image,
            end,
            last_commit,
            groups,
            layered: None,
            redo: Redo::default(),
            settings: None,
        })
    }

    fn layered(
        bucket: &dyn Bucket,
        index: Index,
        target: &Target,
        engine: Engine,
        report: Report<'_>,
    ) -> anyhow::Result<Plan> {
        report("searching the log", 0, 1)?;
        let objects = layers::objects::Objects::new(bucket, index.volume);
        let mut root = objects.root()?;
        if let Target::Time(_) = target {
            objects.find_steps(&mut root)?;
        }
        let current = root.view();
        let Some(mut image) = choose(&current, target).cloned() else {
            if let Target::Time(time) = *target {
                check_not_doubtful(objects, &root, time, engine)?;
            }
            bail!(refusal(&current, target));
        };
        // An archiver that takes over has not got what the last one was still uploading, and a listing may lack objects.
        let known = index.images.last().map_or(Lsn::ZERO, |image| image.end);
        ensure!(
            *target != Target::Latest || known <= image.end,
            "the backup in {bucket} ended at LSN {known} a moment ago, and now at {}; try again",
            image.end
        );
        let Some(number) = image.series() else {
            return Plan::new(bucket, current, target, engine, report);
        };
        let series = root.numbered(number);
        let series = series.with_context(|| format!("an image in {bucket} has no chunks"))?;
        let (end, last_commit) = find_end(objects, (&root, series), target, engine)?;
        let layered = Some(Arc::new(Layered::new(objects, (&root, series), end, &mut image)?));
        let (end, groups) = (end.end, end.groups);
        Ok(Plan {
            index,
            image,
            end,
            last_commit,
            groups,
            layered,
            redo: Redo::default(),
            settings: None,
        })
    }

    /// The same, with the engine that applies records to pages. An eager restore is then faster, because it writes
    /// whole pages instead of the changes to them.
    #[must_use]
    pub fn with_redo(self, redo: Arc<dyn types::Engine>) -> Plan {
        Plan { redo: Redo(Some(redo)), ..self }
    }

    /// The same, with the pages of group 0 that [`Engine::restored_page`] changes. A lazy restore from format 3 can
    /// then give the nodes the backup's page files as they are.
    #[doc(hidden)]
    #[must_use]
    pub fn with_settings(self, pages: Vec<PageKey>) -> Plan {
        Plan { settings: Some(pages), ..self }
    }

    pub(super) fn has_redo(&self) -> bool {
        self.redo.0.is_some()
    }
}

/// The newest image that reaches the target.
fn choose<'a>(index: &'a Index, target: &Target) -> Option<&'a Image> {
    let mut images = index.images.iter().rev();
    match target {
        Target::Latest => images.next(),
        Target::Time(time) => images.find(|image| image.covers(*time)),
        Target::Lsn(at) => images.find(|image| (image.consistent..=image.end).contains(at)),
        Target::Snapshot(name) => index.snapshots.get(name),
    }
}

/// A step of the clock has left a time without one meaning.
#[doc(hidden)]
#[derive(Debug, thiserror::Error)]
#[error(
    "the clock was set back, so {time} does not mean one moment of volume {volume}; choose a position instead, earliest first:{choices}"
)]
pub struct Doubtful {
    time: Time,
    volume: String,
    choices: String,
}

/// Refuses a moment that is not offered although the clock has shown it, and gives the position for each time that it did.
fn check_not_doubtful(
    objects: layers::objects::Objects<'_>,
    root: &Root,
    time: Time,
    engine: Engine,
) -> anyhow::Result<()> {
    let mut choices = String::new();
    for (_, period) in root.periods().iter().filter(|(_, period)| period.covers(time)) {
        let (point, _) = find_moment(objects, (root, period), time, engine)?;
        let (position, from, through) = (point.end, period.from, period.through);
        choices +=
            &format!("\n  --to-lsn {position}  (while the clock went from {from} to {through})");
    }
    ensure!(choices.is_empty(), Doubtful { time, volume: root.base.name.clone(), choices });
    Ok(())
}

fn refusal(index: &Index, target: &Target) -> String {
    let intervals = index.intervals().into_iter();
    let (what, choices): (&str, Vec<String>) = match target {
        Target::Snapshot(_) => ("snapshots", index.snapshots.keys().cloned().collect()),
        Target::Time(_) => {
            let times = intervals.filter_map(|interval| interval.times);
            ("restorable times", times.map(|(from, to)| format!("{from} to {to}")).collect())
        }
        Target::Latest | Target::Lsn(_) => {
            let positions = intervals.map(|interval| interval.positions);
            ("restorable LSNs", positions.map(|(from, to)| format!("{from} to {to}")).collect())
        }
    };
    if choices.is_empty() && index.images.is_empty() && !index.snapshots.is_empty() {
        let names = Vec::from_iter(index.snapshots.keys().cloned()).join(", ");
        return format!(
            "the backup of volume {} has no {what}, only snapshots ({names}); give --snapshot",
            index.name
        );
    }
    let choices = match choices.is_empty() {
        true => format!("it has no {what} yet"),
        false => format!("its {what} are {}", choices.join(", ")),
    };
    let is_ahead = matches!(target, Target::Time(time) if Some(*time) > index.latest_time());
    let advice = if is_ahead {
        "; a running backup is a few seconds behind, and without a target a restore has all that was archived"
    } else {
        ""
    };
    format!("the backup of volume {} cannot restore {target}: {choices}{advice}", index.name)
}
