//! How a series' moments follow from its log objects, and how a step of the clock ends a period (rule `time-is-a-label`).

use std::time::Duration;

use super::log_table::{LogRef, Point};
use super::periods::{Leap, Period, Step, Steps, TOLERANCE};
use super::series::{Milestone, Series};
use crate::time::Time;

/// Under load, the times in consecutive log objects are closer than this.
const LEAP_MIN: Duration = Duration::from_secs(15);
/// Bounds on the size of an index. Beyond the first, the oldest periods can be restored only by position.
const PERIODS_MAX: usize = 256;
const LEAPS_MAX: usize = 16;

impl Series {
    fn current_period(&self) -> Option<Period> {
        let first = self.first?;
        let stepped = self.clock.last.map(|step| step.point);
        let first = stepped.filter(|point| point.end > first.end).unwrap_or(first);
        let (last, from, through) = (self.last, self.from, self.through);
        Some(Period { first, last, from, through, closed: Time(i64::MAX), steps: self.clock.count })
    }

    /// Oldest first; none while it restores no position.
    pub fn periods(&self) -> impl Iterator<Item = Period> {
        let current = self.current_period();
        self.clock.earlier.iter().copied().filter(move |_| current.is_some()).chain(current)
    }

    /// The latest time that its current period has seen.
    pub(crate) fn latest(&self) -> Time {
        self.from.max(self.through).max(self.committed)
    }

    /// Takes its next log object.
    pub(super) fn append(&mut self, log: &LogRef, steady: Time) {
        let is_far_before =
            |time: Time, other: Time| time > Time(0) && time.plus(TOLERANCE) < other;
        let time = log.through.max(log.committed);
        if log.is_across_step() {
            self.step(log.point, log.committed, steady);
        } else {
            // The archiver that wrote it may not have known the earlier times.
            if is_far_before(log.committed, self.committed) || is_far_before(time, self.through) {
                self.step(log.point, time, steady);
            } else {
                self.note_leap(log.point, time, steady);
            }
            self.through = self.through.max(log.through);
            self.committed = self.committed.max(log.committed);
        }
        self.last = log.point;
    }

    /// Its log has every commit that was acknowledged before this moment.
    pub(super) fn vouch(&mut self, through: Time, steady: Time) {
        self.note_leap(self.last, through, steady);
        self.through = self.through.max(through);
    }

    fn note_leap(&mut self, after: Point, from: Time, steady: Time) {
        let latest = self.latest();
        if self.first.is_none() || from <= latest.plus(LEAP_MIN) {
            return;
        }
        // A clock that was set back has been corrected.
        if self.clock.earlier.iter().any(|period| (latest..from).contains(&period.through)) {
            return self.step(after, from, steady);
        }
        self.clock.leaps.push(Leap {
            before: self.last,
            through: self.through,
            after,
            from,
            steady,
        });
    }

    /// Ends the current period at the last point. The next one begins at `point`, with the moment `from`.
    pub(super) fn step(&mut self, point: Point, from: Time, steady: Time) {
        let ended = self.current_period().map(|period| Period { closed: steady, ..period });
        self.clock.earlier.extend(ended);
        self.clock.take_out_leaps_over(from);
        self.clock.earlier.retain(Period::has_moments);
        self.clock.count = self.clock.count.saturating_add(1);
        self.clock.last = Some(Step { point, before: self.latest(), after: from, steady });
        (self.from, self.through, self.committed) = (from, Time(0), Time(0));
    }

    /// Whether a milestone is of a period that has ended.
    pub(super) fn has_stepped_since(&self, milestone: &Milestone) -> bool {
        self.clock.last.is_some_and(|step| milestone.steady <= step.steady)
    }

    /// Makes a milestone its first point.
    pub(super) fn begin_at(&mut self, milestone: &Milestone) {
        let Milestone { point, time, steady, replay } = *milestone;
        self.first = Some(point);
        if let Some((saves, replay)) = self.saves.as_mut().zip(replay) {
            saves.replay = replay;
        }
        self.clock.leaps.retain(|leap| leap.steady >= steady && leap.before.end >= point.end);
        self.clock.earlier.retain(|period| period.closed >= steady && period.last.end >= point.end);
        if !self.has_stepped_since(milestone) {
            self.from = self.from.max(time);
        } else if let Some(period) = self.clock.earlier.first_mut()
            && period.first.end <= point.end
        {
            (period.first, period.from) = (point, period.from.max(time));
        }
    }

    /// Keeps the index small while a clock keeps jumping.
    pub(super) fn limit_steps(&mut self) {
        let Steps { earlier, leaps, .. } = &mut self.clock;
        leaps.drain(..leaps.len().saturating_sub(LEAPS_MAX));
        earlier.drain(..earlier.len().saturating_sub(PERIODS_MAX));
    }

    /// Finds the steps that an archiver of an earlier release has not recorded, in the log objects after the first point.
    /// It goes by their commit times only, because such an archiver claimed too much after a step.
    pub(crate) fn find_steps(&mut self, logs: &[LogRef]) {
        let Some(last) = self.first else { return };
        let (through, committed, clock) = Default::default();
        let mut found = Series { last, through, committed, clock, ..self.clone() };
        let mut steady = Time(0);
        for log in logs {
            let passed = self.milestones.iter().rfind(|of| of.point.next_log <= log.number());
            steady = passed.map_or(steady, |milestone| milestone.steady);
            let before_commit = Time(log.committed.0.saturating_sub(1).max(0));
            let through = if log.is_across_step() { log.through } else { before_commit };
            found.append(&LogRef { through, ..*log }, steady);
            let time = found.latest();
            let here = found.milestones.iter_mut().filter(|of| of.point.end == log.point.end);
            here.for_each(|milestone| milestone.time = time);
        }
        // It kept the highest time that it had ever seen.
        let is_left_over = |highest: Time| self.through <= highest.plus(TOLERANCE);
        let is_stale = found.clock.earlier.iter().any(|period| is_left_over(period.through))
            || (self.through <= self.committed && self.committed > found.committed.plus(TOLERANCE));
        if !is_stale {
            found.vouch(self.through, steady);
        }
        if is_stale || found.clock.last.is_some() {
            *self = Series { last: self.last, ..found };
        } else {
            self.clock = found.clock;
        }
    }
}
