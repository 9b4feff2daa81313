//! Consumers that hold the log (V17, V18): they start, advance, stall and leave at random, and a naive model says
//! what each of them must find after an opening and in every copy.

use std::collections::BTreeMap;

use bytes::Bytes;
use protocol::holds::{self, HoldError, Scan, Scanned};
use protocol::{Hold, Holds, Record, Rules};
use segstore::Store;
use types::{Epoch, Lsn, PageKey, SegmentId, Span};

use crate::options::Options;
use crate::oracle::Violation;
use crate::pages::Pages;
use crate::rng::Rng;
use crate::run::{Failure, Outcome, guarded, phases, world};
use crate::world::VOLUME;

const NAMES: [&str; 3] = ["backup", "slot/a", "slot/b"];

/// Each consumer's hold, and whether it has ever been beyond its limit.
type Model = BTreeMap<&'static str, (Hold, bool)>;

/// The consumers of one run.
#[derive(Default)]
pub(crate) struct Consumers {
    writers: BTreeMap<Epoch, (Holds, Model)>,
    /// Each record as it was before it was held, and the model after it.
    made: BTreeMap<(Epoch, Lsn), (Record, Model)>,
}

/// Runs a seed with consumers that hold the log. Also returns how many held records were read from real stores.
///
/// # Errors
/// The first broken promise, or invariant.
pub fn run_consumers<R: Rules>(seed: u64) -> Result<(Outcome, u64), Box<Failure>> {
    let mut rng = Rng::new(seed);
    let options = Options::of(&mut rng);
    let mut world = world::<R>(seed, rng, options, false)?;
    world.oracle.consumers = Some(Consumers::default());
    let mut read = 0;
    let outcome = guarded(seed, world, |world| {
        phases(world)?;
        let segment = SegmentId { volume: VOLUME, group: holds::GROUP };
        let groups = world.geometry.iter().filter(|(group, ..)| *group == holds::GROUP);
        for name in groups.flat_map(|(_, _, members)| members.present()) {
            let store = world.nodes[world.index(name)].store();
            let store = store.ok_or_else(|| Violation(format!("{name} is down")))?;
            read += world.oracle.check_holds(store, segment)?;
        }
        Ok(())
    })?;
    Ok((outcome, read))
}

impl Consumers {
    /// A new writer loads the holds at the end of `log`.
    pub(crate) fn open(
        &mut self,
        epoch: Epoch,
        pages: &mut Promised<'_>,
        log: &[(Epoch, Span)],
    ) -> Result<(), Violation> {
        let (holds, _) = self.check(pages, log)?;
        self.writers.insert(epoch, (holds, self.model(log)));
        Ok(())
    }

    /// Now and then one consumer does something; then the record is held.
    pub(crate) fn append(&mut self, epoch: Epoch, record: &mut Record, rng: &mut Rng) {
        let (holds, model) = self.writers.get_mut(&epoch).expect("a writer has opened");
        if rng.chance(150) {
            act(holds, model, rng);
        }
        for (hold, lost) in model.values_mut() {
            *lost |= hold.from.is_some_and(|from| record.span.end > from.plus(hold.limit_bytes));
        }
        self.made.insert((epoch, record.span.end), (record.clone(), model.clone()));
        holds.append(record);
    }

    /// Checks one complete copy; how many held records were read from it.
    pub(crate) fn check_copy(
        &self,
        store: &Store,
        segment: SegmentId,
        log: &[(Epoch, Span)],
    ) -> Result<u64, Violation> {
        let end = log.last().map_or(Lsn::ZERO, |(_, span)| span.end);
        Ok(self.check(&mut Stored(store, segment, end), log)?.1)
    }

    fn model(&self, log: &[(Epoch, Span)]) -> Model {
        log.last().map(|(epoch, span)| self.made[&(*epoch, span.end)].1.clone()).unwrap_or_default()
    }

    fn check(
        &self,
        pages: &mut impl Scan<Error = Violation>,
        log: &[(Epoch, Span)],
    ) -> Result<(Holds, u64), Violation> {
        let last = log.last().map_or(Span::ZERO, |(_, span)| *span);
        let (holds, model) = (Holds::load(pages, last)?, self.model(log));
        if !holds.iter().eq(model.iter().map(|(name, (hold, _))| (*name, hold))) {
            return Err(Violation(format!("holds at {last} are {holds:?}, promised {model:?}")));
        }
        let mut read = 0;
        for (name, (hold, lost)) in &model {
            let Some(from) = hold.from.filter(|from| *from < last.end) else { continue };
            let promised = log.iter().filter(|(_, span)| span.end > from);
            let promised = promised.map(|(epoch, span)| &self.made[&(*epoch, span.end)].0);
            match pages.held_log(from, last.end) {
                Ok(found) if holds.covers(from) && found.iter().eq(promised) => {
                    read += found.len() as u64;
                }
                Err(_) if *lost && !holds.covers(from) => {}
                found => return Err(Violation(format!("{name} at {from} finds {found:?}"))),
            }
        }
        Ok((holds, read))
    }
}

fn act(holds: &mut Holds, model: &mut Model, rng: &mut Rng) {
    let name = NAMES[rng.below(NAMES.len() as u64) as usize];
    let (from, limit_bytes, lost) = match model.get(name) {
        None => (holds.end(), rng.between(2_000, 40_000), false),
        Some(_) if rng.chance(100) => {
            model.remove(name);
            return holds.remove(name);
        }
        Some((hold, lost)) => {
            let from = hold.from.unwrap_or_default();
            (Lsn(rng.between(from.0, holds.end().0)), hold.limit_bytes, *lost)
        }
    };
    let state = Bytes::copy_from_slice(&rng.next_u64().to_le_bytes());
    let hold = Hold { from: Some(from), limit_bytes, state };
    holds.put(name, hold.clone());
    model.insert(name, (hold, lost));
}

impl From<HoldError> for Violation {
    fn from(error: HoldError) -> Violation {
        Violation(error.to_string())
    }
}

/// The promised pages at a read point.
pub(crate) struct Promised<'a>(pub(crate) &'a Pages, pub(crate) Lsn);

impl Scan for Promised<'_> {
    type Error = Violation;

    fn scan(&mut self, from: PageKey, to: PageKey) -> Result<Scanned, Violation> {
        let all = self.0.all(holds::GROUP, self.1).map_err(|error| Violation(error.to_string()))?;
        let within = all.into_iter().filter(|(key, _)| (from..to).contains(key));
        Ok((within.map(|(key, (end, page))| (key, end, page.into())).collect(), None))
    }
}

/// One copy's pages at a read point.
struct Stored<'a>(&'a Store, SegmentId, Lsn);

impl Scan for Stored<'_> {
    type Error = Violation;

    fn scan(&mut self, from: PageKey, to: PageKey) -> Result<Scanned, Violation> {
        self.0.scan(self.1, &from, &to, self.2, 1_000).map_err(|e| Violation(e.to_string()))
    }
}
