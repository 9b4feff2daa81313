//! Clones and lazy restores against the model (`world`): the point of a clone while members lag and epochs change,
//! and the collector racing with a restore that is still downloading.

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::time::Duration;

use backup::archive::archiver::{Archiver, Settings};
use backup::catalog::newest_index;
use backup::pins::PIN_LEASE;
use backup::restore::clone_point::ClonePoint;
use backup::restore::download::ChunkAddress;
use backup::restore::lazy::PinnedImage;
use backup::restore::replay::replay_log;
use backup::{Plan, Target};
use bytes::Bytes;
use protocol::Record;
use segstore::image::IMAGE_RECORD;
use types::{GroupId, Lsn};

use crate::simulation::sometimes_with_redo;
use crate::stores::restore_segment;
use crate::world::{ENGINE, Pages, Redo, Shared, VOLUME, World, apply, key};

fn seeds(quick: u64, full: u64) -> std::ops::Range<u64> {
    0..if std::env::var_os("SIXFOLD_TEST_FULL").is_some() { full } else { quick }
}

fn quiet(_: &'static str, _: u64, _: u64) -> anyhow::Result<()> {
    Ok(())
}

/// A group's pages after these records.
fn after<'a>(mut pages: Pages, group: GroupId, records: impl Iterator<Item = &'a Record>) -> Pages {
    for (_, changes, body) in records.flat_map(|of| &of.parts).filter(|(of, ..)| *of == group) {
        apply(&mut pages, changes, body);
    }
    pages
}

/// A group's pages in the model, as of a durable position.
pub fn expected(world: &World, group: GroupId, end: Lsn) -> Pages {
    let records = world.log.iter().map(|written| &written.record);
    after(Pages::new(), group, records.take_while(|record| record.span.end <= end))
}

#[test]
fn a_clone_has_every_acknowledged_record_and_its_members_agree() {
    let (mut found, mut with_tail, mut unfit) = (0, 0, 0);
    for seed in seeds(6, 300) {
        let shared = Shared(Mutex::new(World::new(seed)));
        for round in 0..60 {
            let mut world = shared.lock();
            (world.faulty, world.writing) = (round % 3 == 0, true);
            (0..60).for_each(|_| world.tick());
            // Sometimes the writer dies just after its last acknowledgement.
            world.moving = round % 4 != 0;
            let promised = world.log[..world.durable].iter().map(|of| of.record.clone());
            let promised: Vec<Record> = promised.collect();
            let paused: Vec<_> = (0..4).flat_map(|at| world.reports((at + round) % 6)).collect();
            drop(world);
            let point = ClonePoint::find(&shared, &paused);
            let mut world = shared.lock();
            world.moving = true;
            let Ok(point) = point else { continue };
            let late: Vec<_> = promised.iter().filter(|of| of.span.end > point.at.end).collect();
            let tail: Vec<_> = point.tail.iter().take(late.len()).collect();
            assert_eq!(tail, late, "seed {seed}, round {round}");
            let mut last = point.at;
            for record in &point.tail {
                assert_eq!(record.prev, std::mem::replace(&mut last, record.span).start);
            }
            let covered = world.log[..promised.len()].last().map_or(0, |last| last.watermark);
            assert!(point.watermark >= covered, "the watermark is too low");
            (0..20).for_each(|_| world.tick());
            for (group, member) in
                (0..point.complete_to.len()).flat_map(|g| (0..6).map(move |m| (g, m)))
            {
                match world.cloned(group, member, &point) {
                    Some(pages) => {
                        assert_eq!(pages, expected(&world, GroupId(group as u32), point.at.end));
                    }
                    None => unfit += 1,
                }
            }
            found += 1;
            with_tail += usize::from(!late.is_empty());
        }
    }
    assert!(found > 100 && with_tail > 10 && unfit > 10, "too tame: {found} {with_tail} {unfit}");
}

/// A lazy restore that has written its log, and has yet to download its image.
pub struct Restored {
    plan: Plan,
    has_redo: bool,
    image: PinnedImage,
    log: Vec<Record>,
    /// As a clone from the bucket: each group's address, and the log.
    clone: Option<(Vec<Bytes>, Vec<Record>)>,
}

impl Restored {
    pub fn new(shared: &Shared, plan: Plan) -> anyhow::Result<Restored> {
        let (plan, has_redo) = sometimes_with_redo(plan.with_settings(Vec::new()));
        let now = shared.lock().now;
        let (image, mut log) = (PinnedImage::new(shared, &plan, now)?, Vec::new());
        replay_log(
            shared,
            &plan,
            ENGINE,
            (&image.contents, IMAGE_RECORD),
            &mut quiet,
            &mut |record, _| {
                log.push(record);
                Ok(())
            },
        )
        .expect("the log is there");
        let clone = image.as_clone(shared, &plan).map(|clone| {
            let mut log = Vec::new();
            let replayed = clone.replay(&mut quiet, &mut |record, _| {
                log.push(record);
                Ok(())
            });
            replayed.expect("the log is there");
            ((0..plan.groups).map(|group| clone.seed(GroupId(group)).remove(0).1).collect(), log)
        });
        Ok(Restored { plan, has_redo, image, log, clone })
    }

    /// Downloads every page as a node does, and compares the volume with the model.
    pub fn check(&self, shared: &Shared) -> anyhow::Result<()> {
        for group in (0..self.plan.groups).map(GroupId) {
            let mut pages = Pages::new();
            for (_, object) in self.image.objects(group) {
                let address = ChunkAddress::decode(&object)?;
                pages.extend(if self.has_redo {
                    address.pages_with_redo(shared, ENGINE, &Redo)?
                } else {
                    address.pages(shared, ENGINE)?
                });
            }
            let restored = after(pages, group, self.log.iter());
            let expected = expected(&shared.lock(), group, self.plan.end);
            assert_eq!(restored, expected);
            if let Some((addresses, log)) = &self.clone {
                let (segment, first) =
                    ((group, &addresses[group.0 as usize][..]), [key(3), key(17)]);
                assert_eq!(restore_segment((shared, None), segment, log, &first)?, expected);
            }
        }
        Ok(())
    }
}

struct Backup<'a>(&'a Shared, Option<Archiver<'a, &'a Shared>>);

impl Backup<'_> {
    fn run(&mut self, steps: u64) {
        let mut settings = Settings::new(Duration::from_secs(2));
        (settings.object_bytes, settings.image_log_bytes_min) = (1500, 1500);
        self.0.lock().moving = true;
        for step in 0..steps {
            self.0.lock().writing = step % 20 < 5;
            let random = self.0.lock().below(1 << 32) as u32;
            self.1 = match self.1.take() {
                Some(mut archiver) => archiver.step().is_ok().then_some(archiver),
                None => Archiver::start(self.0, self.0, ENGINE, settings, random).ok(),
            };
            (0..30).for_each(|_| self.0.lock().tick());
        }
        self.0.lock().moving = false;
    }
}

#[test]
fn the_collector_spares_a_pinned_image_until_its_lease_ends() {
    let mut seen = BTreeMap::<&str, usize>::new();
    for seed in seeds(1, 30) {
        let shared = Shared(Mutex::new(World::new(seed)));
        let (mut backup, mut restores) = (Backup(&shared, None), Vec::new());
        for round in 0..10 {
            shared.lock().faulty = round % 2 == 1;
            backup.run(25);
            let Some(index) = newest_index(&shared, VOLUME).expect("readable") else { continue };
            let Some(at) = index.images.first().map(|oldest| oldest.end) else { continue };
            let plan = Plan::new(&shared, index, &Target::Lsn(at), ENGINE, &mut quiet);
            let plan = plan.expect("an advertised point");
            // The image may expire between choosing and pinning it.
            backup.run(round % 3 / 2 * 60);
            match Restored::new(&shared, plan) {
                Ok(restored) => restores.push(restored),
                Err(_) => *seen.entry("expired before it was pinned").or_default() += 1,
            }
        }
        shared.lock().faulty = false;
        backup.run(60);
        let index = newest_index(&shared, VOLUME).expect("readable").expect("an index");
        let is_expired =
            |of: &Restored| index.images.iter().all(|i| i.start != of.plan.image.start);
        restores.iter().for_each(|restored| restored.check(&shared).expect("pinned"));
        restores.retain(is_expired);
        *seen.entry("read after it expired").or_default() += restores.len();

        let later = shared.lock().now.plus(PIN_LEASE);
        (shared.lock().now, backup.1) = (later, None);
        let pins = || shared.lock().objects.keys().filter(|key| key.contains("/pins/")).count();
        // The collector deletes a few objects after each index.
        for _ in 0..40 {
            backup.run(20);
            if pins() == 0 && restores.iter().all(|restored| restored.check(&shared).is_err()) {
                break;
            }
        }
        for restored in &restores {
            let error = restored.check(&shared).expect_err("collected").to_string();
            assert!(error.contains("is missing"), "{error}");
        }
        assert_eq!(pins(), 0);
    }
    assert!(seen.len() == 2 && seen.values().all(|count| *count > 0), "too tame: {seen:?}");
}
