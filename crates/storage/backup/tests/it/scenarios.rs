//! Particular faults in the simulation: a crash at every write, wrong clocks, a dead writer, a long outage, restores
//! that race the collector, and a rewind.

use std::sync::Mutex;
use std::time::Duration;

use backup::catalog::{find, newest_index, predecessor, request_snapshot, settled_snapshot};
use backup::restore::drill::check_objects;
use backup::restore::replay::replay;
use backup::verification::Verification;
use backup::{Index, Plan, Target, Time};

use crate::simulation::{Run, Seen, quiet, restore};
use crate::world::{ENGINE, Shared, VOLUME, World};

const YEAR: i64 = 365 * 24 * 3600 * 1_000_000;

/// Runs `scenario` after so many steps of one archiver.
fn after(steps: usize, seed: u64, scenario: impl FnOnce(&Shared, &mut Run<'_>)) {
    let (shared, mut seen) = (Shared(Mutex::new(World::new(seed))), Seen::default());
    let mut run = Run::new(&shared, &mut seen);
    run.steps(steps);
    scenario(&shared, &mut run);
}

/// Looks at the bucket while the world stands still.
fn look<T>(shared: &Shared, look: impl FnOnce(&Index) -> T) -> T {
    shared.lock().moving = false;
    let seen = look(&newest_index(shared, VOLUME).expect("readable").unwrap_or_default());
    shared.lock().moving = true;
    seen
}

/// Restores the first and the last point of every interval.
fn restore_bounds(shared: &Shared, index: &Index) {
    for interval in index.intervals() {
        let times = interval.times.into_iter().flat_map(|(from, to)| [from, to]).map(Target::Time);
        let (from, to) = interval.positions;
        for target in times.chain([from, to].map(Target::Lsn)) {
            restore(shared, index, &target).expect("an advertised point restores");
        }
    }
}

#[test]
fn a_crash_before_or_after_any_write_or_deletion_loses_no_advertised_point() {
    let mut deleted = false;
    for crash in 0..if crate::is_full() { 400 } else { 80 } {
        after(0, 4, |shared, run| {
            shared.lock().retention = Duration::from_secs(1);
            shared.lock().crash_in = Some(crash);
            while shared.lock().crash_in.is_some() {
                run.step(0);
            }
            deleted |= shared.lock().deleted_chunks > 0;
            look(shared, |index| restore_bounds(shared, index));
            let before = look(shared, |index| index.images.last().map(|image| image.end));
            run.steps(3);
            look(shared, |index| {
                assert!(index.images.last().map(|image| image.end) >= before);
                restore_bounds(shared, index);
            });
        });
    }
    assert!(deleted || !crate::is_full(), "the collector was not reached");
}

#[test]
fn the_log_can_be_cut_at_every_record_and_around_every_commit() {
    after(70, 3, |shared, _| {
        look(shared, |index| {
            let interval = index.intervals().pop().expect("an interval");
            let ((first, last), (from, to)) = (interval.positions, interval.times.expect("times"));
            let mut targets = Vec::new();
            for written in &shared.lock().log {
                let span = written.record.span;
                let positions = [span.start.plus(1), span.end];
                let positions = positions.into_iter().filter(|at| (first..=last).contains(at));
                targets.extend(positions.map(Target::Lsn));
                let times = written.committed.into_iter().flat_map(|at| [Time(at.0 - 1), at]);
                targets.extend(times.filter(|at| (from..=to).contains(at)).map(Target::Time));
            }
            assert!(targets.len() > 100 && shared.lock().truncated > 0, "too tame");
            for target in targets.iter().step_by(if crate::is_full() { 1 } else { 7 }) {
                restore(shared, index, target).expect("restores");
            }
        });
    });
}

#[test]
fn a_jump_of_the_archivers_clock_deletes_nothing_and_leaves_no_false_moments() {
    for jump in [YEAR, -YEAR] {
        after(0, 5, |shared, run| {
            shared.lock().retention = Duration::from_secs(3600);
            run.steps(160);
            let before = look(shared, Index::clone);
            assert!(before.images.len() > 1, "too tame");
            shared.lock().skew = jump;
            run.steps(80);
            run.crash();
            run.steps(20);
            shared.lock().skew = 0;
            shared.lock().writing = false;
            run.steps(120);
            look(shared, |index| {
                check_objects(shared, &before, &mut quiet).expect("nothing was deleted");
                let first = before.images[0].from;
                let latest = index.latest_time().expect("a time");
                assert!(
                    shared.lock().now.since(latest) < Duration::from_secs(10),
                    "{jump}: {index:?}"
                );
                assert!(index.images.iter().all(|image| image.through <= shared.lock().now));
                for time in [first, latest] {
                    restore(shared, index, &Target::Time(time)).expect("restores");
                }
                let earlier = Target::Time(Time(first.0 - YEAR / 2));
                restore(shared, index, &earlier).expect_err("before the backup");
            });
        });
    }
}

#[test]
fn commits_of_a_writer_that_died_unannounced_wait_for_the_next_opening() {
    after(40, 6, |shared, run| {
        let acknowledged = shared.lock().die_after_a_commit();
        run.steps(40);
        assert_eq!(run.archiver().progress.unannounced_in, Some(1));
        look(shared, |index| {
            assert!(index.latest_time() <= Some(acknowledged), "it would lack that commit");
            restore_bounds(shared, index);
        });
        shared.lock().announcing = true;
        shared.lock().recover();
        run.steps(40);
        assert_eq!(run.archiver().progress.unannounced_in, None);
        let later = Target::Time(acknowledged.plus(Duration::from_secs(1)));
        look(shared, |index| restore(shared, index, &later).expect("restores"));
    });
}

#[test]
fn an_outage_leaves_a_gap_only_if_the_nodes_have_dropped_the_log() {
    for is_dropped in [false, true] {
        after(0, 7, |shared, run| {
            shared.lock().retention = Duration::from_secs(3600);
            run.steps(60);
            shared.lock().bucket_is_down = true;
            run.steps(20);
            let during = shared.lock().now;
            run.steps(5);
            if is_dropped {
                shared.lock().forget_everything();
            }
            shared.lock().bucket_is_down = false;
            run.steps(80);
            look(shared, |index| {
                assert_eq!(index.intervals().len(), 1 + usize::from(is_dropped));
                restore_bounds(shared, index);
                assert_eq!(restore(shared, index, &Target::Time(during)).is_err(), is_dropped);
            });
        });
    }
}

#[test]
fn a_restore_outlasts_the_deletion_of_its_snapshot_by_the_grace_period() {
    after(0, 8, |shared, run| {
        (shared.lock().retention, run.grace) = (Duration::from_secs(5), Duration::from_secs(30));
        request_snapshot(shared, VOLUME, "old", true).expect("requested");
        run.steps(250);
        let snapshot = settled_snapshot(shared, VOLUME, "old").expect("read").expect("taken");
        let (index, target) = (look(shared, Index::clone), Target::Snapshot("old".to_owned()));
        assert!(index.images.iter().all(|image| image.start > snapshot.end), "it blocks expiry");

        let plan = Plan::new(shared, index.clone(), &target, ENGINE, &mut quiet).expect("a plan");
        request_snapshot(shared, VOLUME, "old", false).expect("deleted");
        let until = shared.lock().now.plus(Duration::from_secs(25));
        let mut slowly = |_, _, _| {
            while shared.lock().now < until {
                run.step(0);
            }
            Ok(())
        };
        replay(shared, &plan, ENGINE, &mut slowly, &mut |_, _| Ok(())).expect("still there");
        assert!(look(shared, |index| index.snapshots.is_empty()));

        shared.lock().writing = false;
        run.steps(250);
        let error = look(shared, |_| restore(shared, &index, &target)).expect_err("collected");
        assert!(error.to_string().contains("is missing"), "{error}");
    });
}

#[test]
fn a_volume_that_was_set_aside_keeps_only_the_moments_at_which_it_had_the_name() {
    after(60, 9, |shared, run| {
        shared.lock().writing = false;
        run.steps(10);
        let rewound = shared.lock().now;
        shared.lock().suffix = ".before-1";
        run.steps(30);
        look(shared, |index| {
            let latest = index.latest_time().expect("a time");
            assert!(latest <= rewound && rewound.since(latest) < Duration::from_secs(2));
            let earlier = |name, time| {
                predecessor(shared, name, &Index::default(), &Target::Time(time)).expect("listed")
            };
            assert_eq!(earlier("main", latest).as_ref(), Some(index));
            assert_eq!(
                (earlier("main", Time(rewound.0 + 1)), earlier("other", latest)),
                (None, None)
            );
            assert!(find(shared, "main").is_err() && find(shared, "main.before-1").is_ok());
        });
    });
}

#[test]
fn a_failed_drill_keeps_the_time_of_the_last_that_passed() {
    after(0, 1, |shared, _| {
        assert_eq!(Verification::read(shared, VOLUME).expect("read"), None);
        for (time, error) in [(1, None), (2, Some("bad")), (3, Some("worse"))] {
            Verification::record(shared, VOLUME, Time(time), error.map(str::to_owned))
                .expect("put");
            let last = Verification::read(shared, VOLUME).expect("read").expect("recorded");
            assert_eq!((last.time, last.error.as_deref()), (Time(time), error));
            assert_eq!(last.passed, Some(Time(1)));
        }
    });
}
