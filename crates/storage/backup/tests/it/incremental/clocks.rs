//! Steps of the writer's clock, the archiver's, or both (rule `time-is-a-label`). The model knows the true time of every commit.

use std::sync::Mutex;
use std::time::Duration;

use backup::catalog::{request_snapshot, settled_snapshot};
use backup::pins::PIN_LEASE;
use backup::{Index, Plan, Target, Time};
use bytes::Bytes;
use types::Lsn;

use super::budget::still_world;
use super::{Rig, look, restore_lazily, seeds};
use crate::golden::load_fixture;
use crate::simulation::{assert_has_commits_before, quiet, restore};
use crate::world::{ENGINE, Shared, VOLUME, World, key};

const SECOND: i64 = 1_000_000;
const HOUR: i64 = 3600 * SECOND;
const DAY: i64 = 24 * HOUR;
const RETENTION: Duration = Duration::from_secs(3600);

fn seconds(count: u64) -> Duration {
    Duration::from_secs(count)
}

fn now(shared: &Shared) -> Time {
    shared.lock().now
}

fn set_clocks(shared: &Shared, writer: i64, archiver: i64) {
    let mut world = shared.lock();
    (world.writer_skew, world.skew) = (writer, archiver);
}

fn end_of(shared: &Shared, index: &Index, time: Time) -> anyhow::Result<Lsn> {
    Ok(Plan::new(shared, index.clone(), &Target::Time(time), ENGINE, &mut quiet)?.end)
}

/// Whether the log up to `end` has every commit that was acknowledged before a true time, and none issued after it.
fn is_exact(shared: &Shared, end: Lsn, time: Time) -> bool {
    let world = shared.lock();
    world.log.iter().filter(|of| of.committed.is_some()).all(|of| {
        if of.record.span.end <= end {
            of.committed <= Some(time)
        } else {
            of.acknowledged.is_none_or(|at| at >= time)
        }
    })
}

/// When the clocks were set, and how far the writer's and the archiver's were ahead from then on.
struct Settings(Vec<(Time, i64, i64)>);

impl Settings {
    fn set(&mut self, shared: &Shared, writer: i64, archiver: i64) {
        set_clocks(shared, writer, archiver);
        self.0.push((now(shared), writer, archiver));
    }

    /// The true times at which a clock showed this one, or jumped over it. Only itself, if the clocks were right then.
    fn meanings(&self, time: Time, now: Time) -> Vec<Time> {
        let then = self.0.iter().rfind(|(at, ..)| *at <= time);
        if time <= now && then.is_some_and(|of| (of.1, of.2) == (0, 0)) {
            return vec![time];
        }
        let shown = self.0.iter().flat_map(|of| [of.1, of.2]).map(|skew| Time(time.0 - skew));
        let skips =
            |two: &&[(Time, i64, i64)]| (two[0].1..two[1].1).contains(&(time.0 - two[1].0.0));
        shown.chain(self.0.windows(2).filter(skips).map(|two| two[1].0)).collect()
    }

    /// Every advertised moment restores one of its meanings exactly.
    fn check(&self, shared: &Shared) -> usize {
        look(shared, |index| {
            let offered = index.images.iter().filter(|image| image.from <= image.through);
            let mut times = Vec::new();
            for image in offered {
                let within = |_| shared.lock().below((image.through.0 - image.from.0 + 1) as u64);
                times.extend((0..6).map(within).map(|after| Time(image.from.0 + after as i64)));
                times.extend([image.from, image.through]);
            }
            for time in &times {
                let end = end_of(shared, index, *time).expect("it is advertised");
                assert!(
                    self.meanings(*time, now(shared)).iter().any(|at| is_exact(shared, end, *at)),
                    "{time:?} restores {end}; clocks {:?}; {:?}",
                    self.0,
                    index.intervals()
                );
            }
            times.len()
        })
    }
}

#[test]
fn every_advertised_moment_restores_exactly_whatever_the_clocks_do() {
    let mut checked = 0;
    for seed in seeds(4, 100) {
        println!("seed {seed}");
        let shared = &Shared(Mutex::new(World::new(seed)));
        let (mut rig, mut settings) = (Rig::new(shared, RETENTION), Settings(Vec::new()));
        rig.tuning.save_bytes = 1 << 20;
        settings.set(shared, 0, 0);
        rig.run_for(seconds(30));
        let early = look(shared, |index| index.images[0].from);
        for _ in 0..4 {
            let (_, writer, archiver) = *settings.0.last().expect("they were set");
            let far = [DAY, -DAY, HOUR, -HOUR][rig.below(4) as usize];
            let near = [40 * SECOND, -40 * SECOND][rig.below(2) as usize];
            let (writer, archiver) = match rig.below(8) {
                0 => (far, archiver),
                1 => (writer, far),
                2 | 3 => (far, far),
                4 => (near, near),
                _ => (0, 0),
            };
            shared.lock().writing = rig.below(3) > 0;
            if rig.below(4) == 0 {
                rig.crash(0);
            }
            settings.set(shared, writer, archiver);
            rig.run_for(seconds(25 + rig.below(20)));
            rig.request();
            rig.run_for(seconds(2));
            checked += settings.check(shared);
        }
        shared.lock().writing = true;
        settings.set(shared, 0, 0);
        // No wrong clock has shown the last moments.
        rig.run_for(seconds(75));
        let late = now(shared);
        rig.run_for(seconds(15));
        checked += settings.check(shared);
        look(shared, |index| {
            assert!(index.images.iter().all(|image| image.through <= now(shared)), "{index:#?}");
            restore(shared, index, &Target::Time(late)).expect("a later moment restores");
            // The positions between the periods stay restorable, and so do the first moments unless they came again.
            let intervals = index.intervals();
            assert!(intervals.windows(2).all(|two| two[1].positions.0 <= two[0].positions.1));
            if settings.0.iter().all(|of| ![of.1, of.2].contains(&(-40 * SECOND))) {
                restore(shared, index, &Target::Time(early)).expect("an earlier moment restores");
            }
        });
    }
    assert!(checked > 100, "too tame: {checked}");
}

fn commit(shared: &Shared) {
    shared.lock().commit(vec![(key(1), Bytes::from_static(b"page"))]);
}

/// A commit every second. `wait` lets time pass.
fn commit_for(shared: &Shared, count: u64, wait: &mut impl FnMut(Duration)) {
    for _ in 0..count {
        commit(shared);
        wait(seconds(1));
    }
}

#[test]
fn a_moment_that_came_twice_is_refused_with_both_positions() {
    for is_idle in [false, true] {
        let shared = &still_world();
        let mut rig = Rig::new(shared, RETENTION);
        let wait = &mut |duration| rig.run_for(duration);
        commit_for(shared, 60, wait);
        let first = now(shared);
        commit_for(shared, if is_idle { 0 } else { 30 }, wait);
        wait(seconds(if is_idle { 30 } else { 0 }));
        set_clocks(shared, -60 * SECOND, -60 * SECOND);
        wait(seconds(if is_idle { 15 } else { 0 }));
        commit_for(shared, 90, wait);
        look(shared, |index| {
            let refusal = end_of(shared, index, first).expect_err("it came twice").to_string();
            let choices = refusal.split("--to-lsn ").skip(1);
            let choices = choices.filter_map(|rest| rest.split(' ').next()?.parse().ok());
            let choices: Vec<Lsn> = choices.collect();
            assert_eq!(choices.len(), 2, "{refusal}");
            assert!(is_exact(shared, choices[0], first), "{refusal}");
            assert!(is_exact(shared, choices[1], first.plus(seconds(60))), "{refusal}");
        });
        let warnings = rig.coordinator().warnings();
        assert!(matches!(&warnings[..], [only] if only.contains("was stepped")), "{warnings:?}");
    }
}

#[test]
fn a_step_forward_of_only_the_writers_clock_is_reported_and_later_moments_restore() {
    let shared = &still_world();
    let mut rig = Rig::new(shared, RETENTION);
    let wait = &mut |duration| rig.run_for(duration);
    commit_for(shared, 30, wait);
    set_clocks(shared, HOUR, 0);
    commit_for(shared, 30, wait);
    let later = now(shared);
    commit_for(shared, 30, wait);
    let end = look(shared, |index| end_of(shared, index, Time(later.0 + HOUR)));
    assert!(is_exact(shared, end.expect("the writer's clock has shown it"), later));
    let warnings = rig.coordinator().warnings();
    assert!(warnings.iter().any(|warning| warning.contains("was stepped")), "{warnings:?}");
}

#[test]
fn a_step_just_after_a_new_base_makes_the_earlier_series_moments_doubtful_too() {
    let shared = &still_world();
    let mut rig = Rig::new(shared, RETENTION);
    commit_for(shared, 90, &mut |duration| rig.run_for(duration));
    let twice = now(shared).minus(seconds(20));
    rig.run_for(seconds(10));
    rig.crash(0);
    rig.wants_base = true;
    rig.run_for(seconds(10));
    set_clocks(shared, -80 * SECOND, -80 * SECOND);
    rig.run_for(seconds(10));
    commit_for(shared, 100, &mut |duration| rig.run_for(duration));
    let refusal = look(shared, |index| end_of(shared, index, twice)).expect_err("it came twice");
    assert_eq!(refusal.to_string().matches("--to-lsn").count(), 2, "{refusal}");
}

#[test]
fn a_secondary_region_that_catches_up_after_a_long_outage_sees_no_step() {
    let shared = &still_world();
    let mut rig = Rig::new(shared, 4 * RETENTION);
    commit_for(shared, 20, &mut |duration| rig.run_for(duration));
    rig.run_for(seconds(10));
    let cut_off = now(shared);
    rig.crash(0);
    shared.lock().follows = true;
    shared.lock().now = cut_off.plus(seconds(1800));
    request_snapshot(shared, VOLUME, "s", true).expect("requested");
    rig.steps(1);
    // The primary's log of that time arrives in parts of a minute.
    for minute in 0..20 {
        let received = cut_off.plus(seconds(60 * minute));
        let behind = received.0 - now(shared).0;
        set_clocks(shared, behind, 0);
        commit(shared);
        rig.coordinator().set_received_before(Some(received.plus(seconds(1))));
        rig.run_for(seconds(6));
        assert!(settled_snapshot(shared, VOLUME, "s").expect("read").is_none());
    }
    for _ in 0..20 {
        rig.coordinator().set_received_before(Some(now(shared)));
        rig.run_for(seconds(1));
    }
    assert_eq!(rig.coordinator().warnings(), Vec::<String>::new());
    let complete = rig.coordinator().complete_before().expect("a moment");
    assert!(now(shared).since(complete) <= seconds(2));
    assert!(look(shared, |index| index.intervals().len() == 1 && index.snapshots.len() == 1));
}

#[test]
fn a_snapshot_that_is_requested_after_a_step_back_has_the_last_commit() {
    let shared = &still_world();
    let mut rig = Rig::new(shared, RETENTION);
    commit_for(shared, 20, &mut |duration| rig.run_for(duration));
    rig.run_for(seconds(10));
    set_clocks(shared, -HOUR, -HOUR);
    // The nodes are not told that this commit is durable, so the archiver cannot have it.
    shared.lock().announcing = false;
    commit(shared);
    request_snapshot(shared, VOLUME, "s", true).expect("requested");
    rig.request();
    rig.run_for(seconds(5));
    assert!(settled_snapshot(shared, VOLUME, "s").expect("read").is_none());
    let requested = now(shared);
    shared.lock().announcing = true;
    commit_for(shared, 5, &mut |duration| rig.run_for(duration));
    let snapshot = settled_snapshot(shared, VOLUME, "s").expect("read").expect("taken");
    assert_has_commits_before(&shared.lock(), requested, snapshot.end);
}

#[test]
fn a_pin_outlasts_a_jump_of_the_clock_and_ends_when_archivers_have_run_for_its_lease() {
    let shared = &still_world();
    let mut rig = Rig::new(shared, seconds(10));
    rig.tuning.save_bytes = 16;
    commit_for(shared, 20, &mut |duration| rig.run_for(duration));
    let restored = look(shared, |index| restore_lazily(shared, index, &Target::Latest));
    set_clocks(shared, 365 * DAY, 365 * DAY);
    commit_for(shared, 120, &mut |duration| rig.run_for(duration));
    restored.check(shared).expect("it is still pinned");

    rig.coordinator().set_retention(PIN_LEASE / 8);
    let pins = || shared.lock().objects.keys().filter(|key| key.contains("/leases/")).count();
    let begun = now(shared);
    while pins() > 0 {
        assert!(now(shared).since(begun) < PIN_LEASE + seconds(4 * 3600), "it never ends");
        // As much as one step counts.
        shared.lock().now.0 += 10 * SECOND;
        rig.step(0);
    }
    assert!(now(shared).since(begun) > PIN_LEASE - seconds(200));
}

#[test]
fn retention_goes_on_after_a_step_and_drops_no_moment_early() {
    for jump in [365 * DAY, -365 * DAY] {
        let shared = &still_world();
        let mut rig = Rig::new(shared, seconds(200));
        let wait = &mut |duration| rig.run_for(duration);
        commit_for(shared, 20, wait);
        let early = now(shared);
        commit_for(shared, 20, wait);
        set_clocks(shared, jump, jump);
        commit_for(shared, 40, wait);
        set_clocks(shared, 0, 0);
        commit_for(shared, 100, wait);
        look(shared, |index| restore(shared, index, &Target::Time(early))).expect("it is retained");
        commit_for(shared, 200, wait);
        look(shared, |index| {
            let [interval] = index.intervals()[..] else { panic!("{:#?}", index.intervals()) };
            let (from, _) = interval.times.expect("moments");
            assert!((200..260).contains(&now(shared).since(from).as_secs()), "{interval:?}");
            restore(shared, index, &Target::Time(from)).expect("the first moment restores");
        });
    }
}

/// The clocks are right, a day ahead, right, an hour behind, and right again. Returns when each stretch ended.
fn step_forth_and_back(shared: &Shared, wait: &mut impl FnMut(Duration)) -> Vec<Time> {
    let stretch = |(skew, length): (i64, u64)| {
        set_clocks(shared, skew, skew);
        commit_for(shared, length, wait);
        now(shared)
    };
    [(0, 30), (DAY, 20), (0, 30), (-HOUR, 20), (0, 30)].into_iter().map(stretch).collect()
}

/// The fixture is what the archiver of 0.4.0 wrote during [`step_forth_and_back`].
#[test]
fn a_backup_that_release_0_4_0_wrote_across_steps_restores_exactly_and_is_continued() {
    let shared = &still_world();
    let pass = &mut |duration| {
        let later = now(shared).plus(duration);
        shared.lock().now = later;
    };
    let ends = step_forth_and_back(shared, pass);
    load_fixture(shared, "tests/format-3-clock-steps.txt");
    let check = |last: Time| {
        look(shared, |index| {
            let mut restored = Vec::new();
            for time in (ends[0].0 - 30 * SECOND..last.0).step_by(700_000).map(Time) {
                if let Ok(end) = end_of(shared, index, time) {
                    assert!(is_exact(shared, end, time), "{time:?} restores {end}; {ends:?}");
                    restored.push(time);
                }
            }
            for end in [ends[0], ends[2], ends[4], last] {
                let is_near = |time: &Time| (10..12).contains(&end.since(*time).as_secs());
                assert!(restored.iter().any(is_near), "nothing restores before {end:?}");
            }
        });
    };
    check(ends[4]);
    let mut rig = Rig::new(shared, RETENTION);
    commit_for(shared, 30, &mut |duration| rig.run_for(duration));
    check(now(shared));
    assert!(look(shared, |index| index.images.iter().all(|image| image.through <= now(shared))));
}

#[test]
fn a_clock_that_is_set_back_across_a_restart_is_noticed_on_an_idle_volume() {
    let shared = &Shared(Mutex::new(World::new(1)));
    let mut rig = Rig::new(shared, RETENTION);
    rig.tuning.save_bytes = 1 << 20;
    rig.run_for(seconds(30));
    shared.lock().writing = false;
    rig.run_for(seconds(200));
    let moment = now(shared);
    rig.run_for(seconds(2));
    rig.crash(0);
    set_clocks(shared, -40 * SECOND, -40 * SECOND);
    shared.lock().writing = true;
    rig.run_for(seconds(90));
    rig.request();
    rig.run_for(seconds(2));
    let end = look(shared, |index| end_of(shared, index, moment.minus(seconds(5))));
    assert!(end.is_err(), "the clock has shown that moment twice");
}
