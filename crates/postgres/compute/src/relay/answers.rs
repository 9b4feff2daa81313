//! Answers the fixed queries of a replica's daemon through the background worker, without an SQL session (rule
//! D42). They keep the form of SQL so that replicas and writers of different releases work together.

use std::fmt::Write as _;

use anyhow::{bail, ensure};
use types::Lsn;

use crate::functions::scripts;
use crate::relay::allowlist::{CHECKPOINT, CONTROL, DURABLE, LEAST, SLOTS, SUBSCRIPTIONS};
use crate::server::worker::Worker;

/// The object id of `template0`.
const TEMPLATE0: u32 = 4;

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
        SLOTS => {
            let sql = format!(
                "select set_config('sixfold.script_result', \
                 concat(string_agg(concat_ws(' ', name, confirmed, active), ',')), false) \
                 from ({SLOTS}) slots(name, confirmed, active)"
            );
            let slots = scripts::run(worker, &sql, TEMPLATE0, &|| true)?;
            let row = |slot: &str| slot.split(' ').map(str::to_owned).collect();
            slots.split_terminator(',').map(row).collect()
        }
        SUBSCRIPTIONS => {
            let sql = format!(
                "select set_config('sixfold.script_result', string_agg(name, ',' order by name = '', name), false) \
                 from ({SUBSCRIPTIONS}) subscriptions(name)"
            );
            let names = scripts::run(worker, &sql, TEMPLATE0, &|| true)?;
            names.split(',').map(|name| vec![name.to_owned()]).collect()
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
