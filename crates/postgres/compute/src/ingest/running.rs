//! What a standby must know about running transactions, kept in the catalog so that it can start at any position.
//!
//! - D100: the catalog has a lower bound on the running transactions' ids, and the `AccessExclusiveLock`s that they
//!   have logged. With `pg_xact`, that is all that a `RUNNING_XACTS` snapshot at the same position would say.
//!
//! The bound is the file [`file::OLDEST_RUNNING`], a little-endian `u32`. Locks are in the files [`file::LOCKS`] as
//! PostgreSQL logs them, up to [`LOCKS_PER_FILE`] in each, so the cost of one lock does not grow with their number.
//!
//! [`orphans`] follows the relations that these transactions create.
//!
//! Pure.

pub(crate) mod orphans;

use std::collections::BTreeSet;

use bytes::Bytes;
use pgwal::layout::op::{rm, standby};
use pgwal::slru::xid_precedes;
use pgwal::{CheckPoint, Effects, Record};

use self::orphans::Orphans;
use crate::catalog::changes::Draft;
use crate::catalog::{Catalog, file};

const LOCKS_PER_FILE: usize = 32;
/// In `xl_standby_locks`, the locks follow their count.
const LOCKS_AT: usize = 4;

/// `xl_standby_lock`: transaction, database and relation.
pub(crate) type Lock = [u8; 12];

/// The transaction that holds a lock.
pub(crate) fn holder(lock: &Lock) -> u32 {
    lock.first_chunk().map_or(0, |xid| u32::from_le_bytes(*xid))
}

/// No older transaction is running. `None` if only release 0.1 has written the volume.
pub(crate) fn oldest(catalog: &Catalog) -> Option<u32> {
    Some(u32::from_le_bytes(*catalog.file(file::OLDEST_RUNNING)?.first_chunk()?))
}

/// The stored locks. Some may belong to transactions that have just ended.
pub(crate) fn locks(catalog: &Catalog) -> impl Iterator<Item = Lock> {
    files(catalog).flat_map(|(_, locks)| locks.iter().copied())
}

/// The files in use. Files are emptied but never removed, so there is no gap among them.
fn files(catalog: &Catalog) -> impl Iterator<Item = (u32, &[Lock])> {
    file::LOCKS.map_while(|number| Some((number, catalog.file(number)?.as_chunks::<12>().0)))
}

/// Keeps those files up to date.
#[derive(Debug, Clone, Default)]
pub(crate) struct Running {
    /// The stored locks, and so whether there are any.
    held: BTreeSet<Lock>,
    pub(crate) orphans: Orphans,
}

impl Running {
    pub(crate) fn of(catalog: &Catalog) -> Running {
        Running { held: locks(catalog).collect(), orphans: Orphans::of(catalog) }
    }

    /// Takes note of one record, whose other changes the catalog already has.
    #[inline]
    pub(crate) fn note(
        &mut self,
        record: &Record,
        effects: &Effects,
        catalog: &mut Catalog,
        draft: &mut Draft,
    ) {
        self.orphans.note(record, effects, catalog, draft);
        if let Some(xact) = &effects.xact {
            let ended = || xact.subxacts.iter().chain([&xact.xid]);
            if xact.kind.is_end() && ended().any(|xid| self.holds_any(*xid)) {
                let ended: BTreeSet<u32> = ended().copied().collect();
                self.release(catalog, draft, |xid| ended.contains(&xid));
            }
        } else if let Some(running) = &effects.running {
            // A snapshot may have logged a lock once more just after its transaction ended.
            self.release(catalog, draft, |xid| xid_precedes(xid, running.oldest_running));
            set_oldest(catalog, draft, running.oldest_running);
        } else if record.rmid == rm::STANDBY && record.op() == standby::LOCK {
            let logged = record.main.get(LOCKS_AT..).unwrap_or_default().as_chunks::<12>().0;
            self.acquire(catalog, draft, logged);
        } else if effects.is_shutdown_checkpoint()
            && let Some(checkpoint) = CheckPoint::decode(&record.main)
        {
            let prepared: BTreeSet<u32> = catalog.prepared().keys().copied().collect();
            self.release(catalog, draft, |xid| !prepared.contains(&xid));
            let older = |a: u32, b: u32| if xid_precedes(b, a) { b } else { a };
            set_oldest(
                catalog,
                draft,
                prepared.into_iter().fold(checkpoint.next_xid as u32, older),
            );
        }
    }

    fn holds_any(&self, xid: u32) -> bool {
        let mut first = [0; 12];
        first[..4].copy_from_slice(&xid.to_le_bytes());
        self.held.range(first..).next().is_some_and(|lock| holder(lock) == xid)
    }

    fn acquire(&mut self, catalog: &mut Catalog, draft: &mut Draft, logged: &[Lock]) {
        let new: Vec<Lock> =
            logged.iter().copied().filter(|lock| self.held.insert(*lock)).collect();
        let mut rest = new.as_slice();
        for number in file::LOCKS {
            if rest.is_empty() {
                return;
            }
            let stored = catalog.file(number).map_or(&[][..], |stored| stored);
            let free = LOCKS_PER_FILE.saturating_sub(stored.len() / size_of::<Lock>());
            let (now, later) = rest.split_at(free.min(rest.len()));
            if !now.is_empty() {
                let content = [stored, now.as_flattened()].concat();
                catalog.put_file(draft, number, content.into());
            }
            rest = later;
        }
    }

    fn release(&mut self, catalog: &mut Catalog, draft: &mut Draft, ended: impl Fn(u32) -> bool) {
        let stays = |lock: &Lock| !ended(holder(lock));
        if self.held.iter().all(stays) {
            return;
        }
        self.held.retain(stays);
        let changed: Vec<(u32, Vec<u8>)> = files(catalog)
            .filter(|(_, locks)| !locks.iter().all(stays))
            .map(|(number, locks)| {
                (number, locks.iter().copied().filter(stays).flatten().collect())
            })
            .collect();
        for (number, content) in changed {
            catalog.put_file(draft, number, content.into());
        }
    }
}

fn set_oldest(catalog: &mut Catalog, draft: &mut Draft, xid: u32) {
    if oldest(catalog) != Some(xid) {
        catalog.put_file(draft, file::OLDEST_RUNNING, Bytes::copy_from_slice(&xid.to_le_bytes()));
    }
}

#[cfg(test)]
mod tests {
    use pgwal::layout::op::{xact, xlog};
    use types::{GroupId, Lsn, Span};

    use super::*;

    fn note(catalog: &mut Catalog, xid: u32, (rmid, info): (u8, u8), main: Vec<u8>) {
        let draft = pgwal::Draft { xid, rmid, info, main: main.into(), ..pgwal::Draft::default() };
        let span = Span { start: Lsn(0x100), end: Lsn(0x200) };
        let record = Record::parse(span, draft.encode(Lsn(8)).expect("short")).expect("valid");
        let effects = pgwal::effects(&record).expect("known");
        // Starts from the catalog each time, as a restarted daemon does.
        Running::of(catalog).note(&record, &effects, catalog, &mut Draft::new());
    }

    fn lock(catalog: &mut Catalog, xid: u32, relation: u32) {
        let main = [1, xid, 5, relation].map(u32::to_le_bytes).concat();
        note(catalog, xid, (rm::STANDBY, standby::LOCK), main);
    }

    #[test]
    fn locks_stay_until_their_transaction_is_known_to_have_ended() {
        let catalog = &mut Catalog::new(1 << 30, [GroupId(0)]);
        let held = |catalog: &Catalog, xid| locks(catalog).filter(|of| holder(of) == xid).count();
        for relation in (0..100).chain(0..100) {
            [700, 701, 702].into_iter().for_each(|xid| lock(catalog, xid, relation));
        }
        assert_eq!([700, 701, 702].map(|xid| held(catalog, xid)), [100; 3]);
        note(catalog, 701, (rm::XACT, xact::COMMIT), vec![0; 8]);
        assert_eq!([700, 701, 702].map(|xid| held(catalog, xid)), [100, 0, 100]);
        let snapshot = [0, 0, 0, 703, 702, 701].map(u32::to_le_bytes).concat();
        note(catalog, 0, (rm::STANDBY, standby::RUNNING_XACTS), snapshot);
        assert_eq!((oldest(catalog), locks(catalog).count()), (Some(702), 100));
        let used = files(catalog).count();
        (0..200).for_each(|relation| lock(catalog, 703, relation));
        assert_eq!(files(catalog).count(), used, "free places are used again");
        let checkpoint = CheckPoint { next_xid: 900, ..CheckPoint::default() };
        note(catalog, 0, (rm::XLOG, xlog::CHECKPOINT_SHUTDOWN), checkpoint.encode().to_vec());
        assert_eq!((oldest(catalog), locks(catalog).count()), (Some(900), 0));
    }
}
