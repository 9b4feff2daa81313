//! Replicas as tests wait for them.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use postgres::Client;
use serde_json::Value;

use crate::Cluster;
use crate::cluster::PATIENCE;

/// An instance as the status shows it.
#[must_use]
pub fn instance<'a>(status: &'a Value, name: &str) -> Option<&'a Value> {
    status["instances"].as_array()?.iter().find(|instance| instance["name"] == name)
}

/// Whether it serves.
#[must_use]
pub fn is_ready(status: &Value, name: &str) -> bool {
    instance(status, name).is_some_and(|instance| instance["state"] == "ready")
}

/// A replica's port, once it is ready.
///
/// # Errors
/// When it does not for [`PATIENCE`].
pub fn port_of(cluster: &Cluster, name: &str) -> Result<u16> {
    let what = format!("{name} is ready");
    let status = cluster.wait_until(&what, |status| is_ready(status, name))?;
    let endpoint = instance(&status, name).and_then(|found| found["endpoint"].as_str());
    let port = endpoint.and_then(|endpoint| endpoint.rsplit(':').next()?.parse().ok());
    port.context("a replica's port")
}

/// Waits until everything that the writer has committed by now is visible.
///
/// # Errors
/// When it does not for [`PATIENCE`].
pub fn catch_up(writer: &mut Client, replica: &mut Client) -> Result<()> {
    let written: String = writer.query_one("select pg_current_wal_flush_lsn()::text", &[])?.get(0);
    let caught = "select pg_last_wal_replay_lsn() >= $1::text::pg_lsn";
    let started = Instant::now();
    while !replica.query_one(caught, &[&written])?.get::<_, bool>(0) {
        ensure!(started.elapsed() < PATIENCE, "the replica does not reach {written}");
        std::thread::sleep(Duration::from_millis(10));
    }
    Ok(())
}
