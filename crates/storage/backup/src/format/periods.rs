//! The periods into which steps of the clock divide a series, and which of their moments are offered (rule `time-is-a-label`).
//!
//! Within one period, commit times ascend with the log, so a time means one position. A time that two periods have means
//! two positions, and is not offered.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::log_table::Point;
use crate::time::Time;

/// Times that disagree by more than this show a step of a clock. Less is taken for skew between hosts, or for a slow commit.
pub(crate) const TOLERANCE: Duration = Duration::from_secs(10);

/// A part of a series in which the clock was not stepped.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Period {
    /// What its first moment restores.
    pub first: Point,
    /// Where its log ends.
    pub last: Point,
    /// Its first moment.
    pub from: Time,
    /// Its last moment. It has none if that is before `from`.
    pub through: Time,
    /// When it ended, on the index's `steady` clock.
    pub closed: Time,
    /// The number of steps before it.
    pub steps: u64,
}

/// Time that passed while no archiver was watching. If the clock is later set back into it, the clock had jumped here.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Leap {
    /// The end of the log before it.
    pub before: Point,
    /// The last moment before it.
    pub through: Time,
    /// The end of the log after it.
    pub after: Point,
    /// The first moment after it.
    pub from: Time,
    /// The index's `steady` clock then.
    pub steady: Time,
}

/// The step with which the current period began.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Step {
    /// The point after it.
    pub point: Point,
    /// The last time before it.
    pub before: Time,
    /// The first time after it.
    pub after: Time,
    /// The index's `steady` clock then.
    pub steady: Time,
}

/// What a series knows about its clock.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Steps {
    /// The periods that have ended and have moments, oldest first.
    pub earlier: Vec<Period>,
    /// The number of steps so far, with those of earlier series.
    pub count: u64,
    /// `None` if the clock has not been stepped in this series.
    pub last: Option<Step>,
    /// The latest leaps within those and the current one.
    pub leaps: Vec<Leap>,
}

impl Steps {
    pub(super) fn is_empty(&self) -> bool {
        *self == Steps::default()
    }

    /// The clock was set to `time`. An earlier period that leapt over it had skipped those times, and is split there.
    pub(super) fn take_out_leaps_over(&mut self, time: Time) {
        for leap in self.leaps.extract_if(.., |leap| (leap.through..leap.from).contains(&time)) {
            let has_it = |period: &Period| {
                period.first.end <= leap.before.end
                    && leap.after.end <= period.last.end
                    && leap.steady <= period.closed
                    && period.from < leap.from
            };
            let Some(at) = self.earlier.iter().position(has_it) else { continue };
            let whole = self.earlier[at];
            let (last, through, closed) = (leap.before, leap.through, leap.steady);
            self.earlier[at] = Period { last, through, closed, ..whole };
            self.earlier.insert(at + 1, Period { first: leap.after, from: leap.from, ..whole });
        }
    }

    /// Every point that it names.
    pub(super) fn points(&self) -> impl Iterator<Item = Point> {
        let periods = self.earlier.iter().flat_map(|period| [period.first, period.last]);
        let leaps = self.leaps.iter().flat_map(|leap| [leap.before, leap.after]);
        periods.chain(leaps).chain(self.last.map(|step| step.point))
    }
}

impl Period {
    /// Whether it has this moment.
    #[must_use]
    pub fn covers(&self, time: Time) -> bool {
        (self.from..=self.through).contains(&time)
    }

    pub(super) fn has_moments(&self) -> bool {
        self.from <= self.through
    }
}

/// Whether a time means the same in two periods, each with the number of its series. Two series archive the same log while
/// the later one takes its base.
fn agree((series, one): &(u64, Period), (other_series, other): &(u64, Period)) -> bool {
    series != other_series
        && one.steps == other.steps
        && one.first.end.max(other.first.end) <= one.last.end.min(other.last.end)
}

/// The ranges of moments that one of `all` periods, which are oldest first, restores without doubt. Those that the clock has
/// yet to reach again are left out too.
pub(super) fn offered(all: &[(u64, Period)], at: usize) -> Vec<(Time, Time)> {
    let present = all.last().map_or(Time(0), |(_, newest)| newest.from.max(newest.through));
    let own = &all[at];
    let mut ranges = vec![(own.1.from, own.1.through.min(present))];
    for (other_at, other) in all.iter().enumerate() {
        if other_at == at || !other.1.has_moments() || agree(own, other) {
            continue;
        }
        // A step is noticed a little late, so the clock has also shown the times just outside a period.
        let (earlier, later) = if other_at < at { (other.1, own.1) } else { (own.1, other.1) };
        let margin = if later.from <= earlier.through { TOLERANCE } else { Duration::ZERO };
        let before = Time(other.1.from.minus(margin).0.saturating_sub(1));
        let after = Time(other.1.through.plus(margin).0.saturating_add(1));
        let outside = |&(from, through): &(Time, Time)| {
            [(from, through.min(before)), (from.max(after), through)]
        };
        ranges = ranges.iter().flat_map(outside).collect();
        ranges.retain(|(from, through)| from <= through);
    }
    ranges.retain(|(from, through)| from <= through);
    ranges
}
