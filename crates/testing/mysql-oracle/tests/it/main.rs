//! Stock MySQL servers under the oracle: random DDL beside DML, cut off at random writes, and recovered from the model.

mod ddl;
mod ledger;
mod random;
mod server;

use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use ledger::{Ledger, Sequence};
use random::Random;
use server::{Directory, Totals};

const SERIES: [(&str, &str); 2] = [("8.4", "SIXFOLD_MYSQLD_8_4"), ("9.7", "SIXFOLD_MYSQLD_9_7")];
/// A server that is idle makes few writes, so a run that takes this long has a stuck session.
const RUN_TIME_MAX: Duration = Duration::from_secs(600);

fn program(series: &str) -> Option<PathBuf> {
    let (_, variable) = SERIES.iter().find(|(known, _)| *known == series)?;
    let program = std::env::var_os(variable).map(PathBuf::from).filter(|path| path.exists());
    if program.is_none() {
        println!("skipped: MySQL {series} is not installed");
    }
    program
}

/// One data directory, and what its clients were told.
struct Trial {
    directory: Directory,
    ledgers: [Ledger; 2],
    sequence: Sequence,
    random: Random,
}

impl Trial {
    fn new(program: PathBuf, seed: u64) -> Result<Trial> {
        let (directory, mut random) = (Directory::initialize(program)?, Random(seed));
        let ledgers = ["a", "b"].map(Ledger::new);
        let mut server = directory.start(&[], None)?;
        let mut session = server.connect()?.context("the server has ended")?;
        session
            .query("CREATE DATABASE d; CREATE DATABASE spatial_data; CREATE TABLESPACE shared")?;
        session.query(Sequence::CREATE)?;
        for ledger in &ledgers {
            session.query(&ledger.create(&mut random))?;
        }
        session.query("SHUTDOWN")?;
        server.wait()?;
        Ok(Trial { directory, ledgers, sequence: Sequence::default(), random })
    }

    /// Starts a server, checks what it has recovered, and works until it is cut off after so many writes.
    fn round(&mut self, writes: u64) -> Result<()> {
        let options = [
            // A small pool writes pages all the time. In a large one, builds reuse pages that are still dirty.
            self.random.pick(&[
                "--innodb-buffer-pool-size=6M",
                "--innodb-buffer-pool-size=6M",
                "--innodb-buffer-pool-size=128M",
            ]),
            self.random.pick(&["--innodb-change-buffering=none", "--innodb-change-buffering=all"]),
            self.random.pick(&["--innodb-log-writer-threads=0", "--innodb-log-writer-threads=1"]),
            self.random.pick(&["--innodb-fill-factor=100", "--innodb-fill-factor=20"]),
        ];
        let mut server = self.directory.start(&options, Some(writes))?;
        let sessions: Option<Vec<_>> = (0..4).map(|_| server.connect()).collect::<Result<_>>()?;
        let Some([mut first, mut second, mut third, mut fourth]) =
            sessions.and_then(|sessions| <[_; 4]>::try_from(sessions).ok())
        else {
            return server.ensure_cut();
        };
        let [one, other] = &mut self.ledgers;
        let checked = ledger::settle_prepared(&mut first)
            .and_then(|()| one.verify(&mut first))
            .and_then(|()| other.verify(&mut first))
            .and_then(|()| ddl::check_tables(&mut first))
            .and_then(|()| self.sequence.step(&mut first));
        if let Err(error) = checked {
            return if server::is_cut_off(&error) { server.ensure_cut() } else { Err(error) };
        }
        let (has_failed, deadline) = (AtomicBool::new(false), Instant::now() + RUN_TIME_MAX);
        let repeat = |mut random: Random, step: &mut dyn FnMut(&mut Random) -> Result<()>| {
            while !has_failed.load(Relaxed) {
                ensure!(Instant::now() < deadline, "the server was not cut off");
                match step(&mut random) {
                    Ok(()) => {}
                    Err(error) if server::is_cut_off(&error) => break,
                    Err(error) => {
                        return Err(error).inspect_err(|_| has_failed.store(true, Relaxed));
                    }
                }
            }
            Ok(())
        };
        let ([a, b, c, d], sequence) = ([(); 4].map(|()| self.random.fork()), &mut self.sequence);
        std::thread::scope(|scope| {
            let workers = [
                scope.spawn(|| repeat(a, &mut |random| one.step(&mut first, random))),
                scope.spawn(|| repeat(b, &mut |random| other.step(&mut second, random))),
                scope.spawn(|| repeat(c, &mut |random| ddl::alter_ledger(&mut third, random))),
                scope.spawn(|| {
                    repeat(d, &mut |random| {
                        sequence.step(&mut fourth)?;
                        ddl::other(&mut fourth, random)
                    })
                }),
            ];
            workers.into_iter().try_for_each(|worker| worker.join().expect("no panic"))
        })?;
        server.ensure_cut()
    }

    /// Runs rounds of up to so many writes, until one fails.
    fn run(&mut self, rounds: u64, writes_max: u64) -> Result<Totals> {
        for round in 0..rounds {
            // One cut in eight comes during recovery.
            let limit = if self.random.below(8) == 0 { 300 } else { writes_max };
            let writes = self.random.below(limit);
            let outcome = self.round(writes);
            let log = || {
                format!("in round {round}; the server's log ends with:\n{}", self.directory.log())
            };
            self.directory.totals().and(outcome).with_context(log)?;
        }
        self.directory.totals()
    }
}

#[test]
fn a_server_recovers_from_pages_that_equal_its_own() -> Result<()> {
    let Some(program) = program("8.4") else { return Ok(()) };
    let totals = Trial::new(program, 1)?.run(3, 12_000)?;
    ensure!(totals.compared > 100 && totals.images > 0, "{totals}");
    Ok(())
}

#[test]
#[ignore = "make test-mysql-pages"]
fn injected_faults_are_found() -> Result<()> {
    for program in SERIES.iter().filter_map(|(series, _)| program(series)) {
        for (fault, sign) in [("lsn-rule", "wrong"), ("lost-counters", "was used before")] {
            let mut trial = Trial::new(program.clone(), 2)?;
            trial.directory.fault = Some(fault.to_owned());
            let error =
                trial.run(40, 8000).err().with_context(|| format!("{fault} was not found"))?;
            ensure!(error.root_cause().to_string().contains(sign), "{fault}: {error:#}");
            println!("{}: {fault}: {}", program.display(), error.root_cause());
        }
    }
    Ok(())
}

/// `SERIES`, `FIRST_SEED` and `SEEDS` choose the runs, and `FAULT=stock` runs the control. Each seed has 25 cuts.
#[test]
#[ignore = "make test-mysql-pages"]
fn many_cuts_lose_nothing() -> Result<()> {
    let number =
        |name: &str, default: u64| std::env::var(name).map_or(Ok(default), |text| text.parse());
    let (first, seeds, chosen) =
        (number("FIRST_SEED", 0)?, number("SEEDS", 10)?, std::env::var("SERIES"));
    for (series, _) in SERIES
        .iter()
        .filter(|(series, _)| chosen.as_ref().is_ok_and(|one| one == series) || chosen.is_err())
    {
        let (Some(program), mut totals) = (program(series), Totals::default()) else { continue };
        for seed in first..first + seeds {
            let mut trial = Trial::new(program.clone(), seed)?;
            trial.directory.fault = std::env::var("FAULT").ok();
            let run = trial.run(25, 16_000);
            totals.add(&run.with_context(|| format!("MySQL {series}, seed {seed}"))?);
            println!("MySQL {series}, {} cuts: {totals}", 25 * (seed + 1 - first));
        }
    }
    Ok(())
}
