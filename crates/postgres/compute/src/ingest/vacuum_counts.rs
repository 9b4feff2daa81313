//! Counts changed rows per table from the log and keeps the counts in the volume, so that the next writer's
//! autovacuum knows which tables need it. PostgreSQL's own statistics die with its host. Pure.
//!
//! - D43: the counts are estimates. A table's are stored, with the record that changes them, once they differ from the
//!   stored ones by 50 rows and a sixteenth; so no record is written for them and none lags behind a commit.
//! - D235: the log shows neither an `ANALYZE` nor which table a new file belongs to. For both, the server logs its own
//!   count of changed rows (`shim` L153), which replaces this one.
//!
//! A deleted or replaced row leaves one line pointer that only VACUUM frees. Heap-only updates leave none.

use std::collections::BTreeMap;

use pgwal::effects::{CatalogChange, Effects};
use pgwal::keys::{Fork, Rel};
use pgwal::layout::op::{self, heap, heap2, rm};
use pgwal::record::Source;
use pgwal::version::v17::{PRUNE_VACUUM_CLEANUP, PRUNE_VACUUM_SCAN, Prune};
use pgwal::{Record, Version};
use seam::vacuum::{Counts, ENTRY_BYTES, Entry, REPORT_MARK};

use crate::catalog::changes::Draft;
use crate::catalog::{Catalog, file};

/// Autovacuum's default threshold: fewer rows start nothing.
const DRIFT_ROWS: u64 = 50;
const DRIFT_DIVISOR: u64 = 16;

const FIRST: Rel = Rel { tablespace: 0, database: 0, relation: 0 };

#[derive(Clone, Copy, Debug, Default)]
struct Table {
    now: Counts,
    stored: Counts,
}

/// See the module's description.
#[derive(Debug, Clone, Default)]
pub struct VacuumCounts {
    /// By the catalog file that holds them.
    tables: BTreeMap<(u32, Rel), Table>,
}

impl VacuumCounts {
    /// The stored counts of the tables that exist.
    #[must_use]
    pub fn of(catalog: &Catalog) -> VacuumCounts {
        let files = file::VACUUM_COUNTS.filter_map(|number| catalog.file(number));
        let entries = files.flat_map(|file| file.chunks(ENTRY_BYTES)).filter_map(Entry::decode);
        let tables = entries.filter_map(|Entry { tablespace, database, relation, counts }| {
            let rel = Rel { tablespace, database, relation };
            catalog.blocks(rel, Fork::Main)?;
            Some((key(rel), Table { now: counts, stored: counts }))
        });
        VacuumCounts { tables: tables.collect() }
    }

    /// The tables that have changed rows.
    #[must_use]
    pub fn entries(&self) -> Vec<Entry> {
        let changed = self.tables.iter().filter(|(_, table)| table.now != Counts::default());
        changed.map(|((_, rel), table)| entry(*rel, table.now)).collect()
    }

    /// Counts one record.
    pub(crate) fn note(
        &mut self,
        record: &Record,
        effects: &Effects,
        catalog: &mut Catalog,
        draft: &mut Draft,
    ) {
        for change in &effects.catalog {
            match change {
                CatalogChange::Dropped(rel) => drop(self.tables.remove(&key(*rel))),
                CatalogChange::DatabaseDropped { tablespace, database } => {
                    self.tables.retain(|(_, rel), _| {
                        (rel.tablespace, rel.database) != (*tablespace, *database)
                    })
                }
                _ => {}
            }
        }
        if let Some((change, block)) = Rows::of(record).zip(record.blocks.first()) {
            self.count(block.rel, change, catalog, draft);
        } else if let Some(Entry { tablespace, database, relation, counts }) = reported(record) {
            let rel = Rel { tablespace, database, relation };
            if catalog.blocks(rel, Fork::Main).is_some() {
                self.count(rel, Rows::Reported(counts.changed), catalog, draft);
            }
        }
    }

    /// Counts a record without effects on the catalog, unless the counts would have to be stored with it.
    #[inline]
    pub(super) fn try_note(&mut self, record: &Record<&[u8]>) -> bool {
        let Some((change, block)) = Rows::of(record).zip(record.blocks.first()) else {
            return true;
        };
        let Some(table) = self.tables.get_mut(&key(block.rel)) else { return false };
        let mut changed = *table;
        change.apply(&mut changed.now);
        if has_drifted(&changed) {
            return false;
        }
        table.now = changed.now;
        true
    }

    fn count(&mut self, rel: Rel, change: Rows, catalog: &mut Catalog, draft: &mut Draft) {
        let (number, _) = key(rel);
        let table = self.tables.entry((number, rel)).or_default();
        change.apply(&mut table.now);
        if !has_drifted(table) {
            return;
        }
        let mut content = Vec::new();
        for ((_, other), table) in self.tables.range_mut((number, FIRST)..(number + 1, FIRST)) {
            if *other == rel || table.stored != Counts::default() {
                table.stored = table.now;
                content.extend(entry(*other, table.now).encode());
            }
        }
        catalog.put_file(draft, number, content.into());
    }
}

/// What a record does to a table's rows.
#[derive(Clone, Copy, Debug)]
enum Rows {
    Inserted(u16),
    /// One was deleted, or replaced by an update that indexes know of.
    Died,
    UpdatedHeapOnly,
    /// VACUUM freed so many line pointers.
    Freed(u16),
    /// VACUUM found a page all visible.
    Visited,
    /// The server says that so many have changed since the last `ANALYZE`.
    Reported(u64),
}

impl Rows {
    #[inline]
    fn of(record: &Record<impl Source>) -> Option<Rows> {
        let count = |at: usize| Some(u16::from_le_bytes(*record.main.get(at..)?.first_chunk()?));
        match (record.rmid, record.info & op::heap_flags::OP_MASK) {
            (rm::HEAP, heap::INSERT) => Some(Rows::Inserted(1)),
            (rm::HEAP, heap::DELETE | heap::UPDATE) => Some(Rows::Died),
            (rm::HEAP, heap::HOT_UPDATE) => Some(Rows::UpdatedHeapOnly),
            (rm::HEAP2, heap2::MULTI_INSERT) => count(2).map(Rows::Inserted),
            (rm::HEAP2, kind) if is_freed_by_vacuum(record, kind) => match record.version() {
                Version::V15 | Version::V16 => count(0).map(Rows::Freed),
                _ => {
                    let prune = Prune::parse(&record.main, &record.blocks.first()?.data)?;
                    u16::try_from(prune.unused.len() / 2).ok().map(Rows::Freed)
                }
            },
            (rm::HEAP2, heap2::VISIBLE) => Some(Rows::Visited),
            _ => None,
        }
    }

    #[inline]
    fn apply(self, counts: &mut Counts) {
        let add = |count: &mut u64, rows: u16| *count = count.saturating_add(rows.into());
        match self {
            Rows::Inserted(rows) => {
                add(&mut counts.inserted, rows);
                add(&mut counts.changed, rows);
            }
            Rows::Died => {
                add(&mut counts.dead, 1);
                add(&mut counts.changed, 1);
            }
            Rows::UpdatedHeapOnly => add(&mut counts.changed, 1),
            // Only as they are freed: a VACUUM that is interrupted, or held back by a snapshot, leaves the rest.
            Rows::Freed(rows) => counts.dead = counts.dead.saturating_sub(rows.into()),
            Rows::Visited => counts.inserted = 0,
            Rows::Reported(rows) => counts.changed = rows,
        }
    }
}

fn reported(record: &Record) -> Option<Entry> {
    let is_noop = record.rmid == rm::XLOG && record.op() == op::xlog::NOOP;
    Entry::decode(is_noop.then_some(&record.main)?.strip_prefix(REPORT_MARK)?)
}

/// Whether a Heap2 record of this type is one with which VACUUM frees line pointers. Since PostgreSQL 17 it does that in
/// its first pass if the table has no indexes.
pub(crate) fn is_freed_by_vacuum(record: &Record<impl Source>, kind: u8) -> bool {
    match kind {
        PRUNE_VACUUM_CLEANUP if record.version() >= Version::V17 => true,
        kind => kind == heap2::VACUUM,
    }
}

const _: () = assert!(heap2::VACUUM == PRUNE_VACUUM_SCAN);

#[inline]
fn has_drifted(Table { now, stored }: &Table) -> bool {
    let far = |a: u64, b: u64| a.abs_diff(b) >= DRIFT_ROWS + a.min(b) / DRIFT_DIVISOR;
    far(now.dead, stored.dead)
        || far(now.changed, stored.changed)
        || far(now.inserted, stored.inserted)
}

/// Tables are spread over the files, so that storing one rewrites few others.
fn key(rel: Rel) -> (u32, Rel) {
    let files = file::VACUUM_COUNTS;
    let spread = (rel.relation ^ rel.database.rotate_left(16)).wrapping_mul(0x9e37_79b1) >> 16;
    (files.start + spread % (files.end - files.start), rel)
}

fn entry(Rel { tablespace, database, relation }: Rel, counts: Counts) -> Entry {
    Entry { tablespace, database, relation, counts }
}

#[cfg(test)]
mod tests {
    use super::*;
    use types::GroupId;

    const REL: Rel = Rel { tablespace: 1663, database: 5, relation: 16384 };

    /// Applies a change so many times; how often the volume was written.
    fn repeat(counts: &mut VacuumCounts, catalog: &mut Catalog, rows: Rows, times: u32) -> usize {
        let mut is_stored = || {
            let mut draft = Draft::new();
            counts.count(REL, rows, catalog, &mut draft);
            !draft.is_empty()
        };
        (0..times).filter(|_| is_stored()).count()
    }

    fn stored(catalog: &Catalog) -> Counts {
        VacuumCounts::of(catalog).entries().first().map(|entry| entry.counts).unwrap_or_default()
    }

    #[test]
    fn the_volume_follows_dead_rows_closely_with_few_writes() {
        let mut catalog = Catalog::new(1 << 20, [GroupId(0)]);
        catalog.create_fork(&mut Draft::new(), REL, Fork::Main);
        let mut counts = VacuumCounts::default();
        assert_eq!(repeat(&mut counts, &mut catalog, Rows::Died, 49), 0);
        assert!(repeat(&mut counts, &mut catalog, Rows::Died, 99_951) < 100);
        assert!((94_000..=100_000).contains(&stored(&catalog).dead));

        // An interrupted VACUUM leaves half.
        repeat(&mut counts, &mut catalog, Rows::Freed(100), 500);
        repeat(&mut counts, &mut catalog, Rows::Visited, 1);
        assert!((47_000..=53_200).contains(&stored(&catalog).dead));
        assert!(stored(&catalog).changed >= 94_000, "only ANALYZE resets it");
        repeat(&mut counts, &mut catalog, Rows::Reported(0), 1);
        assert_eq!(stored(&catalog), Counts { dead: 50_000, changed: 0, inserted: 0 });
        repeat(&mut counts, &mut catalog, Rows::Freed(100), 600);
        assert_eq!(stored(&catalog), Counts::default());

        repeat(&mut counts, &mut catalog, Rows::Inserted(500), 1);
        assert_eq!(stored(&catalog), Counts { dead: 0, changed: 500, inserted: 500 });
        catalog.drop_relation(&mut Draft::new(), REL);
        assert_eq!(stored(&catalog), Counts::default());
    }
}
