//! Every way in admits exactly those whom the server admits. `docs/internals/testing.md` describes the test.
//!
//! A seed gives a `plan` of rounds, made of a `catalog` and `rules`. Each round is put in force on the `servers` of a `site`.
//! `compare` then tries its logins with a `client`, and allows only the manual's `exceptions`.

mod catalog;
mod client;
mod compare;
mod dice;
mod exceptions;
mod idle_clients;
mod plan;
mod rules;
mod scram;
mod servers;
mod site;
mod transport;

use std::ops::Range;
use std::time::Instant;

use anyhow::{Context as _, Result, ensure};
use tests::PgBouncer;
use tests::cluster::minors;

use compare::Counts;
use idle_clients::IdleClients;
use plan::Scope;
use site::Site;

/// The remaining seeds are left out when so many have failed.
const FAILED_SEEDS_MAX: usize = 5;

fn run(mut site: Site, usual_seeds: Range<u64>) -> Result<()> {
    let mut counts = vec![Counts::default(); site.ways.len()];
    let mut failed = Vec::new();
    for seed in tests::moments::seeds(usual_seeds)? {
        let begun = Instant::now();
        match run_seed(&mut site, seed, &mut counts) {
            Ok(()) => eprintln!("seed {seed}: no difference, {:.1?}", begun.elapsed()),
            Err(error) => {
                eprintln!("seed {seed} failed:\n{error:#}");
                failed.push(seed.to_string());
            }
        }
        if failed.len() == FAILED_SEEDS_MAX {
            break;
        }
    }
    for (way, counts) in site.ways.iter().zip(&counts) {
        eprintln!("{}: {counts:?}", way.name);
    }
    ensure!(
        failed.is_empty(),
        "repeat the seeds that failed with SIXFOLD_TEST_SEEDS={}",
        failed.join(",")
    );
    counts.iter().try_for_each(Counts::ensure_meaningful)
}

fn run_seed(site: &mut Site, seed: u64, counts: &mut [Counts]) -> Result<()> {
    site.servers.reset()?;
    let scope = Scope { has_patterns: site.servers.major >= 16, rules_diverge: site.rules_diverge };
    let rounds = plan::rounds(seed, scope);
    let mut history = String::new();
    let mut is_same = true;
    for (index, round) in rounds.iter().enumerate() {
        history += &format!("--- round {}\n{round}", index + 1);
        let idle =
            rounds[..index].last().map(|previous| IdleClients::connect(&site.ways, previous));
        let differences = compare::round(site, round, idle.unwrap_or_default(), counts)
            .with_context(|| history.clone())?;
        // The later rounds still run, so that one fault does not hide another.
        for difference in differences {
            history += &format!("DIFFERENCE: {difference}\n");
            is_same = false;
        }
    }
    ensure!(is_same, "{history}");
    Ok(())
}

fn run_with(
    pgbouncer: PgBouncer,
    site: fn(PgBouncer) -> Result<Site>,
    seeds: Range<u64>,
) -> Result<()> {
    if pgbouncer.is_installed() { run(site(pgbouncer)?, seeds) } else { Ok(()) }
}

/// The tests' usual version has no regular expressions in its rules.
fn pooled_on_postgresql_18(pgbouncer: PgBouncer, seeds: Range<u64>) -> Result<()> {
    if !tests::installed::postgresql(18) {
        return Ok(());
    }
    let _programs = minors::of_major(18)?;
    run_with(pgbouncer, Site::pooled, seeds)
}

#[cfg(feature = "suites")]
#[test]
fn pooled_endpoints_of_pgbouncer_1_18_admit_whom_the_server_admits() -> Result<()> {
    run_with(PgBouncer::V1_18, Site::pooled, 2..4)
}

#[test]
fn pooled_endpoints_of_pgbouncer_1_24_admit_whom_the_server_admits() -> Result<()> {
    pooled_on_postgresql_18(PgBouncer::V1_24, 3..5)
}

#[cfg(feature = "suites")]
#[test]
fn direct_endpoints_admit_whom_the_server_admits() -> Result<()> {
    run(Site::routed(true)?, 1..2)
}

#[cfg(feature = "suites")]
#[test]
fn a_forwarding_replica_admits_whom_the_server_admits() -> Result<()> {
    run(Site::forwarding()?, 1..2)
}

#[cfg(feature = "suites")]
mod full {
    use super::*;

    #[test]
    fn pgbouncer_1_18_shows_no_difference() -> Result<()> {
        run_with(PgBouncer::V1_18, Site::pooled, 0..50)
    }

    #[test]
    fn pgbouncer_1_18_on_postgresql_18_shows_no_difference() -> Result<()> {
        pooled_on_postgresql_18(PgBouncer::V1_18, 50..100)
    }

    #[test]
    fn pgbouncer_1_24_shows_no_difference() -> Result<()> {
        run_with(PgBouncer::V1_24, Site::pooled, 50..100)
    }

    #[test]
    fn pgbouncer_1_24_on_postgresql_18_shows_no_difference() -> Result<()> {
        pooled_on_postgresql_18(PgBouncer::V1_24, 0..50)
    }

    #[test]
    fn socket_handoff_shows_no_difference() -> Result<()> {
        run(Site::routed(true)?, 0..10)
    }

    #[test]
    fn forwarded_bytes_show_no_difference() -> Result<()> {
        run(Site::routed(false)?, 10..20)
    }

    #[test]
    fn write_forwarding_shows_no_difference() -> Result<()> {
        run(Site::forwarding()?, 20..30)
    }

    #[test]
    fn pooled_write_forwarding_shows_no_difference() -> Result<()> {
        run_with(PgBouncer::V1_18, Site::pooled_forwarding, 50..60)
    }

    #[test]
    fn green_shows_no_difference() -> Result<()> {
        run_with(PgBouncer::V1_18, Site::green, 30..40)
    }

    #[test]
    fn a_secondary_region_shows_no_difference() -> Result<()> {
        run_with(PgBouncer::V1_24, Site::secondary_region, 40..50)
    }
}
