//! A cluster's samples at several resolutions, each with a bounded number of points (rule W5). Pure.

use std::collections::{BTreeMap, VecDeque};

use serde::Serialize;

use crate::commits::Rates;

/// The period that is kept second by second.
pub(crate) const RECENT_SECONDS: u32 = 600;
/// The longest period. The page has it too, in `period.ts`.
pub(crate) const SECONDS_MAX: u32 = 24 * 3600;
/// Each resolution's step and period in seconds, finest first.
const RESOLUTIONS: [(u32, u32); 4] =
    [(1, RECENT_SECONDS), (10, 3600), (60, 6 * 3600), (240, SECONDS_MAX)];

/// One measurement, or those of a step: the means of their commits and medians, and the peaks of the rest.
#[derive(Clone, Default, Serialize)]
pub(crate) struct Sample {
    /// Seconds since 1970; in a step, of its first measurement.
    pub time: f64,
    #[serde(flatten)]
    pub rates: Rates,
    pub lag_ms: BTreeMap<String, u64>,
}

/// The steps of a period that have a measurement, oldest first.
pub(crate) struct Period {
    pub step_seconds: u32,
    pub samples: Vec<Sample>,
}

#[derive(Default)]
struct Mean {
    sum: f64,
    count: u32,
}

impl Mean {
    /// Returns the mean so far.
    fn add(&mut self, value: Option<f64>) -> Option<f64> {
        if let Some(value) = value {
            self.sum += value;
            self.count += 1;
        }
        (self.count > 0).then(|| self.sum / f64::from(self.count))
    }
}

#[derive(Default)]
struct Series {
    step_seconds: u32,
    kept_seconds: u32,
    points: VecDeque<Sample>,
    /// Of the last point.
    commits: Mean,
    median_ms: Mean,
}

impl Series {
    fn add(&mut self, sample: &Sample) {
        let (step, kept) = (f64::from(self.step_seconds), f64::from(self.kept_seconds));
        let count = self.points.len();
        // Points are in the future after the clock has been set back.
        self.points.truncate(self.points.partition_point(|point| point.time <= sample.time));
        let step_start = (sample.time / step).floor() * step;
        if self.points.len() < count || self.points.back().is_none_or(|last| last.time < step_start)
        {
            self.points.push_back(Sample { time: sample.time, ..Sample::default() });
            self.commits = Mean::default();
            self.median_ms = Mean::default();
        }
        self.points.drain(..self.points.partition_point(|point| point.time <= sample.time - kept));
        let Some(last) = self.points.back_mut() else { return };
        last.rates = Rates {
            commits: self.commits.add(sample.rates.commits),
            median_ms: self.median_ms.add(sample.rates.median_ms),
            p99_ms: last.rates.p99_ms.into_iter().chain(sample.rates.p99_ms).reduce(f64::max),
        };
        for (replica, lag) in &sample.lag_ms {
            let peak = last.lag_ms.entry(replica.clone()).or_default();
            *peak = (*peak).max(*lag);
        }
    }
}

pub(crate) struct History([Series; RESOLUTIONS.len()]);

impl Default for History {
    fn default() -> History {
        History(RESOLUTIONS.map(|(step_seconds, kept_seconds)| Series {
            step_seconds,
            kept_seconds,
            ..Series::default()
        }))
    }
}

impl History {
    pub fn add(&mut self, sample: &Sample) {
        for series in &mut self.0 {
            series.add(sample);
        }
    }

    /// So many seconds before `now`, at the finest resolution that reaches back that far.
    pub fn period(&self, seconds: u32, now: f64) -> Period {
        let [.., coarsest] = &self.0;
        let series =
            self.0.iter().find(|series| series.kept_seconds >= seconds).unwrap_or(coarsest);
        let within = series.points.iter().filter(|point| point.time > now - f64::from(seconds));
        Period { step_seconds: series.step_seconds, samples: within.cloned().collect() }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn sample(time: u32, value: Option<u32>) -> Sample {
        let figure = value.map(f64::from);
        Sample {
            time: f64::from(time),
            rates: Rates { commits: figure, median_ms: figure, p99_ms: figure },
            lag_ms: value.map(|lag| ("replica".to_owned(), u64::from(lag))).into_iter().collect(),
        }
    }

    #[test]
    fn a_step_has_means_and_peaks_and_one_without_measurements_has_no_point() {
        let mut history = History::default();
        for (time, value) in [(11, Some(1)), (12, Some(8)), (13, None), (19, Some(3)), (30, None)] {
            history.add(&sample(time, value));
        }
        let Period { step_seconds, samples } = history.period(3600, 31.0);
        assert_eq!(step_seconds, 10);
        let expected = json!([
            { "time": 11.0, "commits": 4.0, "median_ms": 4.0, "p99_ms": 8.0, "lag_ms": { "replica": 8 } },
            { "time": 30.0, "commits": null, "median_ms": null, "p99_ms": null, "lag_ms": {} },
        ]);
        assert_eq!(json!(samples), expected);
        assert_eq!(history.period(15, 31.0).samples.len(), 2);
    }

    #[test]
    fn points_are_bounded_however_long_a_cluster_is_watched() {
        let (mut history, end) = (History::default(), SECONDS_MAX + 3600);
        for time in 0..=end {
            history.add(&sample(time, None));
        }
        let kept = history.0.each_ref().map(|series| series.points.len());
        assert_eq!(kept, [600, 360, 360, 360]);
        for (seconds, step, count) in [(300, 1, 300), (601, 10, 61), (SECONDS_MAX, 240, 360)] {
            let period = history.period(seconds, f64::from(end));
            assert_eq!((period.step_seconds, period.samples.len()), (step, count));
        }
    }

    #[test]
    fn points_stay_in_order_when_the_clock_is_set_back() {
        let mut history = History::default();
        for time in [100, 200, 300, 150] {
            history.add(&sample(time, Some(time)));
        }
        let expected = [sample(100, Some(100)), sample(150, Some(150))];
        assert_eq!(json!(history.period(3600, 151.0).samples), json!(expected));
    }
}
