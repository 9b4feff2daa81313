//! Proves that the copy has the source's rows (rule M24).
//!
//! A round takes a snapshot on the source, holds the copy's replication at the same place of the log, and compares chunks
//! for a moment. Whole rows replay exactly, so a chunk that is equal stays so unless the log has something else for its
//! table, or a change bypasses the log. The first makes the table due again.
//!
//! MySQL's snapshot may lack the last transactions before its place. An equal chunk counts all the same, since their rows
//! are whole too. A table that differs is compared again in an exact snapshot, before anything is repaired.
//!
//! Reading order: `log`, `plan`, `objects`, `system`, `table`, here.

mod log;
mod objects;
mod plan;
mod system;
mod table;

use std::collections::BTreeSet;
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Result, bail, ensure};
use engine::migration::Compared;
use input::plural;
use mysql::compare::{Sql as _, Table, TableName, quoted};
use mysql::programs::Programs;
use plan::Plan;
use table::{CHUNK_ROWS, Pair};

use super::gate;
use super::local::{Local, connect_to_copy};
use super::remote::{Address, Place, Remote, STILL_WRITTEN};
use super::replication::{self, Rigor, Status, XaEnd};
use super::tables;

/// While the source is written to: how long a round compares, and how long it waits for the copy.
const ROUND: Duration = Duration::from_millis(500);
const REACHED_WITHIN: Duration = Duration::from_secs(2);
/// A cutover spends this long on tables that are not due, up to this size. One without a key cannot be interrupted.
const SPARE_TIME: Duration = Duration::from_millis(500);
const SPARE_BYTES_MAX: u64 = 32 << 20;
const LOOK_EVERY: Duration = Duration::from_millis(5);

/// Gets a few words on what is going on, and ends the work with its error.
pub(super) type Report<'a> = &'a dyn Fn(&str) -> Result<()>;

/// The right to hold the copy's replication and to change its tables. One command has it at a time.
pub(super) struct Turn {
    _session: Local,
    plan: Plan,
    /// Whether the last snapshot has the rows of every transaction, also of XA, that the log commits before its place.
    is_snapshot_whole: bool,
}

impl Turn {
    /// `None` if another command keeps it for a second.
    pub fn take(dir: &Path) -> Result<Option<Turn>> {
        let mut session = connect_to_copy(dir)?;
        if session.query("SELECT GET_LOCK('sixfold import', 1)")?.value() != Some("1") {
            return Ok(None);
        }
        replication::keep_going(dir)?;
        Ok(Some(Turn {
            plan: Plan::load(&mut session)?,
            is_snapshot_whole: false,
            _session: session,
        }))
    }

    pub fn save(&self, dir: &Path) -> Result<()> {
        self.plan.save(&mut connect_to_copy(dir)?)
    }

    /// Removes the plan from the copy, which is about to be cloned.
    pub fn clear(&self, dir: &Path) -> Result<()> {
        if let Some(entry) = self.plan.tables.iter().find(|entry| entry.must_copy) {
            bail!(
                "table {} differs from the source's; cut over without --no-compare",
                quoted(&entry.name)
            );
        }
        ensure!(
            !self.plan.may_lack_rows,
            "the copy may lack rows of an XA transaction or of a system table; cut over without --no-compare"
        );
        Plan::remove(&mut connect_to_copy(dir)?)
    }

    /// How far the first pass is, until it has ended.
    pub fn progress(&self) -> Option<String> {
        let (tables, plan) = (self.plan.tables.len(), &self.plan);
        let done = plan.tables.iter().filter(|entry| entry.is_done).count();
        (!plan.has_passed).then(|| {
            format!("comparing the copy with it, {done} of {} done", plural(tables, "table"))
        })
    }

    /// The tables that have differed so far.
    pub fn repaired(&self) -> Vec<String> {
        self.plan.copied_again.iter().cloned().collect()
    }

    /// Whether another round would compare something.
    pub fn has_work(&self) -> bool {
        !self.plan.is_listed || self.plan.next(false).is_some()
    }
}

/// A command's work during its turn.
pub(super) struct Comparer<'a> {
    pub address: &'a Address,
    pub programs: &'a Programs,
    pub dir: &'a Path,
    pub source: &'a mut Remote,
    pub turn: &'a mut Turn,
    pub report: Report<'a>,
}

/// Why the work on a table has ended.
#[derive(PartialEq, Eq)]
enum Ended {
    Done,
    /// The time is up.
    Early,
    /// The source has changed in a way that makes the snapshot useless.
    Overtaken,
}

impl Comparer<'_> {
    /// One round while the source is written to. With `revisits`, tables that may have come to differ become due.
    pub fn follow(&mut self, revisits: bool) -> Result<()> {
        let end = self.source.end()?;
        if !self.replay_to(&end, false, Some(REACHED_WITHIN))? {
            return Ok(());
        }
        let is_news = self.turn.plan.read.as_ref() != Some(&end) || self.turn.has_work();
        self.read_log(end)?;
        let plan = &mut self.turn.plan;
        if !plan.is_listed {
            plan.list(self.source)?;
        }
        if plan.next(false).is_none() && (revisits || !plan.has_passed) {
            plan.has_passed = true;
            plan.restart_suspects();
        }
        let Some(first) = plan.next(false) else {
            return if is_news { self.turn.save(self.dir) } else { Ok(()) };
        };
        let outcome = self.round(first);
        let saved = self.turn.save(self.dir).and_then(|()| replication::keep_going(self.dir));
        outcome.and(saved)
    }

    fn round(&mut self, first: usize) -> Result<()> {
        // A snapshot does not cover other engines, so such a table has a round of its own, under a lock.
        let entry = &self.turn.plan.tables[first];
        let mut locker =
            (!entry.is_innodb).then(|| Remote::connect(self.address, self.programs)).transpose()?;
        if let Some(locker) = &mut locker {
            let wait = || (self.report)("waiting for a lock on the source");
            locker.lock(std::slice::from_ref(&entry.name), &wait)?;
        }
        let is_gated =
            !self.source.has_exact_snapshots() && (entry.needs_exact_snapshot || entry.must_copy);
        let is_alone = is_gated || locker.is_some();
        let gated = Vec::from_iter((is_gated && locker.is_none()).then(|| entry.name.clone()));
        let Some(place) = self.hold(Some(REACHED_WITHIN), is_alone.then_some(&gated))? else {
            return Ok(());
        };
        self.turn.plan.tables[first].needs_exact_snapshot = false;
        let (deadline, mut next) = (Instant::now() + ROUND, Some(first));
        while let Some(index) = next.filter(|_| self.turn.plan.is_listed) {
            if self.compare(index, &place, Some(deadline))? != Ended::Done || is_alone {
                break;
            }
            let fits = |index: &usize| {
                self.turn.plan.tables[*index].is_innodb && Instant::now() < deadline
            };
            next = self.turn.plan.next(false).filter(fits);
        }
        self.source.rows("COMMIT").map(drop)
    }

    /// Compares what is due once writes have stopped. With `is_full` that is everything.
    pub fn finish(&mut self, is_full: bool) -> Result<Compared> {
        let outcome = self.finish_held(is_full);
        let resumed = replication::keep_going(self.dir);
        let saved = if outcome.is_ok() { Ok(()) } else { self.turn.save(self.dir) };
        outcome.and_then(|compared| resumed.and(saved).map(|()| compared))
    }

    fn finish_held(&mut self, is_full: bool) -> Result<Compared> {
        let end = self.source.end()?;
        self.replay_to(&end, false, None)?;
        let is_gated = !self.source.has_exact_snapshots();
        let gated = if is_gated { tables::names(self.source, "TRUE")? } else { Vec::new() };
        let Some(place) = self.hold(None, Some(&gated))? else { bail!(STILL_WRITTEN) };
        self.turn.plan.list(self.source)?;
        for entry in self.turn.plan.tables.iter_mut().filter(|entry| is_full || entry.is_sequence) {
            entry.restart();
        }
        let mut whole = BTreeSet::new();
        self.compare_due(&place, &mut whole)?;
        let mut others =
            Vec::from_iter((0..self.turn.plan.tables.len()).filter(|index| !whole.contains(index)));
        others.retain(|index| self.turn.plan.tables[*index].bytes <= SPARE_BYTES_MAX);
        others.sort_by_key(|index| self.turn.plan.tables[*index].bytes);
        // Tests check that what is due is enough.
        let is_spared = std::env::var_os("SIXFOLD_TEST_NO_SPARE_TIME").is_some();
        let deadline = Instant::now() + if is_spared { Duration::ZERO } else { SPARE_TIME };
        for index in others.into_iter().take_while(|_| Instant::now() < deadline) {
            self.turn.plan.tables[index].restart();
            let repairs = self.turn.plan.repairs;
            match self.compare(index, &place, Some(deadline))? {
                Ended::Done => _ = whole.insert(index),
                Ended::Overtaken => bail!(STILL_WRITTEN),
                // One that has differed is compared to its end.
                Ended::Early => {
                    self.turn.plan.tables[index].is_done = repairs == self.turn.plan.repairs
                }
            }
        }
        self.compare_due(&place, &mut whole)?;
        self.compare_system_tables()?;
        let (plan, mut local) = (&mut self.turn.plan, connect_to_copy(self.dir)?);
        let surplus = objects::drop_surplus(
            &mut local,
            &plan.tables.iter().map(|entry| &entry.name).collect(),
        )?;
        plan.copied_again.extend(surplus);
        objects::compare(self.source, &mut local)?;
        objects::raise_counters(self.source, &mut local)?;
        self.source.rows("COMMIT")?;
        plan.may_lack_rows = false;
        Ok(Compared {
            tables: plan.tables.len(),
            with_writes_stopped: whole.len(),
            repaired: plan.copied_again.iter().cloned().collect(),
        })
    }

    fn compare_system_tables(&mut self) -> Result<()> {
        (self.report)("comparing the system tables")?;
        for pair in system::differing(self.source, self.dir)? {
            // Its rows are deleted first, outside any transaction.
            self.turn.plan.may_lack_rows = true;
            self.turn
                .plan
                .copied_again
                .extend((!pair.system.is_sampled).then(|| quoted(&pair.table.name)));
            self.turn.save(self.dir)?;
            let wait = || (self.report)(&format!("copying {} again", quoted(&pair.table.name)));
            pair.repair(self.source, self.programs, self.dir, &wait)?;
        }
        Ok(())
    }

    /// `whole` has the tables that were compared from their first row at this place.
    fn compare_due(&mut self, place: &Place, whole: &mut BTreeSet<usize>) -> Result<()> {
        loop {
            self.turn.plan.restart_suspects();
            let Some(index) = self.turn.plan.next(true) else { return Ok(()) };
            let entry = &self.turn.plan.tables[index];
            if entry.after.is_none() || entry.must_copy {
                whole.insert(index);
            }
            ensure!(self.compare(index, place, None)? == Ended::Done, STILL_WRITTEN);
        }
    }

    /// Takes a snapshot, and has the copy stop at its place. `None` if it is not there in time.
    ///
    /// With `gated`, it will be used only for those tables and for ones that are locked already, and is exact on any server.
    fn hold(
        &mut self,
        patience: Option<Duration>,
        gated: Option<&[TableName]>,
    ) -> Result<Option<Place>> {
        replication::pause(self.dir)?;
        let wait = || (self.report)("waiting for a lock on the source");
        let names = gated.filter(|names| !names.is_empty());
        let locker = names
            .map(|names| gate::close((self.address, self.programs), names, &wait))
            .transpose()?;
        let (place, is_whole) = self.source.snapshot_between_xa()?;
        locker.map(|mut locker| locker.rows("UNLOCK TABLES")).transpose()?;
        self.turn.is_snapshot_whole =
            is_whole && (gated.is_some() || self.source.has_exact_snapshots());
        // The log has a transaction a moment before a snapshot does.
        let is_usable = Status::of(self.dir)?.applied() <= place
            && self.turn.plan.read.as_ref() <= Some(&place);
        if is_usable && self.replay_to(&place, true, patience)? {
            replication::pause(self.dir)?;
            if Status::of(self.dir)?.applied() == place {
                return self.read_log(place.clone()).map(|()| Some(place));
            }
        }
        self.source.rows("COMMIT").map(|_| None)
    }

    /// Returns whether the copy has got there in time. Rows that do not fit are skipped, and their tables become due.
    fn replay_to(
        &mut self,
        place: &Place,
        stops: bool,
        patience: Option<Duration>,
    ) -> Result<bool> {
        let (begun, mut is_skipping) = (Instant::now(), false);
        loop {
            let status = Status::of(self.dir)?;
            if status.applied() >= *place {
                return if stops {
                    Ok(true)
                } else {
                    replication::keep_going(self.dir).map(|()| true)
                };
            }
            if let Some(end) = status.unknown_xa() {
                self.note_unknown_xa(end)?;
                let rigor = if is_skipping { Rigor::Skip } else { Rigor::Stop };
                replication::resume_after_failed(
                    self.dir,
                    rigor,
                    (stops || is_skipping).then_some(place),
                )?;
            } else if let Some(message) = status.row_error().filter(|_| !status.is_replaying()) {
                ensure!(
                    !is_skipping,
                    replication::Lasting(format!("the copy differs from the source: {message}"))
                );
                self.note_difference(message, &status.applied())?;
                replication::resume(self.dir, Rigor::Skip, Some(place))?;
                is_skipping = true;
            } else if status.may_lack_accounts() {
                replication::update_accounts(&status, self.address, self.dir)?;
                let rigor = if is_skipping { Rigor::Skip } else { Rigor::Stop };
                replication::resume(self.dir, rigor, (stops || is_skipping).then_some(place))?;
            } else if !status.is_replaying() {
                replication::resume(self.dir, Rigor::Stop, stops.then_some(place))?;
            }
            if !is_skipping && patience.is_some_and(|patience| begun.elapsed() > patience) {
                return Ok(false);
            }
            status.check_connected(begun)?;
            (self.report)("waiting for the copy to catch up")?;
            std::thread::sleep(LOOK_EVERY);
        }
    }

    /// The transaction's rows are in a part of the log that precedes the copy, and may be purged. The comparison finds them.
    fn note_unknown_xa(&mut self, end: XaEnd) -> Result<()> {
        if end == XaEnd::Commit {
            self.turn.plan.suspect_all();
            self.turn.plan.may_lack_rows = true;
        }
        self.turn.save(self.dir)
    }

    /// Any table that the log changes from here on may miss a row.
    fn note_difference(&mut self, message: &str, from: &Place) -> Result<()> {
        match self.findings(from)? {
            Some(found) => self.turn.plan.suspect(found.changes.tables),
            None => self.turn.plan.suspect_all(),
        }
        for entry in &mut self.turn.plan.tables {
            entry.must_copy |=
                message.contains(&format!("on table {}.{};", entry.name.0, entry.name.1));
        }
        self.turn.save(self.dir)
    }

    /// What the log has from this place on; `None` if the source has purged that.
    fn findings(&mut self, from: &Place) -> Result<Option<log::Findings>> {
        if self.source.end()? == *from {
            return Ok(Some(log::Findings::default()));
        }
        let files = self.source.column("SHOW BINARY LOGS")?;
        let Some(first) = files.iter().position(|file| *file == from.file) else { return Ok(None) };
        let (tools, folder) =
            ((self.address, self.programs), self.dir.parent().unwrap_or(self.dir));
        log::read(tools, (from, &files[first..]), &self.turn.plan.words(), folder).map(Some)
    }

    fn read_log(&mut self, end: Place) -> Result<()> {
        if let Some(from) = self.turn.plan.read.clone().filter(|from| *from != end) {
            match self.findings(&from)? {
                Some(found) => self.turn.plan.note(&found),
                None => self.turn.plan.suspect_all(),
            }
        }
        self.turn.plan.read = Some(end);
        Ok(())
    }

    fn pair(&mut self) -> Pair<'_> {
        let Comparer { programs, dir, report, .. } = *self;
        Pair { source: self.source, programs, dir, report }
    }

    /// Definitions are not part of a snapshot, and a prepared transaction has locks in the copy.
    fn may_repair(&mut self, index: usize, place: &Place) -> Result<bool> {
        let entry = &mut self.turn.plan.tables[index];
        entry.needs_exact_snapshot = !self.turn.is_snapshot_whole;
        self.source.rows(&format!("SELECT 1 FROM {} LIMIT 0", quoted(&entry.name)))?;
        let is_calm =
            self.findings(place)?.is_some_and(|found| !found.has_ddl && !found.changes.is_opaque);
        Ok(is_calm
            && self.turn.is_snapshot_whole
            && connect_to_copy(self.dir)?.rows("XA RECOVER")?.is_empty())
    }

    fn compare(&mut self, index: usize, place: &Place, deadline: Option<Instant>) -> Result<Ended> {
        let name = self.turn.plan.tables[index].name.clone();
        let Some(table) = Table::describe(self.source, &name)? else {
            self.turn.plan.is_listed = false;
            return Ok(Ended::Overtaken);
        };
        self.turn.plan.tables[index].note_definition(&table);
        let mut must_copy =
            self.turn.plan.tables[index].must_copy || !self.pair().has_definition(&table)?;
        while !must_copy {
            (self.report)(&format!("comparing {}", quoted(&name)))?;
            let after = self.turn.plan.tables[index].after.clone();
            let chunk = table.chunk(self.source, after, CHUNK_ROWS)?;
            if !self.pair().is_equal(&table, &chunk)? {
                if !self.may_repair(index, place)? {
                    return Ok(Ended::Overtaken);
                }
                self.note_repair(index);
                must_copy = !self.pair().copy_chunk(&table, &chunk)?;
                self.turn.plan.tables[index].must_copy = must_copy;
            }
            let entry = &mut self.turn.plan.tables[index];
            (entry.is_done, entry.after) = (chunk.last.is_none() && !must_copy, chunk.last);
            if entry.is_done {
                return Ok(Ended::Done);
            }
            if !must_copy && deadline.is_some_and(|deadline| Instant::now() > deadline) {
                return Ok(Ended::Early);
            }
        }
        if !self.may_repair(index, place)? {
            return Ok(Ended::Overtaken);
        }
        self.note_repair(index);
        self.turn.plan.tables[index].must_copy = true;
        self.turn.save(self.dir)?;
        self.pair().copy_table(&table)?;
        let entry = &mut self.turn.plan.tables[index];
        entry.restart();
        (entry.is_done, entry.must_copy) = (true, false);
        Ok(Ended::Done)
    }

    fn note_repair(&mut self, index: usize) {
        let plan = &mut self.turn.plan;
        plan.copied_again.insert(quoted(&plan.tables[index].name));
        plan.repairs += 1;
        plan.suspect_children(index);
    }
}
