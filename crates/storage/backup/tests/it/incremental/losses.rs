//! A bucket that returns to an older copy, loses its newest objects, or lists too few (rules `look-before-publishing` and
//! `one-listing-proves-nothing`).

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::time::Duration;

use backup::archive::incremental::Lane;
use backup::catalog::{request_snapshot, settled_snapshot};
use backup::restore::lazy::PinnedImage;
use backup::restore::replay::replay;
use backup::{Index, Plan, Target};
use types::Lsn;

use super::{Rig, look, restore_both_ways, restore_bounds, restore_lazily, seeds};
use crate::simulation::{quiet, restore};
use crate::world::{ENGINE, Shared, VOLUME, World};

const HOUR: Duration = Duration::from_secs(3600);

fn seconds(count: u64) -> Duration {
    Duration::from_secs(count)
}

/// Where each snapshot ended when it was reported.
#[derive(Default)]
struct Snapshots(BTreeMap<String, Lsn>);

impl Snapshots {
    /// `meanwhile` runs after the request.
    fn take(&mut self, shared: &Shared, rig: &mut Rig<'_>, meanwhile: impl FnOnce()) {
        let name = format!("s{}", self.0.len());
        look(shared, |_| request_snapshot(shared, VOLUME, &name, true)).expect("requested");
        meanwhile();
        let settled = (0..200).find_map(|_| {
            rig.request();
            rig.run_for(seconds(1));
            look(shared, |_| settled_snapshot(shared, VOLUME, &name)).expect("read")
        });
        self.0.insert(name, settled.expect("it is taken").end);
    }

    /// Those that the index has restore to the same position.
    fn check(&self, shared: &Shared, index: &Index) {
        for name in index.snapshots.keys() {
            let end = restore_both_ways(shared, index, &Target::Snapshot(name.clone()));
            assert_eq!(end, self.0[name], "snapshot {name} has moved");
        }
    }
}

fn lose_newest(shared: &Shared, count: usize, matches: impl Fn(&str) -> bool) {
    let world = &mut *shared.lock();
    let newest = world.written_keys.iter().rev().filter(|key| matches(key)).take(count);
    newest.for_each(|key| drop(world.objects.remove(key)));
}

/// An object that two indexes have named is no longer recent, and is left to the drills. If the newest is such a one,
/// this waits for the next.
fn lose_a_recent_one(shared: &Shared, rig: &mut Rig<'_>, matches: fn(&str) -> bool) {
    let indexes_since = || {
        let world = shared.lock();
        let later = world.written_keys.iter().rev().take_while(|key| !matches(key));
        later.filter(|key| key.contains("/index/")).count()
    };
    let mut steps = 0..2000;
    while indexes_since() > 1 {
        steps.next().expect("another one is written");
        rig.step(0);
    }
    lose_newest(shared, 1, matches);
}

/// How many objects were written after the oldest index that the bucket still has.
fn since_oldest_index(shared: &Shared) -> usize {
    let world = shared.lock();
    let is_index = |key: &String| key.contains("/index/") && world.objects.contains_key(key);
    let oldest = world.written_keys.iter().position(is_index).expect("there is an index");
    world.written_keys.len() - 1 - oldest
}

#[test]
fn what_is_advertised_after_the_bucket_has_lost_objects_restores_and_no_snapshot_moves() {
    for seed in seeds(5, 60) {
        println!("seed {seed}");
        let shared = &Shared(Mutex::new(World::new(seed)));
        let (mut rig, mut snapshots) = (Rig::new(shared, HOUR), Snapshots::default());
        rig.expects_loss = true;
        rig.run_for(seconds(10));
        snapshots.take(shared, &mut rig, || ());

        // The copy has the request for a snapshot, but not the snapshot.
        let mut older = BTreeMap::new();
        snapshots.take(shared, &mut rig, || older = shared.lock().objects.clone());
        rig.run_for(seconds(6 + rig.below(10)));
        match seed % 5 {
            0 => shared.lock().objects = older,
            1 => {
                // Earlier indexes have been collected, and without any the first snapshot would rightly be gone.
                let count = since_oldest_index(shared).min(10 + rig.below(10) as usize);
                lose_newest(shared, count, |_| true);
            }
            2 => lose_a_recent_one(shared, &mut rig, |key| key.contains("/log/")),
            3 => lose_a_recent_one(shared, &mut rig, |key| key.ends_with(".save")),
            // The next generation has to find out by itself.
            _ => {
                rig.request();
                rig.run_for(seconds(1));
                rig.crash(0);
                rig.orphans.clear();
                lose_newest(shared, 2, |key| key.contains("/log/"));
            }
        }
        if rig.below(2) == 0 {
            shared.lock().forget_everything();
        }
        snapshots.take(shared, &mut rig, || ());
        look(shared, |index| {
            restore_bounds(shared, index);
            snapshots.check(shared, index);
        });
        rig.run_for(seconds(20));
        look(shared, |index| {
            let kept = Vec::from_iter(index.snapshots.keys().map(String::as_str));
            assert!(kept.contains(&"s0") && kept.contains(&"s2"), "{kept:?}");
            restore_bounds(shared, index);
            snapshots.check(shared, index);
            for (first, last) in index.intervals().iter().map(|interval| interval.positions) {
                for at in (first.0..last.0).step_by(150) {
                    restore(shared, index, &Target::Lsn(Lsn(at))).expect("it is advertised");
                }
            }
        });
        if seed % 5 == 0 {
            let warnings = rig.coordinator().warnings();
            assert!(
                matches!(&warnings[..], [only] if only.contains("are lost: s1")),
                "{warnings:?}"
            );
        }
    }
}

#[test]
fn a_generation_goes_on_from_an_earlier_index_if_the_newest_has_lost_its_log() {
    let shared = &Shared(Mutex::new(World::new(3)));
    let mut rig = Rig::new(shared, HOUR);
    (rig.expects_loss, rig.tuning.save_bytes) = (true, 1 << 20);
    let indexes =
        || shared.lock().written_keys.iter().filter(|key| key.contains("/index/")).count();
    for _ in 0..3 {
        rig.run_for(seconds(15));
        let before = indexes();
        rig.request();
        assert!(
            (0..2000).any(|_| {
                rig.step(0);
                indexes() > before
            }),
            "no index is published"
        );
    }
    rig.crash(0);
    rig.orphans.clear();
    lose_newest(shared, 2, |key| key.contains("/log/"));
    let lost_at = shared.lock().log.last().expect("there are records").record.span.end;
    rig.run_for(seconds(30));
    look(shared, |index| {
        assert!(restore_both_ways(shared, index, &Target::Latest) > lost_at, "it does not go on");
        restore_bounds(shared, index);
    });
}

#[test]
fn an_older_copys_snapshot_does_not_stand_in_for_a_later_one_of_its_name() {
    let shared = &Shared(Mutex::new(World::new(1)));
    let mut rig = Rig::new(shared, HOUR);
    rig.expects_loss = true;
    rig.run_for(seconds(10));
    Snapshots::default().take(shared, &mut rig, || ());
    let older = shared.lock().objects.clone();
    request_snapshot(shared, VOLUME, "s0", false).expect("withdrawn");
    rig.request();
    rig.run_for(seconds(10));
    Snapshots::default().take(shared, &mut rig, || ());
    rig.run_for(seconds(5));
    shared.lock().objects = older;
    rig.request();
    rig.run_for(seconds(20));
    assert!(look(shared, |index| index.snapshots.is_empty()));
}

#[test]
fn the_collector_deletes_nothing_from_an_older_copy() {
    for seed in seeds(2, 20) {
        let shared = &Shared(Mutex::new(World::new(seed)));
        let (mut rig, mut snapshots) = (Rig::new(shared, seconds(8)), Snapshots::default());
        rig.expects_loss = true;
        rig.run_for(seconds(10));
        snapshots.take(shared, &mut rig, || ());
        let older = shared.lock().objects.clone();
        rig.run_for(seconds(12));
        // Its task is on its way when the location is replaced.
        while !rig.is_about_to(Lane::Collect) {
            rig.step(0);
        }
        shared.lock().objects = older;
        rig.run_for(seconds(10));
        look(shared, |index| {
            assert!(index.snapshots.contains_key("s0"));
            snapshots.check(shared, index);
        });
    }
}

#[test]
fn a_listing_that_lacks_names_makes_nothing_be_deleted_or_forgotten() {
    for seed in seeds(1, 20) {
        println!("seed {seed}");
        let shared = &Shared(Mutex::new(World::new(seed)));
        let (mut rig, mut snapshots) = (Rig::new(shared, seconds(8)), Snapshots::default());
        rig.run_for(seconds(10));
        snapshots.take(shared, &mut rig, || ());
        let pinned = look(shared, |index| restore_lazily(shared, index, &Target::Latest));
        let mut reached = Lsn::ZERO;
        for _ in 0..30 {
            {
                let mut world = shared.lock();
                (world.lists_too_few, world.faulty) = (true, true);
            }
            if rig.below(3) == 0 {
                rig.crash(0);
                rig.orphans.clear();
            }
            rig.request();
            rig.run_for(seconds(4));
            look(shared, |index| {
                assert!(index.snapshots.keys().eq(snapshots.0.keys()), "a snapshot is forgotten");
                let end = index.images.last().expect("the backup is forgotten").end;
                assert!(end >= std::mem::replace(&mut reached, end), "log is forgotten");
            });
        }
        look(shared, |index| {
            restore_bounds(shared, index);
            snapshots.check(shared, index);
            pinned.check(shared).expect("it is pinned");
        });
        let world = shared.lock();
        assert!(world.names_left_out > 20 && world.deleted_chunks > 0, "too tame");
    }
}

#[test]
fn a_restore_pins_its_log() {
    let shared = &Shared(Mutex::new(World::new(5)));
    let mut rig = Rig::new(shared, seconds(4));
    rig.run_for(seconds(10));
    let latest =
        |index: &Index| Plan::new(shared, index.clone(), &Target::Latest, ENGINE, &mut quiet);
    let mut plans = (0..100).map(|_| {
        rig.steps(1);
        look(shared, latest).expect("a plan")
    });
    let plan = plans.find(|plan| plan.image.start < plan.end).expect("one that has log");
    let now = shared.lock().now;
    look(shared, |_| PinnedImage::new(shared, &plan, now)).expect("pinned");
    rig.run_for(seconds(60));
    look(shared, |index| {
        assert!(index.images[0].consistent > plan.end, "it has not expired");
        replay(shared, &plan, ENGINE, &mut quiet, &mut |_, _| Ok(())).expect("restored");
    });
}

#[test]
fn a_snapshot_is_not_taken_over_old_objects_that_are_lost() {
    let shared = &Shared(Mutex::new(World::new(3)));
    let (mut rig, mut snapshots) = (Rig::new(shared, HOUR), Snapshots::default());
    (rig.expects_loss, rig.tuning.save_bytes) = (true, 1 << 20);
    rig.run_for(seconds(30));
    shared.lock().writing = false;
    for _ in 0..4 {
        snapshots.take(shared, &mut rig, || {});
    }
    lose_newest(shared, usize::MAX, |key| key.contains("/pages/") && !key.ends_with(".save"));
    snapshots.take(shared, &mut rig, || {});
    look(shared, |index| restore_both_ways(shared, index, &Target::Snapshot("s4".to_owned())));
}
