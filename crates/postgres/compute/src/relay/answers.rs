//! Answers the fixed queries of a replica's daemon through the background worker, without an SQL session (rule
//! D42). They keep the form of SQL so that replicas and writers of different releases work together.

use std::fmt::Write as _;

use anyhow::{bail, ensure};
use types::Lsn;

use crate::relay::allowlist::{CHECKPOINT, CONTROL, DURABLE, LEAST};
use crate::server::worker::Worker;

/// The rows that answer a query of the allowlist.
///
/// # Errors
/// When the server is not a running writer.
pub(super) fn rows(worker: &Worker, query: &str) -> anyhow::Result<Vec<Vec<String>>> {
    let status = worker.writer_status()?;
    ensure!(status.may_answer, "this writer's lease has expired");
    Ok(match query {
        DURABLE => vec![vec![Lsn(status.flushed).to_string()]],
        CHECKPOINT => worker.checkpoint().map(|_| Vec::new())?,
        CONTROL => vec![vec![hex(&worker.control_file()?)]],
        LEAST => {
            let limits = worker.limits()?.into_iter();
            limits.map(|(name, value)| vec![name, value.to_string()]).collect()
        }
        _ => bail!("unknown query"),
    })
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().fold(String::new(), |mut text, byte| {
        write!(text, "{byte:02x}").expect("writing to a String does not fail");
        text
    })
}
