//! The index of formats 2 and 3. Everything else is found from it, and writing it is what makes a change count (rule B4).

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::time::Duration;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use types::Lsn;

use super::fields::{FormatError, check};
use super::id::Id;
use super::index::{Image, Index};
use super::log_table::{LogRef, LogTable, Point};
use super::manifest::Run;
use super::periods::{Period, offered};
use super::series::{Milestone, Series};
use crate::time::Time;

/// Milestones within one retention period. Moments stay restorable for that much longer.
const MILESTONES: u32 = 32;

/// A point that is kept whatever the retention.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Snapshot {
    /// The number of its series.
    pub series: u64,
    /// Where it ends.
    pub point: Point,
    /// When it was taken.
    pub time: Time,
    /// The latest commit time up to there; zero if none is known.
    pub committed: Time,
    /// In format 3, where the log begins that its point needs.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub replay: Option<Point>,
}

/// Where the newest objects begin, which are looked for in the bucket before an index is written (rule `look-before-publishing`).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Recent {
    /// The number of the first log object.
    pub log: u64,
    /// The lowest name of a save or of a table's page.
    pub objects: Id,
}

/// The last time that the location was found to have lost objects.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Loss {
    /// The `steady` clock then.
    pub steady: Time,
    /// What was missing.
    pub what: String,
}

/// See the module's description.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Root {
    /// The volume's description, the numbering of its log, and the images and snapshots that remain of format 1.
    pub base: Index,
    /// Its number within its generation.
    pub number: u64,
    /// Objects that this index does not need may be deleted from now on, unless they are pinned (rule B14).
    pub swept: Id,
    /// The log objects.
    pub log: LogTable,
    /// Oldest first. Only the last one gets new saves.
    pub series: Vec<Series>,
    /// The snapshots, by name.
    pub snapshots: BTreeMap<String, Snapshot>,
    /// False if its archiver was of a release that did not record steps of the clock.
    #[serde(default)]
    pub knows_steps: bool,
    /// `None` if its archiver did not look for its objects.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub recent: Option<Recent>,
    /// `None` if nothing was ever found missing.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub loss: Option<Loss>,
}

impl Root {
    /// Its name.
    #[must_use]
    pub fn id(&self) -> Id {
        Id { generation: self.base.generation, number: self.number }
    }

    /// Reads an object's content.
    ///
    /// # Errors
    /// When it is malformed.
    pub fn decode(content: Bytes) -> Result<Root, FormatError> {
        let root: Root = serde_json::from_slice(&content)
            .map_err(|_| FormatError::Malformed("it is not an index"))?;
        root.base.check()?;
        for series in &root.series {
            let is_within = |point: Point| {
                point.record < point.end
                    && point.end <= series.last.end
                    && point.next_log <= series.last.next_log
            };
            let points = series.first.into_iter().chain([series.cut, series.last]);
            let mut points =
                points.chain(root.snapshot_points(series)).chain(series.clock.points());
            let replays = root.snapshots.values().filter(|of| of.series == series.number);
            let mut replays = replays.filter_map(|of| of.replay).chain([series.log_start()]);
            check(replays.all(is_within), "a series' log begins after its end")?;
            let is_ordered = points.all(is_within) && series.last.next_log <= root.base.next_log;
            check(is_ordered, "a series' positions disagree")?;
        }
        let is_known = |snapshot: &Snapshot| root.numbered(snapshot.series).is_some();
        check(root.snapshots.values().all(is_known), "a snapshot has no series")?;
        Ok(root)
    }

    /// Whether it has format 3. It then never has an earlier one again, because the last series is never dropped.
    #[must_use]
    pub fn has_saves(&self) -> bool {
        self.series.iter().any(|series| series.saves.is_some())
    }

    /// The stretches of log that its series and their snapshots need. They may overlap.
    #[must_use]
    pub fn needed_log(&self) -> Vec<Range<Point>> {
        let series = self.series.iter().map(|series| series.log_start()..series.last);
        let snapshots = self.snapshots.values().filter_map(|of| Some(of.replay?..of.point));
        series.chain(snapshots).collect()
    }

    /// The numbers of those log objects.
    #[must_use]
    pub fn needed_log_numbers(&self) -> Vec<Range<u64>> {
        self.needed_log().iter().map(|log| log.start.next_log..log.end.next_log).collect()
    }

    /// The series with this number.
    #[must_use]
    pub fn numbered(&self, number: u64) -> Option<&Series> {
        self.series.iter().find(|series| series.number == number)
    }

    /// Where the snapshots of a series end.
    pub fn snapshot_points(&self, series: &Series) -> impl Iterator<Item = Point> {
        let number = series.number;
        let own = self.snapshots.values().filter(move |snapshot| snapshot.series == number);
        own.map(|snapshot| snapshot.point)
    }

    /// Whether there is a snapshot of this name, in either format.
    #[must_use]
    pub fn has_snapshot(&self, name: &str) -> bool {
        self.snapshots.contains_key(name) || self.base.snapshots.contains_key(name)
    }

    /// The names of its snapshots, in either format.
    #[must_use]
    pub fn snapshot_names(&self) -> BTreeSet<String> {
        self.snapshots.keys().chain(self.base.snapshots.keys()).cloned().collect()
    }

    /// Adds the next log object to every open series.
    pub fn append(&mut self, log: LogRef) {
        self.base.next_log = log.point.next_log;
        self.log.recent.push(log);
        for series in self.series.iter_mut().filter(|series| series.is_open()) {
            if self.knows_steps {
                series.append(&log, self.base.steady);
            } else {
                series.last = log.point;
                series.through = series.through.max(log.through);
                series.committed = series.committed.max(log.committed);
            }
        }
    }

    /// Its log has every commit that was acknowledged before this moment.
    pub(crate) fn vouch(&mut self, through: Time) {
        for series in self.series.iter_mut().filter(|series| series.is_open()) {
            series.vouch(through, self.base.steady);
        }
    }

    /// The clock was stepped after the last commit in its log. Its moments go on with `from`.
    pub(crate) fn step(&mut self, from: Time) {
        for series in self.series.iter_mut().filter(|series| series.is_open()) {
            series.step(series.last, from, self.base.steady);
        }
    }

    /// The periods of all series, oldest first, each with the number of its series.
    #[must_use]
    pub fn periods(&self) -> Vec<(u64, Period)> {
        let of = |series: &Series| Vec::from_iter(series.periods().map(|one| (series.number, one)));
        self.series.iter().flat_map(of).collect()
    }

    /// What it restores, as an index of format 1 would say it. A series appears as an image without chunks, whose
    /// empty range of chunks is at the series' number. After a step of the clock it appears as several, and the last one has
    /// its present `through` even if that moment is not offered.
    #[must_use]
    pub fn view(&self) -> Index {
        let mut index = self.base.clone();
        let image = |series: &Series, first: Point, last: Point| Image {
            chunks: series.number..series.number,
            log: first.next_log..last.next_log,
            groups: last.groups,
            start_record: first.record,
            start: first.end,
            consistent: first.end,
            end_record: last.record,
            end: last.end,
            watermark: first.watermark,
            from: series.from,
            through: series.through,
            committed: series.committed,
            open: series.is_open(),
            page_bytes: series.page_bytes(),
            stored_bytes: self.stored_bytes(series),
            ..Image::default()
        };
        let periods = self.periods();
        for series in &self.series {
            let Some(mut first) = series.first else { continue };
            let mut images: Vec<Image> = Vec::new();
            for (at, (_, period)) in
                periods.iter().enumerate().filter(|(_, of)| of.0 == series.number)
            {
                let positions = Image { open: false, ..image(series, first, period.last) };
                for (from, through) in offered(&periods, at) {
                    images.push(Image { from, through, ..positions.clone() });
                    first = period.last;
                }
            }
            let is_present =
                |last: &Image| (last.end, last.through) == (series.last.end, series.through);
            if !images.last().is_some_and(is_present) {
                let from = series.from.max(Time(series.through.0.saturating_add(1)));
                images.push(Image { from, ..image(series, first, series.last) });
            }
            images.last_mut().into_iter().for_each(|last| last.open = series.is_open());
            index.images.extend(images);
        }
        for (name, Snapshot { series, point, time, .. }) in &self.snapshots {
            let Some(series) = self.numbered(*series) else { continue };
            let image = image(series, *point, *point);
            index.snapshots.insert(name.clone(), Image { through: *time, open: false, ..image });
        }
        index
    }

    fn stored_bytes(&self, series: &Series) -> u64 {
        let numbers = series.log_start().next_log..series.last.next_log;
        let pages = self.log.pages.iter().filter(|page| numbers.contains(&page.numbers.start));
        let recent = self.log.recent.iter().filter(|log| numbers.contains(&log.number()));
        let eras = series.groups.iter().flat_map(|group| &group.eras).map(|era| era.stored);
        let fresh = series.groups.iter().flat_map(|group| &group.fresh).map(Run::stored);
        let log = pages.map(|page| page.stored).chain(recent.map(|log| log.stored));
        let first = series.first.map_or(Lsn::MAX, |first| first.end);
        let saves = series.saves.as_ref().map_or(0, |saves| saves.stored_bytes(first));
        log.chain(eras).chain(fresh).fold(saves, u64::saturating_add)
    }

    /// Drops what restores nothing within `retention`, by the clock and by `base.steady` (rule B12); never the newest
    /// point. The archiver has run for `elapsed` since the last call.
    pub fn expire(&mut self, now: Time, elapsed: Duration, retention: Duration) {
        let steady = self.base.steady;
        // A time that lies in the future is from a wrong clock.
        let is_old = |time: Time, then: Time| {
            steady.since(then) > retention && (now.since(time) > retention || time > now)
        };
        let newest = self.series.iter().rposition(|series| series.first.is_some());
        for (at, series) in self.series.iter_mut().enumerate() {
            let has_passed = |closed| is_old(series.through, closed);
            if Some(at) < newest && series.closed.is_some_and(has_passed) {
                (series.first, series.milestones) = (None, Vec::new());
            }
            let through = series.through;
            let is_passed = |next: &&Milestone| {
                (next.time <= through || series.has_stepped_since(next))
                    && is_old(next.time, next.steady)
            };
            let passed = series.milestones.iter().take_while(is_passed).count();
            let first = series.milestones.drain(..passed).next_back();
            first.iter().for_each(|first| series.begin_at(first));
            series.limit_steps();
            let (point, time) = (series.last, through.max(series.committed));
            let is_due = series.milestones.last().is_none_or(|last| {
                last.time != time && steady.since(last.steady) >= retention / MILESTONES
            });
            if is_due && series.is_open() && series.has_moments() && time > series.from {
                series.milestones.push(Milestone { point, time, steady, replay: series.replay() });
            }
        }
        for image in &mut self.base.images {
            image.closed_ms = image.closed_ms.saturating_add(elapsed.as_millis() as u64);
        }
        if newest.is_some() {
            self.base.images.retain(|image| {
                now.since(image.through).min(Duration::from_millis(image.closed_ms)) <= retention
            });
        }
        self.drop_unused();
    }

    /// Forgets the series, saves, eras and log objects that neither retention nor a snapshot keeps.
    fn drop_unused(&mut self) {
        // The last series stays, so that its number is not given again.
        let last = self.series.last().map(|series| series.number);
        for mut series in std::mem::take(&mut self.series) {
            let kept: Vec<Lsn> = self.snapshot_points(&series).map(|point| point.end).collect();
            if !series.is_retained() && kept.is_empty() && Some(series.number) != last {
                continue;
            }
            let first = series.first.map_or(Lsn::ZERO, |first| first.end);
            let first = series.is_retained().then_some(first);
            if let Some(saves) = &mut series.saves {
                saves.keep(first, &kept);
            }
            let mut groups = std::mem::take(&mut series.groups);
            for group in &mut groups {
                group.eras.retain(|era| {
                    era.to == Lsn::MAX
                        || series.retains(era)
                        || kept.iter().any(|end| era.has(*end))
                });
            }
            self.series.push(Series { groups, ..series });
        }
        let used = self.needed_log_numbers();
        let is_used = |from, to| used.iter().any(|used| used.start.max(from) < used.end.min(to));
        self.log.pages.retain(|page| is_used(page.numbers.start, page.numbers.end));
        self.log.recent.retain(|log| is_used(log.number(), log.point.next_log));
        let images = self.base.images.iter().chain(self.base.snapshots.values());
        let starts = images.map(|image| image.log.start).chain(used.iter().map(|used| used.start));
        let first = starts.min().unwrap_or(self.base.next_log);
        if let Some((&writer, _)) = self.base.log_generations.range(..=first).next_back() {
            self.base.log_generations = self.base.log_generations.split_off(&writer);
        }
    }
}
