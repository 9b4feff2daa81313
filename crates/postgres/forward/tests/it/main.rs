//! Tests of write forwarding: the pure parts alone, and the proxy between a stock primary and its standby.

mod fixture;
mod protocol;
mod raw;
mod reports;
mod routing;
mod security;
mod sql;
mod tls;

use anyhow::{Context as _, Result};

use fixture::Fixture;

type Case = (&'static str, fn(&Fixture) -> Result<()>);

/// All cases share one pair of servers, and all run even if one fails.
#[test]
fn a_standby_behind_the_proxy_behaves_like_its_primary() -> Result<()> {
    let fixture = Fixture::start().context("cannot start the servers")?;
    let cases = routing::CASES.iter().chain(protocol::CASES).chain(security::CASES);
    let cases = cases.chain(reports::CASES).chain(tls::CASES);
    let mut failures = Vec::new();
    for (name, case) in cases {
        eprintln!("case: {name}");
        if let Err(error) = case(&fixture) {
            failures.push(format!("{name}: {error:#}"));
        }
        fixture.reset()?;
    }
    anyhow::ensure!(failures.is_empty(), "{}", failures.join("\n\n"));
    Ok(())
}
