//! Seeded runs of the archiver of format 1, collector and restore against a model (`world`). Two archivers compete and
//! fail at any request; between their steps, points that the bucket advertises are restored and compared with the
//! model's log. `SIXFOLD_BACKUP_SEEDS` sets the number of runs.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use types::{GroupId, Lsn, Span};

use crate::world::{ENGINE, Pages, Redo, Shared, VOLUME, World, apply};
use backup::archive::archiver::{Archiver, Settings};
use backup::catalog::{check_owner, find, newest_index, request_snapshot, settled_snapshot};
use backup::format::keys::{Folder, Name};
use backup::restore::drill::check_objects;
use backup::restore::replay::replay;
use backup::{Index, Plan, Target, Time};

fn settings(retention: Duration, grace: Duration) -> Settings {
    let mut settings = Settings::new(retention);
    (settings.object_bytes, settings.image_log_bytes_min) = (1500, 3000);
    settings.grace = grace;
    settings
}

pub fn quiet(_: &'static str, _: u64, _: u64) -> anyhow::Result<()> {
    Ok(())
}

/// Gives half of all plans the redo. The others write their deltas as records.
pub fn sometimes_with_redo(plan: Plan) -> (Plan, bool) {
    let has_redo = plan.end.0.count_ones().is_multiple_of(2);
    (if has_redo { plan.with_redo(Arc::new(Redo)) } else { plan }, has_redo)
}

/// Restores a target and compares it with the log; returns where it ends.
pub fn restore(shared: &Shared, index: &Index, target: &Target) -> anyhow::Result<Lsn> {
    let (plan, _) =
        sometimes_with_redo(Plan::new(shared, index.clone(), target, ENGINE, &mut quiet)?);
    let mut restored: BTreeMap<GroupId, Pages> = BTreeMap::new();
    let (mut last, mut watermark) = (Span::ZERO, 0);
    replay(shared, &plan, ENGINE, &mut quiet, &mut |record, covering| {
        assert!(record.prev == last.start && record.span.start >= last.end, "the chain is broken");
        (last, watermark) = (record.span, watermark.max(covering));
        for (group, changes, body) in &record.parts {
            assert!(group.0 < plan.groups, "group {group} would not exist");
            apply(restored.entry(*group).or_default(), changes, body);
        }
        Ok(())
    })?;

    let world = shared.lock();
    let count = world.log.partition_point(|written| written.record.span.end <= plan.end);
    assert!(count <= world.durable, "{target} has records that are not durable");
    assert_eq!(last, world.log[count - 1].record.span, "{target}");
    assert!(watermark >= world.log[count - 1].watermark, "{target}: the watermark is too low");
    let mut expected: BTreeMap<GroupId, Pages> = BTreeMap::new();
    for (group, changes, body) in world.log[..count].iter().flat_map(|of| &of.record.parts) {
        apply(expected.entry(*group).or_default(), changes, body);
    }
    for pages in [&mut restored, &mut expected] {
        pages.retain(|_, pages| !pages.is_empty());
    }
    assert_eq!(restored, expected, "{target}");
    match *target {
        Target::Time(time) => {
            assert!(world.log[..count].iter().all(|of| of.committed <= Some(time)), "{target}");
            assert_has_commits_before(&world, time, plan.end);
        }
        Target::Lsn(at) => assert!(world.log.get(count).is_none_or(|of| of.record.span.end > at)),
        _ => {}
    }
    Ok(plan.end)
}

pub fn assert_has_commits_before(world: &World, time: Time, end: Lsn) {
    let mut later =
        world.log.iter().filter(|of| of.record.span.end > end && of.committed.is_some());
    assert!(later.all(|of| of.acknowledged.is_none_or(|at| at >= time)), "a commit is missing");
}

#[derive(Debug, Default)]
pub struct Seen {
    restores: usize,
    gaps: u64,
    generations: usize,
    snapshots_beyond_retention: usize,
    fuzzy_images: usize,
    truncated: usize,
    deleted_chunks: usize,
}

pub struct Run<'a> {
    shared: &'a Shared,
    archivers: [Option<Archiver<'a, &'a Shared>>; 2],
    /// When each was requested, and where it ends once it is settled.
    snapshots: BTreeMap<String, (Time, Option<Lsn>)>,
    seen: &'a mut Seen,
    pub grace: Duration,
}

impl<'a> Run<'a> {
    pub fn new(shared: &'a Shared, seen: &'a mut Seen) -> Run<'a> {
        let grace = Duration::from_secs(3);
        Run { shared, archivers: [None, None], snapshots: BTreeMap::new(), seen, grace }
    }

    pub fn steps(&mut self, count: usize) {
        (0..count).for_each(|_| self.step(0));
    }

    pub fn crash(&mut self) {
        self.archivers[0] = None;
    }

    pub fn archiver(&self) -> &Archiver<'a, &'a Shared> {
        self.archivers[0].as_ref().expect("it runs")
    }

    fn below(&self, bound: u64) -> u64 {
        self.shared.lock().below(bound)
    }

    pub fn step(&mut self, which: usize) {
        let random = self.below(1 << 32) as u32;
        let settings = settings(self.shared.lock().retention, self.grace);
        let slot = &mut self.archivers[which];
        let outcome = match slot {
            Some(archiver) => archiver.step().inspect(|_| {
                self.seen.gaps += std::mem::take(&mut archiver.progress.gaps);
            }),
            None => {
                Archiver::start(self.shared, self.shared, ENGINE, settings, random).map(|new| {
                    *slot = Some(new);
                    self.seen.generations += 1;
                    true
                })
            }
        };
        if let Err(error) = &outcome {
            let error = format!("{error:#}");
            assert!(error.contains("injected") || error.contains("another node"), "{error}");
            self.archivers[which] = None;
        }
        if !outcome.unwrap_or(false) {
            (0..40).for_each(|_| self.shared.lock().tick());
        }
    }

    /// Looks at the bucket while the world stands still.
    fn check(&mut self) {
        self.shared.lock().moving = false;
        if let Some(index) = newest_index(self.shared, VOLUME).expect("readable") {
            self.check_intervals(&index);
            self.check_snapshots(&index);
        }
        self.shared.lock().moving = true;
    }

    fn check_intervals(&mut self, index: &Index) {
        let intervals = index.intervals();
        let Some(interval) = intervals.get(self.below(intervals.len().max(1) as u64) as usize)
        else {
            return;
        };
        let within = |from: u64, to: u64| match self.below(4) {
            0 => from,
            1 => to,
            _ => from + self.below(to - from + 1),
        };
        let (from, to) = interval.positions;
        let mut targets = vec![Target::Lsn(Lsn(within(from.0, to.0)))];
        if let Some((from, to)) = interval.times {
            targets.push(Target::Time(Time(within(from.0 as u64, to.0 as u64) as i64)));
        }
        for target in targets {
            restore(self.shared, index, &target).expect("an advertised point restores");
            self.seen.restores += 1;
        }
        self.seen.fuzzy_images += index.images.iter().filter(|of| of.consistent > of.start).count();
    }

    fn check_snapshots(&mut self, index: &Index) {
        let (name, now) = (format!("s{}", self.below(3)), self.shared.lock().now);
        match self.snapshots.get(&name).copied() {
            None if self.below(3) == 0 => {
                request_snapshot(self.shared, VOLUME, &name, true).expect("requested");
                self.snapshots.insert(name, (now, None));
            }
            None => {}
            Some((requested, None)) => {
                if let Some(image) = settled_snapshot(self.shared, VOLUME, &name).expect("read") {
                    assert_has_commits_before(&self.shared.lock(), requested, image.end);
                    self.snapshots.insert(name, (requested, Some(image.end)));
                }
            }
            Some((_, Some(end))) => {
                let restored = restore(self.shared, index, &Target::Snapshot(name));
                assert_eq!(restored.expect("a snapshot restores"), end, "a snapshot moved");
                let is_old = index.images.iter().all(|image| image.start > end);
                self.seen.snapshots_beyond_retention += usize::from(is_old);
            }
        }
    }

    /// Without faults and writes, the backup catches up and the bucket keeps only what the index needs.
    fn settle(&mut self) {
        {
            let mut world = self.shared.lock();
            (world.faulty, world.writing) = (false, false);
        }
        self.archivers[1] = None;
        (0..300).for_each(|_| self.step(0));
        self.shared.lock().moving = false;
        let index = find(self.shared, "main").expect("a backup");
        check_objects(self.shared, &index, &mut quiet).expect("intact");
        let end = restore(self.shared, &index, &Target::Latest).expect("restores");
        let world = self.shared.lock();
        assert_eq!(Some(end), world.log.last().map(|last| last.record.span.end));
        let latest = index.latest_time().expect("a restorable time");
        assert!(world.now.since(latest) < Duration::from_secs(10), "idle time is restorable");
        for folder in [Folder::Log, Folder::Chunks] {
            let prefix = folder.of(VOLUME) + "/";
            for entry in world.objects.keys().filter_map(|key| key.strip_prefix(&prefix)) {
                assert!(
                    index.needs(Name::parse(folder, entry).expect("a name")),
                    "{entry} is left"
                );
            }
        }
        self.seen.truncated += world.truncated;
        self.seen.deleted_chunks += world.deleted_chunks;
    }
}

#[test]
fn every_advertised_point_restores_whatever_fails() {
    let usual = if crate::is_full() { 40 } else { 3 };
    let seeds =
        std::env::var("SIXFOLD_BACKUP_SEEDS").map_or(usual, |n| n.parse().expect("a number"));
    let mut seen = Seen::default();
    for seed in 0..seeds {
        println!("seed {seed}");
        let shared = Shared(Mutex::new(World::new(seed)));
        let mut run = Run::new(&shared, &mut seen);
        for round in 0..400 {
            shared.lock().faulty = round / 50 % 2 == seed % 2;
            let is_idle = round % 100 >= 90;
            shared.lock().writing = !is_idle;
            // The second archiver starts now and then, and wakes up long after it was superseded.
            let which = usize::from(run.below(25) == 0);
            run.step(which);
            if run.below(8) == 0 {
                run.check();
            }
        }
        run.settle();
    }
    println!("{seen:?}");
    let Seen { restores, generations, snapshots_beyond_retention, fuzzy_images, .. } = seen;
    let counts = [restores, generations, snapshots_beyond_retention, fuzzy_images];
    let more = [seen.gaps as usize, seen.truncated, seen.deleted_chunks];
    assert!(counts.iter().chain(&more).all(|count| *count > 0), "too tame: {seen:?}");
}

#[test]
fn bad_objects_targets_and_owners_are_named() {
    let (shared, mut seen) = (Shared(Mutex::new(World::new(1))), Seen::default());
    let mut run = Run::new(&shared, &mut seen);
    (0..60).for_each(|_| run.step(0));
    shared.lock().moving = false;
    let index = find(&shared, "main").expect("a backup");
    let failure =
        |target: Target| format!("{:#}", restore(&shared, &index, &target).expect_err("bad"));
    assert!(failure(Target::Time(Time(5))).contains("its restorable times are 2005-"));
    assert!(failure(Target::Lsn(Lsn::MAX)).contains("its restorable LSNs are 0/10"));
    assert!(failure(Target::Snapshot("x".to_owned())).contains("no snapshots"));
    let other = check_owner(&shared, Some(types::ClusterId(2))).expect_err("taken").to_string();
    assert!(other.contains("another cluster"), "{other}");

    let image = index.images.last().expect("an image");
    let (folder, generation) = (Folder::Chunks, image.generation);
    let chunk = Name { folder, generation, number: image.chunks.start }.key(VOLUME);
    let log = index.log_name(image.log.start).key(VOLUME);
    for (key, other) in [(&chunk, &log), (&log, &chunk)] {
        let intact = shared.lock().objects.remove(key).expect("it exists");
        let mut flipped = intact.to_vec();
        *flipped.last_mut().expect("bytes") ^= 1;
        let swapped = shared.lock().objects[other].clone();
        for (object, cause) in
            [(None, "missing"), (Some(flipped.into()), "corrupt"), (Some(swapped), "another key")]
        {
            shared.lock().objects.extend(object.map(|object| (key.clone(), object)));
            let checked = check_objects(&shared, &index, &mut quiet).expect_err("bad");
            for error in [failure(Target::Latest), format!("{checked:#}")] {
                assert!(error.contains(key.as_str()) && error.contains(cause), "{error}");
            }
        }
        shared.lock().objects.insert(key.clone(), intact);
    }
    restore(&shared, &index, &Target::Latest).expect("intact again");
}

#[test]
fn a_backup_that_is_erased_while_it_runs_starts_again() {
    let (shared, mut seen) = (Shared(Mutex::new(World::new(2))), Seen::default());
    let mut run = Run::new(&shared, &mut seen);
    (0..60).for_each(|_| run.step(0));
    shared.lock().objects.clear();
    shared.lock().writing = false;
    (0..60).for_each(|_| run.step(0));
    let index = find(&shared, "main").expect("a backup");
    assert!(index.latest_time().is_some());
    check_objects(&shared, &index, &mut quiet).expect("it names only what exists");
}
