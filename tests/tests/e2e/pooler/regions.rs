//! A secondary region's `pooled-reader` admits clients by that region's rules, so it must not take them to the primary.

use std::thread::{scope, sleep};
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use postgres::SimpleQueryMessage;
use serde_json::Value;
use tests::cluster::endpoints::Endpoint;
use tests::cluster::pgbouncer::PgBouncer;
use tests::cluster::regions::Regions;
use tests::cluster::systemd::eventually;

/// Longer than a router takes to pass over a replica that is gone.
const PASSED_OVER_WITHIN: Duration = Duration::from_secs(4);

fn is_on_replica(session: &mut postgres::Client) -> Result<bool> {
    let answer = session.simple_query("select pg_is_in_recovery()")?;
    Ok(answer
        .iter()
        .any(|of| matches!(of, SimpleQueryMessage::Row(row) if row.get(0) == Some("t"))))
}

#[test]
fn pooled_readers_of_a_secondary_region_wait_for_a_replica() -> Result<()> {
    let pgbouncer = PgBouncer::V1_24;
    if !pgbouncer.is_installed() {
        return Ok(());
    }
    let regions = Regions::up(&["east", "west"], pgbouncer.options(&[]))?;
    let in_west = |words: &str| -> Result<String> {
        let output = regions.try_sixfold(1, &Vec::from_iter(words.split(' ')))?;
        ensure!(output.status.success(), "{words}: {}", String::from_utf8_lossy(&output.stderr));
        Ok(String::from_utf8(output.stdout)?)
    };
    in_west("cluster modify main --pooler on")?;
    let shown: Value = in_west("cluster show main --json")?.parse()?;
    let mut endpoints = shown["endpoints"].as_array().into_iter().flatten();
    let readers = endpoints.find(|endpoint| endpoint["name"] == "pooled-reader");
    let address = readers.and_then(|endpoint| endpoint["addresses"][0].as_str());
    let readers = Endpoint(address.context("no pooled-reader")?.parse()?);
    let replica = shown["instances"][0]["name"].as_str().context("no replica")?;
    let mut session = eventually(|| {
        let mut session = readers.connect()?;
        ensure!(is_on_replica(&mut session)?, "it leads to the primary");
        Ok(session)
    })?;

    in_west(&format!("dev kill {replica}"))?;
    sleep(PASSED_OVER_WITHIN);
    scope(|threads| {
        let query = threads.spawn(|| is_on_replica(&mut session));
        sleep(PASSED_OVER_WITHIN);
        in_west(&format!("dev start {replica}"))?;
        ensure!(query.join().expect("no panic")?, "the session has reached the primary");
        Ok(())
    })
}
