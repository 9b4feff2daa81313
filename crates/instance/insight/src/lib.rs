//! Samples a database server's sessions, keeps their history, and serves it with the logs. `README.md` has the rules.
//!
//! Reading order: `statement`, `sample`, `period` (sums of samples), `history` (on disk), `report`, `cpu`, `metrics`,
//! `sampler` (the thread), `logs`, `routes`, `client` (asks another process).

#![doc(hidden)]

mod client;
mod cpu;
mod history;
mod logs;
mod metrics;
mod period;
mod report;
mod routes;
mod sample;
mod sampler;
mod statement;

pub use client::{ask, cpu_percent_of};
pub use history::RETENTION_SECONDS;
pub use logs::{LogFiles, open_own_log};
pub use routes::{CPU_RULE, routes};
pub use sample::{COMMIT_QUORUM, CPU, STORAGE_READ, Sample, Session};
pub use sampler::Sampler;
pub use statement::{Reading, STATEMENT_BYTES_MAX, Statement, TokenKind};
