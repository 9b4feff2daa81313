//! The samples as metrics; names as in `docs/reference/metrics.md`.

use std::sync::atomic::AtomicU64;

use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use telemetry::Metrics;

use crate::period::Period;
use crate::sample::{COMMIT_QUORUM, CPU, STORAGE_READ};

type Label = [(&'static str, String); 1];
type Figure = fn(&Period) -> u64;

const GAUGES: [(&str, &str, Figure); 7] = [
    ("db_connections", "Client connections", |now| now.figures.connections),
    ("db_connections_max", "The server's max_connections", |now| now.figures.connections_max),
    ("db_cpu_percent", "CPU of the server and its daemon, of the cores that they may use", |now| {
        now.figures.cpu_percent as u64
    }),
    ("db_transaction_id_age", "Age of the oldest transaction ID that is not frozen", |now| {
        now.figures.transaction_id_age.unwrap_or(0)
    }),
    ("db_blocked_sessions", "Sessions that wait for another's lock", |now| {
        now.figures
            .waits
            .iter()
            .filter(|(wait, _)| wait.starts_with("Lock:"))
            .map(|(_, count)| count)
            .sum()
    }),
    ("db_longest_blocked_seconds", "Age of the oldest statement that waits for a lock", |now| {
        now.locks.iter().map(|lock| lock.seconds as u64).max().unwrap_or(0)
    }),
    ("db_longest_statement_seconds", "Age of the oldest running statement", |now| {
        now.statements.values().map(|usage| usage.longest_seconds as u64).max().unwrap_or(0)
    }),
];

pub(crate) struct Exported {
    gauges: [Gauge; GAUGES.len()],
    hits: Counter,
    reads: Counter,
    waits: Family<Label, Counter>,
    statements: Family<Label, Gauge<f64, AtomicU64>>,
}

impl Exported {
    pub fn new(metrics: &Metrics) -> Exported {
        let exported = Exported {
            gauges: GAUGES.map(|(name, help, _)| metrics.gauge(name, help)),
            hits: metrics.counter("db_buffer_hits", "Pages found in the server's buffers"),
            reads: metrics.counter("db_buffer_reads", "Pages read into the server's buffers"),
            waits: Family::default(),
            statements: Family::default(),
        };
        metrics.register(|registry| {
            registry.register(
                "db_session_seconds",
                "Sampled time of active sessions",
                exported.waits.clone(),
            );
            registry.register(
                "db_statement_load",
                "Average active sessions of the top statements",
                exported.statements.clone(),
            );
        });
        for wait in [CPU, STORAGE_READ, COMMIT_QUORUM] {
            exported.add_wait(wait, 0);
        }
        exported.show_statements(&Period::default());
        exported
    }

    fn add_wait(&self, wait: &str, count: u64) {
        // An extension names its own waits, and the encoder escapes nothing.
        let label = wait.replace(['"', '\\', '\n'], "_");
        self.waits.get_or_create(&[("wait", label)]).inc_by(count);
    }

    pub fn show_sample(&self, now: &Period) {
        for (gauge, (_, _, figure)) in self.gauges.iter().zip(GAUGES) {
            gauge.set(figure(now).cast_signed());
        }
        self.hits.inc_by(now.figures.buffer_hits);
        self.reads.inc_by(now.figures.buffer_reads);
        now.figures.waits.iter().for_each(|(wait, count)| self.add_wait(wait, *count));
    }

    pub fn show_statements(&self, period: &Period) {
        self.statements.clear();
        let listed = period.statements.iter().map(|(id, usage)| (id.as_str(), usage.seconds()));
        let rest = period.figures.waits.values().sum::<u64>()
            - listed.clone().map(|(_, seconds)| seconds).sum::<u64>();
        for (id, seconds) in listed.chain([("other", rest)]) {
            let load = seconds as f64 / period.figures.samples.max(1) as f64;
            self.statements.get_or_create(&[("statement", id.to_owned())]).set(load);
        }
    }
}
