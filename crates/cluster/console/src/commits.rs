//! Commit rate and latency, from two readings of a writer's metrics.

use std::time::{Duration, Instant};

use registry::InstanceHeartbeat;
use serde::Serialize;
use tls::Expect;

const TIMEOUT: Duration = Duration::from_millis(1500);
const COMMITS: &str = "sixfold_commits_total{";
const WAITS: &str = "sixfold_commit_wait_seconds_bucket{";

#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize)]
pub(crate) struct Rates {
    pub commits: Option<f64>,
    pub median_ms: Option<f64>,
    pub p99_ms: Option<f64>,
}

pub(crate) struct Reading {
    at: Instant,
    /// The counters begin again with each writer.
    epoch: u64,
    commits: Option<f64>,
    /// Each bucket's upper bound in seconds, and the number of waits up to it.
    waits: Vec<(f64, f64)>,
}

pub(crate) struct Scraper(ureq::Agent);

impl Scraper {
    pub fn new() -> Scraper {
        let config = ureq::Agent::config_builder()
            .timeout_global(Some(TIMEOUT))
            .proxy(None)
            .max_redirects(0);
        Scraper(tls::http::agent(tls::installed(), Expect::Anyone, config.build()))
    }

    pub fn read(&self, writer: &InstanceHeartbeat) -> Option<Reading> {
        let mut response =
            self.0.get(format!("http://{}/metrics", writer.http.as_ref()?)).call().ok()?;
        Some(Reading::parse(
            &response.body_mut().read_to_string().ok()?,
            writer.epoch,
            Instant::now(),
        ))
    }
}

impl Reading {
    fn parse(text: &str, epoch: u64, at: Instant) -> Reading {
        let value = |line: &str| line.rsplit(' ').next()?.parse::<f64>().ok();
        let bucket = |line: &str| {
            let mut labels = line.split(['{', ',']);
            let (bound, _) =
                labels.find_map(|label| label.strip_prefix("le=\""))?.split_once('"')?;
            Some((bound.parse().ok()?, value(line)?))
        };
        let commits = text.lines().find(|line| line.starts_with(COMMITS)).and_then(value);
        let waits =
            text.lines().filter(|line| line.starts_with(WAITS)).filter_map(bucket).collect();
        Reading { at, epoch, commits, waits }
    }

    pub fn since(&self, before: &Reading) -> Rates {
        if self.epoch != before.epoch || self.commits < before.commits {
            return Rates::default();
        }
        let seconds = self.at.duration_since(before.at).as_secs_f64();
        let waits = self.waits.iter().zip(&before.waits).map(|(now, old)| (now.0, now.1 - old.1));
        let waits: Vec<_> = waits.collect();
        Rates {
            commits: self.commits.zip(before.commits).map(|(now, old)| (now - old) / seconds),
            median_ms: quantile_ms(&waits, 0.5),
            p99_ms: quantile_ms(&waits, 0.99),
        }
    }
}

/// Interpolates within the bucket, as Prometheus does.
fn quantile_ms(buckets: &[(f64, f64)], fraction: f64) -> Option<f64> {
    let rank = buckets.last().filter(|(_, total)| *total > 0.0)?.1 * fraction;
    let at = buckets.iter().position(|(_, count)| *count >= rank)?;
    let ((low, below), (high, count)) =
        (at.checked_sub(1).map_or((0.0, 0.0), |at| buckets[at]), buckets[at]);
    let within =
        if high.is_finite() { (high - low) * (rank - below) / (count - below) } else { 0.0 };
    Some(1000.0 * (low + within))
}

#[cfg(test)]
mod tests {
    use telemetry::Metrics;

    use super::*;

    #[test]
    fn rates_come_from_the_difference_of_two_readings_of_one_writer() {
        let (metrics, start) = (Metrics::new("compute", "writer"), Instant::now());
        let (commits, waits) =
            (metrics.counter("commits", ""), metrics.seconds("commit_wait_seconds", ""));
        waits.observe(5.0);
        let before = Reading::parse(&metrics.render(), 1, start);
        commits.inc_by(100);
        (0..100).for_each(|n| waits.observe(if n < 98 { 0.001 } else { 0.020 }));
        let read = |epoch| Reading::parse(&metrics.render(), epoch, start + Duration::from_secs(2));
        let Rates { commits, median_ms, p99_ms } = read(1).since(&before);
        assert_eq!(commits, Some(50.0));
        assert!(median_ms.is_some_and(|ms| (0.8..1.6).contains(&ms)), "{median_ms:?}");
        assert!(p99_ms.is_some_and(|ms| (12.8..25.6).contains(&ms)), "{p99_ms:?}");
        assert_eq!(read(2).since(&before), Rates::default());
    }
}
