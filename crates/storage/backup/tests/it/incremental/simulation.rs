//! Seeded runs across several retention periods. Two archivers compete, and take over from standbys; requests are slow, hang, are lost, or fail in
//! bursts. Between the steps, points that the bucket advertises are restored both ways and compared with the model.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Mutex;
use std::time::Duration;

use backup::catalog::{request_snapshot, settled_snapshot};
use backup::format::save_table::SavePage;
use backup::restore::drill::check_objects;
use backup::{Index, Target, Time};
use types::Lsn;

use super::{Rig, look, restore_both_ways, restore_lazily, seeds};
use crate::seeding::Restored;
use crate::simulation::{assert_has_commits_before, quiet};
use crate::world::{Shared, VOLUME, World};

const RETENTION: Duration = Duration::from_secs(40);

#[derive(Default)]
struct Checker {
    /// When each was requested, and where it ends once it is settled.
    snapshots: BTreeMap<String, (Time, Option<Lsn>)>,
    /// Lazy restores that download only at the end of the run.
    pinned: Vec<Restored>,
    seen: BTreeMap<&'static str, u64>,
}

impl Checker {
    fn count(&mut self, what: &'static str, times: impl TryInto<u64>) {
        *self.seen.entry(what).or_default() += times.try_into().unwrap_or(0);
    }

    fn check_intervals(&mut self, shared: &Shared, index: &Index) {
        let (below, intervals) = (|bound: u64| shared.lock().below(bound), index.intervals());
        let Some(interval) = intervals.get(below(intervals.len().max(1) as u64) as usize) else {
            return;
        };
        let within = |from: u64, to: u64| match below(4) {
            0 => from,
            1 => to,
            _ => from + below(to - from + 1),
        };
        let mut targets =
            vec![Target::Lsn(Lsn(within(interval.positions.0.0, interval.positions.1.0)))];
        if let Some((from, to)) = interval.times {
            targets.push(Target::Time(Time(within(from.0 as u64, to.0 as u64) as i64)));
        }
        for target in &targets {
            restore_both_ways(shared, index, target);
            self.count("restores", 1);
        }
        if below(20) == 0 {
            self.pinned.push(restore_lazily(shared, index, &targets[0]));
            check_objects(shared, index, &mut quiet).expect("intact");
        }
    }

    /// Returns whether it has made a request.
    fn check_snapshots(&mut self, shared: &Shared, index: &Index) -> bool {
        let choice = shared.lock().below(9);
        let now = shared.lock().now;
        let name = format!("s{}", choice % 3);
        match self.snapshots.get(&name).copied() {
            None if choice < 3 => {
                request_snapshot(shared, VOLUME, &name, true).expect("requested");
                self.snapshots.insert(name, (now, None));
            }
            None => return false,
            Some((requested, None)) => {
                if let Some(image) = settled_snapshot(shared, VOLUME, &name).expect("read") {
                    assert_has_commits_before(&shared.lock(), requested, image.end);
                    self.snapshots.insert(name, (requested, Some(image.end)));
                }
            }
            Some((_, Some(end))) => {
                assert_eq!(
                    restore_both_ways(shared, index, &Target::Snapshot(name)),
                    end,
                    "a snapshot moved"
                );
                let is_old = index.images.iter().all(|image| image.start > end);
                self.count("snapshots beyond retention", is_old);
                return false;
            }
        }
        true
    }

    /// Without faults and writes, the backup catches up, and in the end the bucket keeps only what the index needs.
    fn settle(&mut self, shared: &Shared, rig: &mut Rig<'_>) {
        {
            let mut world = shared.lock();
            (world.faulty, world.writing) = (false, false);
        }
        rig.crash(1);
        rig.run_for(RETENTION);
        // The rig runs one task at a time, so saves may be far behind.
        let has_saved_all = (0..20).any(|_| {
            rig.run_for(RETENTION);
            let series = rig.coordinator().root().series.last();
            series.is_some_and(|series| series.cut.end == series.last.end)
        });
        assert!(has_saved_all, "log stays unsaved");
        look(shared, |index| {
            let end = restore_both_ways(shared, index, &Target::Latest);
            assert_eq!(Some(end), shared.lock().log.last().map(|last| last.record.span.end));
            let latest = index.latest_time().expect("a restorable time");
            assert!(
                shared.lock().now.since(latest) < Duration::from_secs(15),
                "idle time is restorable"
            );
            self.count("downloads after retention", self.pinned.len());
            self.pinned.drain(..).for_each(|restored| restored.check(shared).expect("pinned"));
        });
        assert_eq!(rig.coordinator().problem(), None);
        shared.lock().objects.retain(|key, _| !key.contains("/leases/"));
        rig.run_for(RETENTION);
        let needed =
            look(shared, |index| check_objects(shared, index, &mut quiet).expect("intact"));
        let is_data = |key: &&String| {
            ["/log/", "/pages/", "/manifests/"].iter().any(|part| key.contains(part))
        };
        assert_eq!(
            shared.lock().objects.keys().filter(is_data).count() as u64,
            needed,
            "garbage is left"
        );
        self.snapshots.clear();
    }
}

/// The members that have been asked to save group 0.
fn savers(world: &World) -> BTreeSet<usize> {
    world.saves.iter().filter(|(_, group)| *group == 0).map(|(member, _)| *member).collect()
}

fn run(seed: u64, checker: &mut Checker) -> Vec<String> {
    let shared = &Shared(Mutex::new(World::new(seed)));
    let (mut rig, begun) = (Rig::new(shared, RETENTION), shared.lock().now);
    for round in (0..).take_while(|_| shared.lock().now.since(begun) < 6 * RETENTION) {
        {
            let mut world = shared.lock();
            (world.faulty, world.writing) = (round / 100 % 2 == seed % 2, round % 150 < 130);
            // Group 0's first uploader stays away until another has taken over.
            let savers = savers(&world);
            world.down = savers.first().copied().filter(|_| round >= 100 && savers.len() == 1);
            if world.faulty && world.below(60) == 0 {
                world.unavailable_until = world.now.plus(Duration::from_secs(4));
                checker.count("bursts of 503", 1);
            }
        }
        match rig.below(80) {
            0..3 => rig.stand_by(),
            3 => rig.demote(),
            _ => {}
        }
        // The second archiver starts now and then, and wakes up long after it was superseded.
        rig.step(usize::from(rig.below(120) == 0));
        if let Some(generation) = &rig.archivers[0] {
            let root = generation.coordinator.root();
            let pages = || root.series.iter().flat_map(|of| &of.saves).flat_map(|of| &of.pages);
            checker.count("summaries of saves", pages().any(|page| page.is_summary));
            let is_plain = |pair: &[_]| {
                matches!(
                    pair,
                    [SavePage { is_summary: false, .. }, SavePage { is_summary: false, .. }]
                )
            };
            let tables = root.series.iter().flat_map(|series| &series.saves);
            checker.count(
                "pages without one",
                tables.flat_map(|of| of.pages.windows(2)).any(is_plain),
            );
            checker.count("pages of the log table", root.log.pages.len());
        }
        if rig.below(10) == 0 {
            let has_requested = look(shared, |index| {
                checker.check_intervals(shared, index);
                checker.check_snapshots(shared, index)
            });
            if has_requested && rig.archivers[0].is_some() {
                rig.coordinator().request();
            }
        }
    }
    shared.lock().down = None;
    checker.settle(shared, &mut rig);
    let world = shared.lock();
    let counts = [("gaps", rig.gaps), ("hangs", rig.hangs), ("takeovers", rig.generations - 1)];
    counts.into_iter().for_each(|(what, times)| checker.count(what, times));
    checker.count("generations that began with held log", rig.handovers);
    checker.count("changes of the uploader", savers(&world).len() - 1);
    checker.count("truncated records", world.truncated);
    checker.count("deleted page files", world.deleted_chunks);
    world.objects.keys().cloned().collect()
}

#[test]
fn every_advertised_point_restores_both_ways_whatever_fails() {
    let mut checker = Checker::default();
    for seed in seeds(1, 10) {
        println!("seed {seed}");
        let keys = run(seed, &mut checker);
        if seed == 0 && crate::is_full() {
            assert_eq!(run(seed, &mut checker), keys, "a seed gives another run");
        }
    }
    println!("{:?}", checker.seen);
    assert!(checker.seen.values().all(|count| *count > 0), "too tame: {:?}", checker.seen);
}
