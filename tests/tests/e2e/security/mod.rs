//! Mutual TLS and authorisation between the processes. See `docs/deploy/security.md`.

mod access;
#[cfg(feature = "suites")]
mod etcd;
#[cfg(feature = "suites")]
mod installed;
#[cfg(feature = "suites")]
mod rolling;
pub mod tables;
#[cfg(feature = "suites")]
mod tenants;

use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use serde_json::Value;
use tests::Cluster;
use tests::cluster::PATIENCE;
use tls::{Credentials, Expect};

/// An HTTP client with these credentials, or a plaintext one.
pub fn agent(credentials: Option<&Arc<Credentials>>) -> ureq::Agent {
    let config = ureq::Agent::config_builder().proxy(None).http_status_as_error(false);
    let config = config.timeout_global(Some(PATIENCE)).build();
    tls::http::agent(credentials.cloned(), Expect::Anyone, config)
}

/// An address from one of the tables of `dev.json`.
pub fn address(cluster: &Cluster, table: &str, name: &str) -> Result<String> {
    let saved: Value =
        serde_json::from_slice(&std::fs::read(cluster.data_dir().join("dev.json"))?)?;
    Ok(saved[table][name].as_str().context("an address in dev.json")?.to_owned())
}

/// Repeats `look` until it says yes; errors count as no.
fn eventually(what: &str, mut look: impl FnMut() -> Result<bool>) -> Result<()> {
    let started = Instant::now();
    loop {
        match look() {
            Ok(true) => return Ok(()),
            last => {
                ensure!(started.elapsed() < PATIENCE, "timed out waiting until {what}: {last:?}")
            }
        }
        std::thread::sleep(Duration::from_millis(50));
    }
}
