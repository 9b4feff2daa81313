//! Random sequences of operations against a model: every command does what it says, or changes nothing.
//!
//! [`generator`] turns a seed into [`operation`]s within a [`scope`]. [`executor`] runs their [`commands`] on an
//! [`installation`] while a [`client`] writes, and after each one [`checks`] compare everything with the [`model`].

mod checks;
mod client;
mod commands;
mod executor;
mod generator;
mod installation;
mod model;
mod operation;
mod scope;

use std::collections::BTreeMap;
use std::time::Instant;

use anyhow::{Result, ensure};

use self::executor::Executor;
use self::generator::{KINDS, sequence};
use self::installation::Installation;
use self::model::{Model, NEW_VERSION, OLD_VERSION};
use self::operation::Point;

/// Chosen for the kinds that they cover.
const QUICK_SEEDS: [u64; 2] = [48, 170];

/// How often each kind succeeded, and how often it was refused.
#[derive(Default)]
struct Counts(BTreeMap<&'static str, [usize; 2]>);

impl Counts {
    fn add(&mut self, kind: &'static str, is_refused: bool) {
        self.0.entry(kind).or_default()[usize::from(is_refused)] += 1;
    }

    /// What the model expects of these seeds.
    fn planned(seeds: impl IntoIterator<Item = u64>) -> Counts {
        let mut counts = Counts::default();
        for seed in seeds {
            let mut model = Model::new();
            for operation in sequence(seed) {
                counts.add(operation.kind, model.refusal(&operation).is_some());
                model.apply(&operation, &[]);
            }
        }
        counts
    }

    fn never_succeeded(&self) -> Vec<&'static str> {
        let kinds = KINDS.iter().map(|(kind, ..)| *kind);
        kinds.filter(|kind| self.0.get(kind).is_none_or(|[succeeded, _]| *succeeded == 0)).collect()
    }

    fn print(&self) {
        eprintln!("{:<16} succeeded  refused", "operation");
        for (kind, ..) in KINDS {
            let [succeeded, refused] = self.0.get(kind).copied().unwrap_or_default();
            eprintln!("{kind:<16} {succeeded:9}  {refused:7}");
        }
    }
}

/// Returns whether the seed has passed.
fn run_seed(installation: &Installation, seed: u64, counts: &mut Counts) -> bool {
    let (begun, operations) = (Instant::now(), sequence(seed));
    let mut executor = Executor::new(installation);
    let outcome = operations.iter().try_for_each(|operation| {
        counts.add(operation.kind, executor.step(&operations)?);
        Ok(())
    });
    let outcome = outcome.and_then(|()| executor.clean_up());
    let (transcript, seconds) = (executor.transcript.join("\n"), begun.elapsed().as_secs());
    match &outcome {
        Ok(()) => eprintln!("seed {seed} passed in {seconds} s:\n{transcript}"),
        Err(error) => eprintln!(
            "{}\nseed {seed} FAILED after these commands:\n{transcript}\n{error:#}",
            installation.dev.logs()
        ),
    }
    outcome.is_ok()
}

/// Runs all the seeds, also after one has failed. `None` if the test is skipped.
fn run(seeds: &[u64]) -> Result<Option<Counts>> {
    if ![OLD_VERSION, NEW_VERSION].into_iter().all(tests::installed::postgresql) {
        return Ok(None);
    }
    let Some(_minor) = tests::cluster::minors::upgradable_to(NEW_VERSION)? else { return Ok(None) };
    let (mut counts, mut failed, mut shared) = (Counts::default(), Vec::new(), None);
    for &seed in seeds {
        let installation = shared.take().map_or_else(Installation::start, Ok)?;
        if run_seed(&installation, seed, &mut counts) {
            shared = Some(installation);
        } else {
            failed.push(seed.to_string());
        }
    }
    counts.print();
    ensure!(
        failed.is_empty(),
        "repeat the seeds that failed with `SIXFOLD_TEST_SEEDS={} make test ARGS=random::full`",
        failed.join(",")
    );
    Ok(Some(counts))
}

#[test]
fn every_command_of_a_sequence_does_what_it_says_or_changes_nothing() -> Result<()> {
    run(&QUICK_SEEDS[..tests::rounds(1, 2)]).map(drop)
}

#[test]
fn consecutive_seeds_try_every_kind_and_a_seed_gives_one_sequence() {
    let counts = Counts::planned(1000..1000 + KINDS.len() as u64);
    assert_eq!(counts.never_succeeded(), [""; 0]);
    assert_eq!(sequence(7), sequence(7));
}

#[test]
fn some_seeds_go_back_to_a_moment_that_was_undone() {
    let does = |seed: &u64| {
        let mut model = Model::new();
        sequence(*seed).iter().any(|operation| {
            let is_undone = matches!(operation.action.point(), Some(Point::Moment(step)) if model.is_undone(*step));
            let does = is_undone && !operation.name.is_set_aside() && model.refusal(operation).is_none();
            model.apply(operation, &[]);
            does
        })
    };
    let seeds: Vec<u64> = (0..300).filter(does).collect();
    eprintln!("they are {seeds:?}");
    assert!(!seeds.is_empty());
}

mod full {
    use super::*;

    #[test]
    fn every_command_of_many_sequences_does_what_it_says_or_changes_nothing() -> Result<()> {
        let seeds = tests::moments::seeds(0..KINDS.len() as u64)?;
        if let Some(counts) = run(&seeds)?.filter(|_| seeds.len() >= KINDS.len()) {
            let missing = counts.never_succeeded();
            ensure!(missing.is_empty(), "these never succeeded: {missing:?}");
        }
        Ok(())
    }
}
