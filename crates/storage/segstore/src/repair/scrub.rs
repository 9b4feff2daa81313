//! Scrubbing: everything that a store keeps is read from the disk and checked, a little at a time,
//! alongside appends, reads and background work.
//!
//! A damaged page file remembers its damage, and is repaired with pages from peers. What the log, a manifest
//! and the identity hold is also in memory, and is written again from there.

use std::collections::VecDeque;
use std::sync::{Arc, Weak};

use env::{ErrorKind, Mode};
use types::SegmentId;

use crate::error::StoreError;
use crate::log::LifeCheck;
use crate::pages::file::distinct;
use crate::pages::{FileCheck, PageFile};
use crate::segment::{Manifest, Segment};
use crate::store::Store;
use crate::sync::lock;

/// A scrub under way: [`Store::scrub`] takes it on.
pub struct Scrub {
    todo: VecDeque<Turn>,
    now: Now,
    /// What has been checked of each segment, in the order in which it was.
    pub segments: Vec<ScrubbedSegment>,
    /// What has been checked of the log.
    pub log: ScrubbedLog,
    /// Bytes to check, as they were at the beginning.
    pub bytes_planned: u64,
    /// Bytes checked.
    pub bytes_checked: u64,
}

/// What has been checked of one segment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ScrubbedSegment {
    /// The segment.
    pub segment: SegmentId,
    /// Page files, as far as they were begun.
    pub files: u64,
    /// Their blocks and indexes.
    pub blocks: u64,
    /// Their bytes.
    pub bytes: u64,
    /// Damaged blocks, indexes and manifests met.
    pub damaged: u64,
}

/// What has been checked of the log that all segments share.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ScrubbedLog {
    /// Files, as far as they were begun.
    pub files: u64,
    /// Durable writes.
    pub units: u64,
    /// Their bytes.
    pub bytes: u64,
    /// Damaged files met.
    pub damaged: u64,
}

enum Turn {
    Segment(SegmentId),
    Life(u64),
}

enum Now {
    Between,
    /// Files are not held while they wait: what is replaced meanwhile is to leave the disk.
    Files {
        waiting: VecDeque<Weak<PageFile>>,
        check: Option<FileCheck>,
    },
    Life(LifeCheck),
}

/// Each of a segment's files once. Remote ones are checked as they arrive.
fn local_files(segment: &Segment) -> Vec<Arc<PageFile>> {
    distinct(&segment.read().files).filter(|file| file.as_remote().is_none()).cloned().collect()
}

impl Store {
    /// Begins to check all that the store keeps, or only these segments' files, and the log.
    #[must_use]
    pub fn begin_scrub(&self, only: Option<&dyn Fn(SegmentId) -> bool>) -> Scrub {
        self.plan_scrub(only)
    }

    /// Checks about so many bytes more; false when all has been. Damage is remembered: it is not
    /// read, merged or copied from then on.
    ///
    /// # Errors
    /// Poisoned, when something damaged could not be written again; `Disk`, when a file cannot be opened.
    pub fn scrub(&self, scrub: &mut Scrub, bytes_max: u64) -> Result<bool, StoreError> {
        self.check()?;
        self.scrub_on(scrub, bytes_max)
    }

    /// Checks a segment's files and the log at once.
    ///
    /// # Errors
    /// When anything is damaged.
    pub fn verify(&self, id: SegmentId) -> Result<(), StoreError> {
        let segment = self.segment(id)?;
        let mut scrub = self.begin_scrub(Some(&|other| other == id));
        while self.scrub(&mut scrub, u64::MAX)? {}
        let log = self.damage().log.into_iter().next();
        match segment.read().damage().or(log) {
            Some(why) => Err(StoreError::Damaged { what: format!("segment {id}"), why }),
            None => Ok(()),
        }
    }

    pub(crate) fn plan_scrub(&self, only: Option<&dyn Fn(SegmentId) -> bool>) -> Scrub {
        let wanted = |id: &SegmentId| only.is_none_or(|only| only(*id));
        let segments = self.all_segments();
        let mut ids: Vec<SegmentId> = segments.iter().map(|s| s.id).filter(wanted).collect();
        // A node that is started again before it is through begins with others.
        let first = self.lives.newest() % ids.len().max(1) as u64;
        ids.rotate_left(first as usize);
        let files = segments.iter().filter(|segment| wanted(&segment.id));
        let files = files.flat_map(|segment| local_files(segment));
        let mut planned: u64 = files.map(|file| file.meta.stored).sum();
        // One segment's share of the log cannot be told apart from the others'.
        let lives = self.lives.numbers();
        let oldest = lock(&self.log).oldest_durable();
        planned += self.lives.bytes_from(oldest);
        let lives = lives.into_iter().filter(|life| *life >= oldest).map(Turn::Life);
        Scrub {
            todo: ids.into_iter().map(Turn::Segment).chain(lives).collect(),
            now: Now::Between,
            segments: Vec::new(),
            log: ScrubbedLog::default(),
            bytes_planned: planned,
            bytes_checked: 0,
        }
    }

    pub(crate) fn scrub_on(&self, scrub: &mut Scrub, bytes_max: u64) -> Result<bool, StoreError> {
        let limit = scrub.bytes_checked.saturating_add(bytes_max);
        while scrub.bytes_checked < limit {
            let more = match std::mem::replace(&mut scrub.now, Now::Between) {
                Now::Between => self.next_turn(scrub)?,
                Now::Files { waiting, check } => self.check_file(scrub, waiting, check)?,
                Now::Life(check) => self.check_life(scrub, check),
            };
            if !more {
                return Ok(false);
            }
        }
        Ok(true)
    }

    fn next_turn(&self, scrub: &mut Scrub) -> Result<bool, StoreError> {
        let Some(turn) = scrub.todo.pop_front() else { return Ok(false) };
        match turn {
            Turn::Segment(id) => {
                let Ok(segment) = self.segment(id) else { return Ok(true) };
                let mut row =
                    ScrubbedSegment { segment: id, files: 0, blocks: 0, bytes: 0, damaged: 0 };
                row.damaged += u64::from(self.check_manifest(&segment)?);
                scrub.segments.push(row);
                let waiting = local_files(&segment).iter().map(Arc::downgrade).collect();
                scrub.now = Now::Files { waiting, check: None };
            }
            Turn::Life(number) => {
                self.check_identity()?;
                let newest = lock(&self.log).position();
                let Some(life) = self.lives.look(number) else { return Ok(true) };
                let end = if newest.life == number { newest.offset } else { life.end.unwrap_or(0) };
                scrub.log.files += 1;
                let path = self.log_dir().join(&life.file.name);
                if self.disk.open(&path, Mode::Read).is_err_and(|e| e.kind == ErrorKind::Missing) {
                    self.lives.note_damage(number, format!("{} is missing", path.display()));
                    scrub.log.damaged += 1;
                    return Ok(true);
                }
                let incarnation = self.identity.incarnation;
                scrub.now = Now::Life(LifeCheck::new(number, life, incarnation, end));
            }
        }
        Ok(true)
    }

    fn check_file(
        &self,
        scrub: &mut Scrub,
        mut waiting: VecDeque<Weak<PageFile>>,
        check: Option<FileCheck>,
    ) -> Result<bool, StoreError> {
        let Some(row) = scrub.segments.last_mut() else { return Ok(true) };
        let Some(mut check) = check.or_else(|| {
            // What the segment no longer has may be leaving the disk.
            let held = Arc::clone(&self.segment(row.segment).ok()?.read().files);
            let is_held = |file: &Arc<PageFile>| held.iter().any(|held| Arc::ptr_eq(held, file));
            let waiting = std::iter::from_fn(|| waiting.pop_front());
            let file = waiting.filter_map(|file| file.upgrade()).find(is_held);
            row.files += u64::from(file.is_some());
            file.map(FileCheck::new)
        }) else {
            return Ok(true);
        };
        let Some(step) = check.step(&*self.disk) else {
            scrub.now = Now::Files { waiting, check: None };
            return Ok(true);
        };
        match step.damage {
            // Its files have gone with it.
            Some(_) if self.segment(row.segment).is_err() => return Ok(true),
            Some((unchecked @ StoreError::Disk(_), _)) => return Err(unchecked),
            _ => {}
        }
        row.blocks += 1;
        row.bytes += step.bytes;
        row.damaged += u64::from(step.damage.is_some());
        scrub.bytes_checked += step.bytes;
        scrub.now = Now::Files { waiting, check: Some(check) };
        Ok(true)
    }

    fn check_life(&self, scrub: &mut Scrub, mut check: LifeCheck) -> bool {
        match check.step() {
            None => return true,
            Some(Ok(bytes)) => {
                scrub.log.units += 1;
                scrub.log.bytes += bytes;
                scrub.bytes_checked += bytes;
            }
            Some(Err(why)) => {
                self.lives.note_damage(check.number, why);
                scrub.log.damaged += u64::from(self.lives.look(check.number).is_some());
            }
        }
        scrub.now = Now::Life(check);
        true
    }

    /// Whether a segment's manifest on disk was damaged; it is written again from memory then.
    fn check_manifest(&self, segment: &Arc<Segment>) -> Result<bool, StoreError> {
        {
            let known = segment.manifest();
            match Manifest::load(&*self.disk, &segment.dir, segment.id) {
                // Files begun since it was written have taken numbers.
                Ok(Some(found))
                    if Manifest { next_file: known.next_file, ..found.clone() } == *known =>
                {
                    return Ok(false);
                }
                Err(StoreError::Disk(_)) => return Ok(false), // nothing is known of it
                _ => {}
            }
        }
        let _work = self.work(segment.id);
        if self.still_held(segment).is_err() {
            return Ok(false); // dropped meanwhile
        }
        self.save(segment, None, |_| {})?;
        self.counters.count_rewritten();
        Ok(true)
    }

    /// The same for the store's identity.
    fn check_identity(&self) -> Result<(), StoreError> {
        // When it cannot be read nothing is known of it.
        if self.identity.is_stored(&*self.disk, self.dir()).unwrap_or(true) {
            return Ok(());
        }
        self.identity.save(&*self.disk, self.dir()).map_err(|error| match error {
            StoreError::Disk(error) => self.replaced(&error),
            other => other,
        })?;
        self.counters.count_rewritten();
        Ok(())
    }
}
