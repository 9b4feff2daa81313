//! Tries a round's logins at the reference and at each way in, and finds the differences.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Result, bail, ensure};

use super::client::{Login, Outcome, Statement};
use super::exceptions;
use super::idle_clients::IdleClients;
use super::plan::Round;
use super::site::{Kind, Site, Way};

/// A login that begins so long after a change is judged by the new state, however loaded the machine is.
const IN_FORCE_AFTER: Duration = Duration::from_secs(2);
/// For so long, a login that should work is tried again. One that should not work gets no second chance.
const RETRY_FOR: Duration = Duration::from_secs(15);
const RETRY_EVERY: Duration = Duration::from_millis(300);
const CLIENTS: usize = 3;

/// How the logins at one way in have ended.
#[derive(Clone, Debug, Default)]
pub struct Counts {
    admitted: usize,
    refused: usize,
    /// Refused only at this way in, by the manual's reason.
    excepted: BTreeMap<&'static str, usize>,
    retries: usize,
}

/// A login at one way in, with what the servers say to it.
#[derive(Clone, Copy)]
struct Trial<'a> {
    way_index: usize,
    login: &'a Login,
    at_writer: &'a Outcome,
    at_replica: &'a Outcome,
}

enum Verdict {
    Admitted,
    Refused,
    Excepted(&'static str),
    /// A difference, unless another attempt ends better.
    Retry(&'static str),
    Different(&'static str),
}

impl Counts {
    /// Agreement means nothing if nearly all logins end the same way.
    pub fn ensure_meaningful(&self) -> Result<()> {
        let all = self.admitted + self.refused + self.excepted.values().sum::<usize>();
        ensure!(
            self.admitted.min(self.refused) * 8 > all,
            "too few logins were admitted, or refused: {self:?}"
        );
        Ok(())
    }
}

impl Trial<'_> {
    fn expected(&self, on_replica: bool) -> &Outcome {
        if on_replica { self.at_replica } else { self.at_writer }
    }

    fn exception(&self, way: &Way, round: &Round) -> Option<&'static str> {
        match way.kind {
            Kind::Direct => None,
            Kind::Pooled => exceptions::of_pooling(way.leads_to_replica, round, self.login),
            Kind::PooledWrite => exceptions::of_pooled_write(round, self.login, self.at_replica),
            Kind::ForwardedWrite => exceptions::of_forwarding(self.at_writer, self.at_replica),
        }
    }

    fn judge(&self, way: &Way, round: &Round, outcome: &Outcome) -> Verdict {
        match outcome {
            Outcome::Misidentified(_) => Verdict::Different("gives another's session to"),
            Outcome::Unanswered => Verdict::Retry("does not answer"),
            Outcome::Admitted { on_replica, seen_address, .. } => {
                if !self.expected(*on_replica).is_admitted() {
                    Verdict::Different("wrongly admits")
                } else if !matches!(way.kind, Kind::Pooled | Kind::PooledWrite)
                    && *seen_address != self.login.source.to_string()
                {
                    Verdict::Different("hides the address of")
                } else if *on_replica == way.leads_to_replica {
                    Verdict::Admitted
                } else {
                    // A reader endpoint leads to the writer while the replica lags.
                    Verdict::Retry("chooses the other server for")
                }
            }
            _ if !self.expected(way.leads_to_replica).is_admitted() => Verdict::Refused,
            _ => self
                .exception(way, round)
                .map_or(Verdict::Retry("wrongly refuses"), Verdict::Excepted),
        }
    }
}

/// Puts a round in force, and returns its differences. `counts` has an entry for each way in.
pub fn round(
    site: &mut Site,
    round: &Round,
    idle: IdleClients,
    counts: &mut [Counts],
) -> Result<Vec<String>> {
    site.servers.apply(round)?;
    let applied = Instant::now();
    let at_writer = ask_reference(site.reference, &round.logins)?;
    let at_replica = match round.replica_rules {
        Some(_) => ask_reference(site.servers.all[1].address, &round.logins)?,
        None => at_writer.clone(),
    };
    let mut trials = Vec::new();
    for (index, login) in round.logins.iter().enumerate() {
        for way_index in 0..site.ways.len() {
            trials.push(Trial {
                way_index,
                login,
                at_writer: &at_writer[index],
                at_replica: &at_replica[index],
            });
        }
    }
    // Where only the server authenticates, nothing has to follow it.
    if site.ways.iter().any(|way| way.kind != Kind::Direct) {
        std::thread::sleep(IN_FORCE_AFTER.saturating_sub(applied.elapsed()));
    }
    let mut comparison =
        Comparison { ways: &site.ways, round, counts, trials, differences: Vec::new() };
    comparison.try_remaining(true);
    // They leave before the retries, since PgBouncer 1.18 refuses a reused name until the old role's clients have left.
    if let Err(error) = idle.check_and_close(&mut site.servers, round) {
        comparison.differences.push(format!("{error:#}"));
    }
    let begun = Instant::now();
    while !comparison.trials.is_empty() && comparison.differences.is_empty() {
        std::thread::sleep(RETRY_EVERY);
        comparison.try_remaining(begun.elapsed() < RETRY_FOR);
    }
    Ok(comparison.differences)
}

struct Comparison<'a> {
    ways: &'a [Way],
    round: &'a Round,
    counts: &'a mut [Counts],
    /// Those without a final verdict.
    trials: Vec<Trial<'a>>,
    differences: Vec<String>,
}

impl Comparison<'_> {
    fn try_remaining(&mut self, may_retry: bool) {
        let trials = std::mem::take(&mut self.trials);
        let outcomes =
            in_parallel(&trials, |trial| self.ways[trial.way_index].attempt(trial.login));
        for (trial, outcome) in trials.into_iter().zip(outcomes) {
            let way = &self.ways[trial.way_index];
            let counts = &mut self.counts[trial.way_index];
            match trial.judge(way, self.round, &outcome) {
                Verdict::Admitted => counts.admitted += 1,
                Verdict::Refused => counts.refused += 1,
                Verdict::Excepted(reason) => *counts.excepted.entry(reason).or_default() += 1,
                Verdict::Retry(fault) if may_retry => {
                    eprintln!("retrying: {} {fault} {:?}: {outcome:?}", way.name, trial.login.user);
                    counts.retries += 1;
                    self.trials.push(trial);
                }
                Verdict::Retry(fault) | Verdict::Different(fault) => {
                    let expected = trial.expected(way.leads_to_replica);
                    self.differences.push(format!(
                        "{} {fault} {:?}\n    got {outcome:?}\n    expected {expected:?}",
                        way.name, trial.login
                    ));
                }
            }
        }
    }
}

/// The server's decisions. A lost connection is none, so it is never taken for a refusal.
fn ask_reference(address: SocketAddr, logins: &[Login]) -> Result<Vec<Outcome>> {
    let decide = |login: &Login| {
        let begun = Instant::now();
        loop {
            let outcome = login.attempt(address, Statement::Read);
            match &outcome {
                Outcome::Admitted { seen_address, .. }
                    if *seen_address == login.source.to_string() =>
                {
                    return Ok(outcome);
                }
                Outcome::Refused(_) => return Ok(outcome),
                Outcome::Failed(_) if begun.elapsed() < RETRY_FOR => {
                    std::thread::sleep(RETRY_EVERY)
                }
                _ => bail!("the reference answers {login:?} with {outcome:?}"),
            }
        }
    };
    in_parallel(logins, decide).into_iter().collect()
}

/// The results are in the order of the items.
fn in_parallel<T: Sync, R: Send + Sync>(items: &[T], work: impl Fn(&T) -> R + Sync) -> Vec<R> {
    let results: Vec<OnceLock<R>> = items.iter().map(|_| OnceLock::new()).collect();
    let next = AtomicUsize::new(0);
    std::thread::scope(|scope| {
        for _ in 0..CLIENTS {
            scope.spawn(|| {
                loop {
                    let index = next.fetch_add(1, Ordering::Relaxed);
                    let Some(item) = items.get(index) else { return };
                    results[index].get_or_init(|| work(item));
                }
            });
        }
    });
    results.into_iter().filter_map(OnceLock::into_inner).collect()
}
