//! Finds the directories that may hold orphans: relations of transactions that a crash cut off. Pure.
//!
//! - D230: the catalog has a digest of each directory's *settled* relations, those whose creation was committed or
//!   prepared and that were not dropped. When the server starts, a directory whose relations have another digest is
//!   suspect. That is also true after a writer or an import that keeps no digests, and after a crash under D174.
//! - D231: a suspect relation existed when the server started, and was then in no relation map and named by no prepared
//!   transaction. So no transaction that is still open can have created it. It stops being a suspect when a record drops
//!   it, or when its number may have been given out again.
//!
//! Nothing here decides that a relation is an orphan; see `crate::cleanup`. A wrong digest costs one needless check.

use std::collections::{BTreeMap, BTreeSet};

use pgwal::Record;
use pgwal::effects::{CatalogChange, Effects, XactKind};
use pgwal::keys::{Fork, Rel};
use pgwal::layout::op::{rm, standby, xlog};

use crate::catalog::changes::Draft;
use crate::catalog::{Catalog, file};
use crate::ingest::drops::Drops;

/// A tablespace and a database.
pub(crate) type Directory = (u32, u32);

/// The number that stands for a database's own directory, which may exist before its first relation.
const HOME: u32 = 0;
/// The creator of a relation whose transaction is not known. It never commits.
const UNKNOWN: u32 = 0;
/// `VAR_OID_PREFETCH`: a `NEXTOID` record announces so many object ids.
const OIDS_PER_RECORD: u32 = 8192;
/// A stored digest: tablespace, database and the digest's low and high half, little-endian.
const ENTRY_BYTES: usize = 16;
const FORKS: [Fork; 4] = [Fork::Main, Fork::Fsm, Fork::Vm, Fork::Init];

/// The relations that exist, as of the last record.
#[derive(Clone, Copy)]
pub(crate) struct Existing<'a> {
    pub(crate) catalog: &'a Catalog,
    pub(crate) drops: &'a Drops,
}

impl Existing<'_> {
    fn has(self, rel: Rel) -> bool {
        let is_stored = FORKS.iter().any(|fork| self.catalog.blocks(rel, *fork).is_some());
        is_stored && !self.drops.contains(rel)
    }

    fn directories(self) -> BTreeSet<Directory> {
        let mut all: BTreeSet<Directory> = self.catalog.databases().keys().copied().collect();
        let mut last = None;
        let forks = self.catalog.forks().map(|(rel, ..)| directory_of(rel));
        all.extend(forks.filter(|directory| last.replace(*directory) != Some(*directory)));
        all
    }

    /// The relations in a directory, with [`HOME`] if it is a database's own.
    fn within(self, directory: Directory) -> impl Iterator<Item = Rel> {
        let mut last = None;
        let forks = self.catalog.forks_of_database(directory.0, directory.1).map(|(rel, ..)| rel);
        let relations =
            forks.filter(move |rel| last.replace(*rel) != Some(*rel) && !self.drops.contains(*rel));
        let home = self.catalog.databases().contains_key(&directory).then(|| at(directory, HOME));
        home.into_iter().chain(relations)
    }
}

/// See the module's description.
#[derive(Debug, Clone, Default)]
pub(crate) struct Orphans {
    /// By the catalog file that holds them.
    digests: BTreeMap<(u32, Directory), u64>,
    /// The files that the next record stores.
    unstored: BTreeSet<u32>,
    /// Relations that are not settled, with the transaction that created each.
    pending: BTreeMap<Rel, u32>,
    /// The same, ordered by transaction, database and number.
    by_creator: BTreeSet<[u32; 4]>,
    suspects: BTreeMap<Directory, BTreeSet<u32>>,
    /// How often the server has started.
    starts: u64,
}

impl Orphans {
    pub(crate) fn of(catalog: &Catalog) -> Orphans {
        let files = file::DIGESTS.filter_map(|number| catalog.file(number));
        let entries = files.flat_map(|file| file.as_chunks::<ENTRY_BYTES>().0.iter());
        let digests = entries.filter_map(|entry| {
            let [tablespace, database, low, high] = words::<4>(entry)?;
            Some((key((tablespace, database)), u64::from(high) << 32 | u64::from(low)))
        });
        Orphans { digests: digests.collect(), ..Orphans::default() }
    }

    /// Stores the digests of a catalog that is known to have no orphans.
    pub(crate) fn settle_all(catalog: &mut Catalog, draft: &mut Draft) {
        let mut orphans = Orphans::default();
        let existing = Existing { catalog, drops: &Drops::default() };
        for directory in existing.directories() {
            orphans.recompute(existing, directory);
        }
        orphans.store(catalog, draft);
    }

    /// Takes note of one record, whose other changes the catalog already has.
    #[inline]
    pub(super) fn note(
        &mut self,
        record: &Record,
        effects: &Effects,
        catalog: &mut Catalog,
        draft: &mut Draft,
    ) {
        for change in &effects.catalog {
            self.follow(catalog, change, record.xid);
        }
        if !self.pending.is_empty() {
            self.follow_creators(record, effects);
        }
        if effects.is_shutdown_checkpoint() {
            self.server_starts(catalog);
        } else if let Some(next) = effects.next_oid
            && (record.rmid, record.op()) == (rm::XLOG, xlog::NEXTOID)
        {
            self.spare_numbers_before(next);
        }
        if !self.unstored.is_empty() {
            self.store(catalog, draft);
        }
    }

    /// Whether the next record stores digests.
    pub(crate) fn has_unstored(&self) -> bool {
        !self.unstored.is_empty()
    }

    /// No process of the server runs: only prepared transactions are open.
    pub(crate) fn server_starts(&mut self, catalog: &Catalog) {
        self.starts += 1;
        self.pending.clear();
        self.by_creator.clear();
        self.suspects.clear();
        let existing = Existing { catalog, drops: &Drops::default() };
        let directories = existing.directories();
        let stored = self.digests.keys().map(|(_, directory)| *directory);
        for gone in stored.filter(|of| !directories.contains(of)).collect::<Vec<_>>() {
            self.forget(gone);
        }
        let differs = |directory: &Directory| {
            let stored = self.digests.get(&key(*directory)).copied().unwrap_or(0);
            stored != digest(existing.within(*directory))
        };
        let differing: Vec<Directory> = directories.into_iter().filter(differs).collect();
        if differing.is_empty() {
            return;
        }
        let Some(prepared) = prepared_relations(catalog) else { return };
        for directory in differing {
            let map = catalog.maps().get(&directory);
            let Some(mapped) = map.map_or(Some(BTreeSet::new()), |map| mapped_numbers(map)) else {
                continue;
            };
            let numbers = existing.within(directory).filter(|rel| !prepared.contains(rel));
            let numbers = numbers.map(|rel| rel.relation);
            let suspects = numbers.filter(|number| *number != HOME && !mapped.contains(number));
            self.suspects.insert(directory, suspects.collect());
        }
    }

    /// Identifies the server's start that the suspects belong to.
    pub(crate) fn starts(&self) -> u64 {
        self.starts
    }

    /// The suspect directories, and the numbers of the suspect relations in each.
    pub(crate) fn suspects(&self) -> &BTreeMap<Directory, BTreeSet<u32>> {
        &self.suspects
    }

    /// Ends the check of a directory, and settles its other suspects. Returns those of `unused` that are still suspects,
    /// each at most once for a start of the server. Unless they are dropped, they are suspects again after the next.
    pub(crate) fn confirm(
        &mut self,
        existing: Existing<'_>,
        directory: Directory,
        unused: &[u32],
    ) -> Vec<Rel> {
        let Some(suspects) = self.suspects.remove(&directory) else { return Vec::new() };
        let unused = unused.iter().filter(|number| suspects.contains(number));
        let orphans: Vec<Rel> =
            unused.map(|number| at(directory, *number)).filter(|rel| existing.has(*rel)).collect();
        for rel in &orphans {
            self.add_pending(*rel, UNKNOWN);
        }
        self.recompute(existing, directory);
        orphans
    }

    /// Ends the check of a directory, and settles nothing. Returns whether it was still a suspect, and exists.
    pub(crate) fn release(&mut self, existing: Existing<'_>, directory: Directory) -> bool {
        self.suspects.remove(&directory).is_some() && existing.within(directory).next().is_some()
    }

    fn follow(&mut self, catalog: &Catalog, change: &CatalogChange, xid: u32) {
        match *change {
            CatalogChange::Created(rel, _) => {
                self.clear_suspicion(rel);
                self.add_pending(rel, xid);
            }
            CatalogChange::Dropped(rel) => {
                self.clear_suspicion(rel);
                if !self.remove_pending(rel) {
                    self.add_to_digest(directory_of(rel), hash(rel).wrapping_neg());
                }
            }
            CatalogChange::DatabaseCreated { tablespace, database } => {
                self.forget((tablespace, database));
                self.add_pending(at((tablespace, database), HOME), xid);
            }
            CatalogChange::DatabaseCopied {
                tablespace,
                database,
                from_tablespace,
                from_database,
            } => {
                let (to, from) = ((tablespace, database), (from_tablespace, from_database));
                self.forget(to);
                for rel in (Existing { catalog, drops: &Drops::default() }).within(to) {
                    self.add_pending(rel, xid);
                }
                if from_database == database {
                    // `SET TABLESPACE` drops the old directory only after its commit.
                    self.forget(from);
                }
            }
            CatalogChange::DatabaseDropped { tablespace, database } => {
                self.forget((tablespace, database));
            }
            _ => {}
        }
    }

    /// Settles what a transaction has created. An index is created before its transaction has an id, and locked just
    /// afterwards, under an object id that equals its number.
    fn follow_creators(&mut self, record: &Record, effects: &Effects) {
        if let Some(xact) = &effects.xact {
            if !xact.kind.is_commit() && xact.kind != XactKind::Prepare {
                return;
            }
            for xid in xact.subxacts.iter().copied().chain([xact.xid]) {
                for rel in self.pending_between([xid, 0, 0, 0], [xid, u32::MAX, u32::MAX, u32::MAX])
                {
                    self.remove_pending(rel);
                    self.add_to_digest(directory_of(rel), hash(rel));
                }
            }
        } else if (record.rmid, record.op()) == (rm::STANDBY, standby::LOCK) {
            let locks = record.main.get(4..).unwrap_or_default().as_chunks::<12>().0.iter();
            for [xid, database, id] in locks.filter_map(|lock| words::<3>(lock)) {
                let (first, last) = ([UNKNOWN, database, id, 0], [UNKNOWN, database, id, u32::MAX]);
                for rel in self.pending_between(first, last) {
                    self.add_pending(rel, xid);
                }
            }
        }
    }

    /// After the counter has wrapped round, a new relation may get the number of a suspect that has no local file.
    fn spare_numbers_before(&mut self, next: u32) {
        let numbers = next.saturating_sub(OIDS_PER_RECORD)..next;
        let mut spared = Vec::new();
        for (directory, suspects) in &self.suspects {
            spared.extend(suspects.range(numbers.clone()).map(|number| at(*directory, *number)));
        }
        for rel in spared {
            self.clear_suspicion(rel);
            self.add_pending(rel, UNKNOWN);
        }
    }

    fn clear_suspicion(&mut self, rel: Rel) {
        if let Some(suspects) = self.suspects.get_mut(&directory_of(rel)) {
            suspects.remove(&rel.relation);
        }
    }

    fn pending_between(&self, first: [u32; 4], last: [u32; 4]) -> Vec<Rel> {
        let found = self.by_creator.range(first..=last);
        found
            .map(|&[_, database, relation, tablespace]| Rel { tablespace, database, relation })
            .collect()
    }

    fn add_pending(&mut self, rel: Rel, xid: u32) {
        self.remove_pending(rel);
        self.pending.insert(rel, xid);
        self.by_creator.insert([xid, rel.database, rel.relation, rel.tablespace]);
    }

    fn remove_pending(&mut self, rel: Rel) -> bool {
        let Some(xid) = self.pending.remove(&rel) else { return false };
        self.by_creator.remove(&[xid, rel.database, rel.relation, rel.tablespace])
    }

    /// Nothing in the directory is settled, pending or suspect.
    fn forget(&mut self, directory: Directory) {
        let pending = self.pending.range(at(directory, 0)..=at(directory, u32::MAX));
        for rel in pending.map(|(rel, _)| *rel).collect::<Vec<_>>() {
            self.remove_pending(rel);
        }
        self.suspects.remove(&directory);
        if self.digests.remove(&key(directory)).is_some() {
            self.unstored.insert(key(directory).0);
        }
    }

    fn add_to_digest(&mut self, directory: Directory, hash: u64) {
        let digest = self.digests.entry(key(directory)).or_default();
        *digest = digest.wrapping_add(hash);
        self.unstored.insert(key(directory).0);
    }

    fn recompute(&mut self, existing: Existing<'_>, directory: Directory) {
        let settled = existing.within(directory).filter(|rel| !self.pending.contains_key(rel));
        let digest = digest(settled);
        self.digests.insert(key(directory), digest);
        self.unstored.insert(key(directory).0);
    }

    fn store(&mut self, catalog: &mut Catalog, draft: &mut Draft) {
        while let Some(number) = self.unstored.pop_first() {
            let mut content: Vec<u8> = Vec::new();
            for ((_, directory), digest) in
                self.digests.range((number, (0, 0))..(number + 1, (0, 0)))
            {
                content.extend([directory.0, directory.1].map(u32::to_le_bytes).as_flattened());
                content.extend(digest.to_le_bytes());
            }
            catalog.put_file(draft, number, content.into());
        }
    }
}

fn at((tablespace, database): Directory, relation: u32) -> Rel {
    Rel { tablespace, database, relation }
}

fn directory_of(rel: Rel) -> Directory {
    (rel.tablespace, rel.database)
}

/// Directories are spread over the files, so that storing one rewrites few others.
fn key(directory: Directory) -> (u32, Directory) {
    let files = file::DIGESTS;
    let spread = (directory.1.wrapping_mul(0x9e37_79b1) >> 16) % (files.end - files.start);
    (files.start + spread, directory)
}

/// Volumes store sums of these, so it cannot change.
fn hash(rel: Rel) -> u64 {
    let mix = |value: u64| (value ^ (value >> 31)).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    mix(mix(mix(u64::from(rel.relation) + 1)))
}

fn digest(relations: impl Iterator<Item = Rel>) -> u64 {
    relations.map(hash).fold(0, u64::wrapping_add)
}

/// The little-endian numbers that `bytes` begin with.
fn words<const N: usize>(bytes: &[u8]) -> Option<[u32; N]> {
    Some(bytes.as_chunks::<4>().0.first_chunk::<N>()?.map(u32::from_le_bytes))
}

/// The file numbers in a relation map: a magic number, a count, and pairs of an object id and a number.
fn mapped_numbers(map: &[u8]) -> Option<BTreeSet<u32>> {
    let [_, count] = words::<2>(map)?;
    let pairs = map.get(8..)?.get(..count as usize * 8)?.as_chunks::<8>().0.iter();
    pairs.map(|pair| words::<2>(pair).map(|[_, number]| number)).collect()
}

/// The relations that prepared transactions drop when they end, either way. `None` if a state cannot be read.
fn prepared_relations(catalog: &Catalog) -> Option<BTreeSet<Rel>> {
    let mut relations = BTreeSet::new();
    for entry in catalog.prepared().values() {
        relations.extend(named_relations(&catalog.prepared_state(entry).ok()?)?);
    }
    Some(relations)
}

/// A state has a header of 72 bytes, the transaction's name, its subtransactions, and the relations to drop at a commit
/// and at an abort. Each part is padded to eight bytes.
fn named_relations(state: &[u8]) -> Option<Vec<Rel>> {
    let [subtransactions, at_commit, at_abort] = words::<3>(state.get(28..)?)?;
    let name = u16::from_le_bytes(*state.get(54..)?.first_chunk()?);
    let padded = |bytes: usize| bytes.next_multiple_of(8);
    let mut start = 72 + padded(name.into()) + padded(subtransactions as usize * 4);
    let mut relations = Vec::new();
    for bytes in [at_commit, at_abort].map(|count| count as usize * 12) {
        let list = state
            .get(start..start + bytes)?
            .as_chunks::<12>()
            .0
            .iter()
            .filter_map(|entry| words::<3>(entry));
        relations
            .extend(list.map(|[tablespace, database, number]| at((tablespace, database), number)));
        start += padded(bytes);
    }
    Some(relations)
}

#[cfg(test)]
mod tests;
