//! The metrics of one process: names in, Prometheus text out.

use std::sync::{Arc, Mutex, PoisonError};

use prometheus_client::encoding::text::{encode, encode_registry};
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::metrics::histogram::{Histogram, exponential_buckets};
use prometheus_client::registry::Registry;

use crate::jobs::{self, METRICS};

/// The process's metrics. Every name begins `sixfold_`; every line is labelled with role and name.
/// Clones share.
#[derive(Clone)]
pub struct Metrics {
    registry: Arc<Mutex<Registry>>,
    looks: Arc<Mutex<Vec<Look>>>,
    /// The role and the name.
    process: Arc<[String; 2]>,
}

type Look = Box<dyn Fn() + Send>;

impl std::fmt::Debug for Metrics {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Metrics")
    }
}

fn new_registry(process: &[String; 2]) -> Registry {
    let labels = ["role", "name"].into_iter().zip(process.clone());
    Registry::with_prefix_and_labels(
        "sixfold",
        labels.map(|(key, value)| (key.into(), value.into())),
    )
}

impl Metrics {
    /// No metrics yet, for a process of this role and name.
    #[must_use]
    pub fn new(role: &str, name: &str) -> Metrics {
        let process = Arc::new([role, name].map(str::to_owned));
        Metrics {
            registry: Arc::new(new_registry(&process).into()),
            looks: Arc::default(),
            process,
        }
    }

    /// A count of events. Name without the prefix and without `_total`, which Prometheus adds.
    #[must_use]
    pub fn counter(&self, name: &str, help: &str) -> Counter {
        let counter = Counter::default();
        self.register(|registry| registry.register(name, help, counter.clone()));
        counter
    }

    /// A value that goes up and down. Unit last in the name (`_bytes`, `_lsn`).
    #[must_use]
    pub fn gauge(&self, name: &str, help: &str) -> Gauge {
        let gauge = Gauge::default();
        self.register(|registry| registry.register(name, help, gauge.clone()));
        gauge
    }

    /// A distribution of durations in seconds, 50 microseconds to about 13 seconds.
    #[must_use]
    pub fn seconds(&self, name: &str, help: &str) -> Histogram {
        let histogram = Histogram::new(exponential_buckets(50e-6, 2.0, 18));
        self.register(|registry| registry.register(name, help, histogram.clone()));
        histogram
    }

    /// Anything else: families with labels, collectors.
    pub fn register(&self, add: impl FnOnce(&mut Registry)) {
        // A panic while registering leaves whole entries only, so a poisoned lock is usable.
        add(&mut self.registry.lock().unwrap_or_else(PoisonError::into_inner));
    }

    /// Has gauges set anew whenever somebody reads them: for what is known only by looking.
    pub fn look_before_render(&self, look: impl Fn() + Send + 'static) {
        self.looks.lock().unwrap_or_else(PoisonError::into_inner).push(Box::new(look));
    }

    /// All of them as Prometheus (OpenMetrics) text.
    #[must_use]
    pub fn render(&self) -> String {
        self.looks.lock().unwrap_or_else(PoisonError::into_inner).iter().for_each(|look| look());
        let mut text = String::new();
        let registry = self.registry.lock().unwrap_or_else(PoisonError::into_inner);
        encode(&mut text, &registry).expect("writing to a String does not fail");
        text
    }

    /// The same and the jobs' metrics. While a panic has stopped the others, only these are served.
    pub(crate) fn render_with_jobs(&self) -> String {
        let render = || {
            crate::panic_point("metrics");
            self.render()
        };
        let own = METRICS.pause().is_zero().then(|| METRICS.contain(render).ok()).flatten();
        let mut text = String::new();
        encode_registry(&mut text, &self.job_registry())
            .expect("writing to a String does not fail");
        text + own.as_deref().unwrap_or("# EOF\n")
    }

    fn job_registry(&self) -> Registry {
        // Prometheus has a label `job` of its own.
        type Kind = [(&'static str, &'static str); 1];
        let (panics, stopped) =
            (Family::<Kind, Counter>::default(), Family::<Kind, Gauge>::default());
        for job in jobs::ALL {
            let kind = [("kind", job.name())];
            panics.get_or_create(&kind).inc_by(job.panics());
            stopped.get_or_create(&kind).set(i64::from(!job.pause().is_zero()));
        }
        let mut registry = new_registry(&self.process);
        registry.register("job_panics", "Internal errors that stopped a job", panics);
        registry.register("job_stopped", "1 while a job waits to be retried", stopped);
        registry
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_metric_is_rendered_with_prefix_and_labels() {
        let metrics = Metrics::new("node", "a1");
        metrics.counter("appends", "Batches persisted").inc();
        metrics.gauge("scl_lsn", "SCL").set(7);
        metrics.seconds("sync_seconds", "Data sync").observe(0.001);
        let text = metrics.render();
        assert!(text.contains("sixfold_appends_total{role=\"node\",name=\"a1\"} 1"), "{text}");
        assert!(text.contains("sixfold_scl_lsn{role=\"node\",name=\"a1\"} 7"), "{text}");
        assert!(text.contains("sixfold_sync_seconds_bucket"), "{text}");
    }

    #[test]
    fn what_is_rendered_was_looked_at_for_it() {
        let metrics = Metrics::new("node", "a1");
        let gauge = metrics.gauge("files", "Files");
        metrics.look_before_render(move || {
            gauge.inc();
        });
        assert!(metrics.render().contains("sixfold_files{role=\"node\",name=\"a1\"} 1"));
        assert!(metrics.render().contains("sixfold_files{role=\"node\",name=\"a1\"} 2"));
    }
}
