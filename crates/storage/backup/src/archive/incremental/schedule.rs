//! Which task is due, and what its result changes. Pure.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use types::GroupId;

use super::collect::Collect;
use super::compact::{self, Compact, CompactDone};
use super::coordinator::Coordinator;
use super::cut::{Cut, CutDone};
use super::space::HeldLogLost;
use super::start::describe;
use super::task::{Done, Lane, Outcome, Polled, Publish, Task, Work};
use super::tuning::{
    IDLE_EVERY, POLL_DIRECTORY_EVERY, QUIET_AFTER, REQUEST_WAITS, RETRY_AFTER, RETRY_AFTER_MAX,
    UNCUT_OBJECTS_MAX, UPLOADS_MAX,
};
use crate::bucket::Bucket;
use crate::format::id::{Id, Kind};
use crate::format::root::Root;
use crate::format::series::{Group, Series};
use crate::layers::log::unlisted_keys;
use crate::layers::objects::{Names, Superseded, is_damage};
use crate::source::Cluster;
use crate::time::Time;

/// Log objects up to this size are kept until they are cut, which saves a request for each; and the size of them all.
const CACHED_BYTES_MAX: usize = 16 << 10;
const CACHE_BYTES_MAX: usize = 256 << 10;
/// The most log objects that one cut reads.
const CUT_OBJECTS_MAX: u64 = 1024;

/// A lane whose last task has failed.
struct Failure {
    at: Time,
    pause: Duration,
    why: String,
}

/// The state of an archiver's tasks. Its times are on the steady clock.
pub(super) struct Schedule {
    /// The last index that is known to be written, and the number from which objects may belong to tasks that it lacks.
    pub published: Arc<Root>,
    unfinished: u64,
    /// Whether the next index has something that readers should see soon.
    pub has_changes: bool,
    pub wants_poll: bool,
    is_directory: bool,
    encrypts: bool,
    next_task: u64,
    running: BTreeMap<u64, Lane>,
    failed: BTreeMap<Lane, Failure>,
    polled: Time,
    /// The snapshots that are marked as taken.
    marked: BTreeSet<String>,
    cached: BTreeMap<String, Bytes>,
    /// Groups take turns.
    next_group: usize,
    /// The group of each compaction that runs, and how many may.
    compacting: BTreeMap<u64, usize>,
    pub compactions_max: usize,
    /// The next collection, and when its grace period began.
    garbage: Option<(Collect, Time)>,
    /// What the index of the last one named, unless it has left something.
    collected: Vec<u64>,
}

impl Schedule {
    pub fn new(root: &Root, bucket: &dyn Bucket) -> Schedule {
        Schedule {
            published: Arc::new(root.clone()),
            unfinished: Names::first_of(1),
            has_changes: false,
            wants_poll: true,
            is_directory: bucket.is_directory(),
            encrypts: bucket.encrypts(),
            next_task: 1,
            running: BTreeMap::new(),
            failed: BTreeMap::new(),
            polled: root.base.steady,
            marked: BTreeSet::new(),
            cached: BTreeMap::new(),
            next_group: 0,
            compacting: BTreeMap::new(),
            compactions_max: 1,
            garbage: None,
            collected: Vec::new(),
        }
    }

    /// The failure that matters most.
    pub fn problem(&self) -> Option<&str> {
        self.failed.values().next().map(|failure| failure.why.as_str())
    }

    /// Whether the bucket was in order when its claims were last read.
    pub fn is_reachable(&self) -> bool {
        !self.failed.contains_key(&Lane::Publish) && !self.failed.contains_key(&Lane::Poll)
    }

    /// Whether the last upload has succeeded.
    pub fn takes_log(&self) -> bool {
        !self.failed.contains_key(&Lane::Upload)
    }

    fn is_free(&self, lane: Lane, steady: Time) -> bool {
        let limit = match lane {
            Lane::Upload => UPLOADS_MAX,
            Lane::Compact if !self.failed.contains_key(&lane) => self.compactions_max,
            _ => 1,
        };
        self.running.values().filter(|running| **running == lane).count() < limit
            && self
                .failed
                .get(&lane)
                .is_none_or(|failure| steady.since(failure.at) >= failure.pause)
    }
}

fn snapshot_names(root: &Root) -> BTreeSet<String> {
    root.snapshots.keys().chain(root.base.snapshots.keys()).cloned().collect()
}

/// Whether a reader would see the same in both, but for the log and for moments at the end.
fn looks_the_same(one: &Root, other: &Root) -> bool {
    let shape = |series: &Series| {
        (series.number, series.first.is_some(), series.has_moments(), series.is_open())
    };
    let facts = |root: &Root| (root.swept, root.base.limit_bytes, root.base.snapshots.len());
    one.series.iter().map(shape).eq(other.series.iter().map(shape))
        && facts(one) == facts(other)
        && (&one.base.name, &one.base.engine) == (&other.base.name, &other.base.engine)
        && one.snapshots == other.snapshots
}

/// Changes whenever an object may have become garbage.
fn references(root: &Root) -> Vec<u64> {
    let images = root.base.images.iter().chain(root.base.snapshots.values());
    let mut references: Vec<u64> = images.map(|image| image.log.end).collect();
    references.push(root.base.generation);
    for series in &root.series {
        references.extend([series.log().start, series.cut.next_log]);
        references.extend(root.snapshot_points(series).map(|point| point.end.0));
        for era in series.groups.iter().flat_map(|group| &group.eras) {
            references.extend([era.manifest.number, u64::from(series.retains(era))]);
        }
    }
    references
}

impl<C: Cluster> Coordinator<C> {
    /// A task that is due, if any.
    pub fn next_task(&mut self) -> Option<Task> {
        let lanes =
            [Lane::Upload, Lane::Publish, Lane::Poll, Lane::Cut, Lane::Compact, Lane::Collect];
        for lane in lanes {
            if !self.schedule.is_free(lane, self.steady) {
                continue;
            }
            let work = match lane {
                Lane::Upload => {
                    self.hold.begin_upload().map(|(log, stash)| Work::Upload(log, stash))
                }
                Lane::Publish => self.publish(),
                Lane::Poll => self.poll(),
                Lane::Cut => self.cut(),
                Lane::Compact => self.compact(),
                Lane::Collect => self.collect(),
            };
            let Some(work) = work else {
                // What failed is no longer needed.
                if !self.schedule.running.values().any(|running| *running == lane) {
                    self.schedule.failed.remove(&lane);
                }
                continue;
            };
            let number = self.schedule.next_task;
            self.schedule.next_task += 1;
            self.schedule.running.insert(number, lane);
            let (volume, generation) = (self.root.base.volume, self.root.base.generation);
            return Some(Task {
                lane,
                number,
                volume,
                generation,
                tuning: self.tuning,
                now: self.now,
                work,
            });
        }
        None
    }

    /// Whether the bucket has all log that was read, and an index that answers the last request.
    pub fn is_published(&self) -> bool {
        let is_writing = self.schedule.running.values().any(|lane| *lane == Lane::Publish);
        self.requested.is_none()
            && self.hold.is_empty()
            && !is_writing
            && !self.schedule.has_changes
    }

    fn publish(&mut self) -> Option<Work> {
        describe(&mut self.root, &self.tail.reader);
        let (schedule, steady) = (&mut self.schedule, self.steady);
        let is_answered = self.requested.is_some_and(|(time, since)| {
            self.observed >= time || steady.since(since) >= REQUEST_WAITS
        });
        let published = &schedule.published;
        let is_due = is_answered
            || schedule.has_changes
            || steady.since(published.base.steady) >= self.tuning.index_every()
            || self.root.base.next_log - published.base.next_log >= 2 * UNCUT_OBJECTS_MAX
            || !looks_the_same(&self.root, published);
        if !is_due {
            return None;
        }
        self.requested.take_if(|_| is_answered);
        schedule.has_changes = false;
        let elapsed = steady.since(std::mem::replace(&mut self.root.base.steady, steady));
        self.root.expire(self.now, elapsed, self.tuning.retention);
        self.root.number += 1;
        let names = snapshot_names(&self.root);
        let writes_layers = |lane: &Lane| matches!(lane, Lane::Cut | Lane::Compact);
        let oldest = schedule.running.iter().find(|(_, lane)| writes_layers(lane));
        let oldest = oldest.map_or(schedule.next_task, |(number, _)| *number);
        Some(Work::Publish(Publish {
            root: Arc::new(self.root.clone()),
            unfinished: Names::first_of(oldest),
            mark: names.difference(&schedule.marked).cloned().collect(),
            unmark: schedule.marked.difference(&names).cloned().collect(),
        }))
    }

    fn poll(&mut self) -> Option<Work> {
        let schedule = &mut self.schedule;
        let period = if schedule.is_directory { POLL_DIRECTORY_EVERY } else { IDLE_EVERY };
        if !schedule.wants_poll && self.steady.since(schedule.polled) < period {
            return None;
        }
        (schedule.wants_poll, schedule.polled) = (false, self.steady);
        Some(Work::Poll(snapshot_names(&self.root)))
    }

    fn cut(&mut self) -> Option<Work> {
        let (root, tuning) = (&self.root, self.tuning);
        let series = root.series.last().filter(|series| series.is_open() && !self.wants_base)?;
        let (from, end) = (series.cut.next_log, series.last.next_log);
        let uncut = || root.log.recent.iter().filter(|log| log.number() >= from);
        let bytes: u64 = uncut().map(|log| log.bytes).sum();
        let is_awaited = |group: &Group| compact::wants_new_era(group, tuning);
        let is_worth_it = bytes >= tuning.cut_bytes / 8 || series.groups.iter().any(is_awaited);
        let is_due = from < root.log.first
            || bytes >= tuning.cut_bytes
            || end - from >= UNCUT_OBJECTS_MAX
            // Log that has expired is kept until it is cut.
            || series.first.is_some_and(|first| first.next_log > from)
            || (is_worth_it && self.steady.since(self.written) >= QUIET_AFTER);
        if from == end || !is_due {
            return None;
        }
        let mut keys = unlisted_keys(root, from..end.min(from + CUT_OBJECTS_MAX));
        let folder = Kind::Log.of(root.base.volume);
        let listed = uncut().take_while(|log| log.number() < from + CUT_OBJECTS_MAX);
        keys.extend(listed.map(|log| (format!("{folder}/{}", log.entry()), log.bytes)));
        // They are downloaded at once.
        let mut left = tuning.cut_bytes;
        keys.retain(|(_, bytes)| {
            let is_needed = left > 0;
            left = left.saturating_sub(*bytes);
            is_needed
        });
        let page = root.log.recent.get(..tuning.page_entries);
        let page =
            page.filter(|page| page.iter().all(|log| log.number() < from)).unwrap_or_default();
        let cached = self.schedule.cached.clone();
        Some(Work::Cut(Cut {
            series: series.number,
            from: series.cut,
            keys,
            cached,
            page: page.to_vec(),
        }))
    }

    fn compact(&mut self) -> Option<Work> {
        let series =
            self.root.series.last().filter(|series| series.is_open() && !self.wants_base)?;
        let (schedule, count, cut) = (&mut self.schedule, series.groups.len(), series.cut.end);
        let mut turns = (0..count).map(|turn| (schedule.next_group + turn) % count);
        let at = turns.find(|at| {
            !schedule.compacting.values().any(|busy| busy == at)
                && compact::is_due(&series.groups[*at], cut, schedule.encrypts, self.tuning)
        })?;
        schedule.next_group = at + 1;
        schedule.compacting.insert(schedule.next_task, at);
        Some(Work::Compact(Compact::new(series, at)))
    }

    fn collect(&mut self) -> Option<Work> {
        let schedule = &mut self.schedule;
        if schedule.garbage.is_none() {
            let named = references(&schedule.published);
            if named == schedule.collected {
                return None;
            }
            let (root, unfinished) = (Arc::clone(&schedule.published), schedule.unfinished);
            schedule.garbage = Some((Collect { root, unfinished }, self.steady));
            schedule.collected = named;
        }
        let (collect, since) = schedule.garbage.as_ref()?;
        if self.steady.since(*since) >= self.tuning.grace {
            self.root.swept = collect.root.id();
        }
        (schedule.published.swept == collect.root.id()).then(|| Work::Collect(collect.clone()))
    }

    /// Takes a task's result. A task that failed is tried again, with whatever is due by then.
    ///
    /// # Errors
    /// When a later generation exists, or held log is lost. The generation is then over.
    pub fn finish(&mut self, Done { lane, number, subject, outcome }: Done) -> anyhow::Result<()> {
        self.schedule.running.remove(&number);
        self.schedule.compacting.remove(&number);
        if let (Lane::Upload, Some(log)) = (lane, subject) {
            self.hold.end_upload(log, outcome.is_ok());
        }
        let error = match outcome {
            Ok((outcome, uploaded)) => {
                self.counters.uploaded_bytes += uploaded;
                if !matches!(outcome, Outcome::GivenUp) {
                    self.schedule.failed.remove(&lane);
                }
                self.take(outcome);
                self.advance();
                return Ok(());
            }
            Err(error) => error,
        };
        if error.is::<Superseded>() || error.is::<HeldLogLost>() {
            return Err(error);
        }
        let (volume, why) = (self.root.base.volume, format!("{error:#}"));
        match lane {
            Lane::Publish => self.schedule.has_changes = true,
            Lane::Poll => self.schedule.wants_poll = true,
            // A later index may no longer name the object.
            Lane::Collect if is_damage(&error) => {
                (self.schedule.garbage, self.schedule.collected) = (None, Vec::new());
            }
            Lane::Cut | Lane::Compact
                if is_damage(&error) && self.newest_series(subject).is_some() =>
            {
                tracing::error!(%volume, error = why, "the backup is damaged; taking a new base");
                self.wants_base = true;
            }
            _ => {}
        }
        if !self.schedule.failed.contains_key(&lane) {
            tracing::warn!(%volume, ?lane, error = why, "a step of the backup failed; retrying");
        }
        let pause_max = match lane {
            Lane::Upload | Lane::Publish | Lane::Poll => RETRY_AFTER,
            Lane::Cut | Lane::Compact => RETRY_AFTER_MAX,
            Lane::Collect => self.tuning.grace,
        };
        let last = self.schedule.failed.get(&lane);
        let pause = last.map_or(RETRY_AFTER, |failure| pause_max.min(2 * failure.pause));
        self.schedule.failed.insert(lane, Failure { at: self.steady, pause, why });
        self.counters.errors += 1;
        Ok(())
    }

    /// The series with this number, unless another has been begun since.
    fn newest_series(&mut self, number: Option<u64>) -> Option<&mut Series> {
        self.root.series.last_mut().filter(|series| Some(series.number) == number)
    }

    fn take(&mut self, outcome: Outcome) {
        let schedule = &mut self.schedule;
        match outcome {
            Outcome::Uploaded(key, object) => {
                let cached: usize = schedule.cached.values().map(Bytes::len).sum();
                if object.len() <= CACHED_BYTES_MAX && cached + object.len() <= CACHE_BYTES_MAX {
                    schedule.cached.insert(key, object);
                }
            }
            Outcome::Published(Publish { root, unfinished, .. }) => {
                schedule.marked = snapshot_names(&root);
                (schedule.published, schedule.unfinished) = (root, unfinished);
            }
            Outcome::Polled(polled) => self.take_requests(polled),
            Outcome::Cut(done) => self.take_cut(done),
            Outcome::Compacted(done) => self.take_compaction(done),
            Outcome::GivenUp => self.counters.errors += 1,
            Outcome::Collected(is_left) => {
                schedule.garbage = None;
                if is_left {
                    schedule.collected.clear();
                }
            }
        }
    }

    fn take_requests(&mut self, Polled { wanted, verification }: Polled) {
        self.verification = verification.or(self.verification.take());
        self.root.snapshots.retain(|name, _| wanted.contains(name));
        self.root.base.snapshots.retain(|name, _| wanted.contains(name));
        self.snapshot_requests.retain(|name, _| wanted.contains(name));
        let seen = self.tail.reader.cluster.now();
        for name in wanted.into_iter().filter(|name| !self.root.has_snapshot(name)) {
            self.snapshot_requests.entry(name).or_insert_with(|| {
                self.tail.surveyed = Time(0);
                seen
            });
        }
    }

    fn take_cut(&mut self, CutDone { series, to, runs, page }: CutDone) {
        if let Some(page) = page {
            self.root.log.recent.retain(|log| !page.numbers.contains(&log.number()));
            self.root.log.pages.push(page);
        }
        self.schedule.cached.retain(|key, _| {
            key.rsplit('/').next().and_then(Id::parse).is_some_and(|id| id.number >= to.next_log)
        });
        let Some(series) = self.newest_series(Some(series)) else { return };
        series.cut = to;
        for (GroupId(group), run) in runs {
            let group = group as usize;
            series.groups.resize_with(series.groups.len().max(group + 1), Group::default);
            series.groups[group].fresh.push(run);
        }
        self.schedule.has_changes = true;
    }

    fn take_compaction(&mut self, done: CompactDone) {
        let Some(series) = self.newest_series(Some(done.series)) else { return };
        series.consistent = series.consistent.max(done.consistent);
        let group = &mut series.groups[done.id as usize];
        group.fresh.drain(..done.absorbed);
        group.eras.pop();
        group.eras.extend(done.eras.into_iter().filter(|era| era.from < era.to));
        (group.unread, group.summary) = (done.unread, done.summary);
        self.schedule.has_changes = true;
    }
}
