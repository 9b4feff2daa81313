//! Particular faults: crashes, outages, a location that goes away, damage, wrong clocks, a region that receives no log,
//! and the change from format 1.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use backup::archive::archiver::{Archiver, Settings};
use backup::archive::incremental::{Space, check_location};
use backup::catalog::{early_end, request_snapshot, settled_snapshot};
use backup::format::root::Root;
use backup::format::{FormatError, envelope};
use backup::restore::drill::check_objects;
use backup::restore::lazy::{NotLazy, PinnedImage};
use backup::{Index, Plan, Target, Time};

use super::{Rig, look, restore_both_ways, restore_bounds};
use crate::simulation::{Run, Seen, quiet, restore};
use crate::world::{ENGINE, Shared, VOLUME, World};

const HOUR: Duration = Duration::from_secs(3600);

fn seconds(count: u64) -> Duration {
    Duration::from_secs(count)
}

/// Runs `scenario` after so many seconds of one archiver.
fn after(first: u64, retention: Duration, scenario: impl FnOnce(&Shared, &mut Rig<'_>)) {
    let shared = Shared(Mutex::new(World::new(5)));
    let mut rig = Rig::new(&shared, retention);
    rig.run_for(seconds(first));
    scenario(&shared, &mut rig);
}

fn take_snapshot(shared: &Shared, rig: &mut Rig<'_>, name: &str) -> types::Lsn {
    request_snapshot(shared, VOLUME, name, true).expect("requested");
    rig.coordinator().request();
    rig.run_for(seconds(12));
    settled_snapshot(shared, VOLUME, name).expect("read").expect("taken").end
}

fn keys_in(shared: &Shared, folder: &str) -> Vec<String> {
    let part = format!("/{folder}/");
    shared.lock().objects.keys().filter(|key| key.contains(&part)).cloned().collect()
}

#[test]
fn a_crash_before_or_after_any_write_or_deletion_loses_no_advertised_point() {
    let mut deleted = false;
    for crash in (0..700).step_by(if crate::is_full() { 1 } else { 13 }) {
        after(0, seconds(4), |shared, rig| {
            shared.lock().crash_in = Some(crash);
            while shared.lock().crash_in.is_some() {
                rig.step(0);
            }
            rig.crash(0);
            deleted |= shared.lock().deleted_chunks > 0;
            let before = look(shared, |index| {
                restore_bounds(shared, index);
                index.images.last().map(|image| image.end)
            });
            rig.steps(6);
            look(shared, |index| {
                assert!(
                    index.images.last().map(|image| image.end) >= before
                        && index.intervals().len() <= 1
                );
                restore_bounds(shared, index);
            });
        });
    }
    assert!(deleted, "the collector was not reached");
}

#[test]
fn the_log_can_be_cut_at_every_record_and_around_every_commit() {
    after(40, HOUR, |shared, _| {
        look(shared, |index| {
            let interval = index.intervals().pop().expect("an interval");
            let ((first, last), (from, to)) = (interval.positions, interval.times.expect("times"));
            let mut targets = Vec::new();
            for written in &shared.lock().log {
                let positions =
                    [written.record.span.start.plus(1), written.record.span.end].into_iter();
                targets.extend(positions.filter(|at| (first..=last).contains(at)).map(Target::Lsn));
                let times = written.committed.into_iter().flat_map(|at| [Time(at.0 - 1), at]);
                targets.extend(times.filter(|at| (from..=to).contains(at)).map(Target::Time));
            }
            assert!(targets.len() > 100, "too tame");
            for target in targets.iter().step_by(if crate::is_full() { 1 } else { 7 }) {
                let end = restore_both_ways(shared, index, target);
                let is_commit = |world: &World| {
                    world.log.iter().any(|of| of.record.span.end == end && of.committed.is_some())
                };
                assert!(
                    matches!(target, Target::Lsn(_)) || end == first || is_commit(&shared.lock()),
                    "{target}"
                );
            }
        });
    });
}

#[test]
fn an_outage_of_five_minutes_leaves_a_gap_only_beyond_the_hold() {
    for (disk_max, gaps) in [(1 << 20, 0), (2000, 1)] {
        after(0, HOUR, |shared, rig| {
            let dir = tempfile::tempdir().expect("a directory");
            rig.space = Arc::new(Space::new(dir.path().to_owned(), 2000, disk_max));
            rig.run_for(seconds(15));
            let back = shared.lock().now.plus(seconds(300));
            shared.lock().unavailable_until = back;
            let mut problem = None;
            while shared.lock().now < back {
                // Before the step, which may outlast the outage.
                problem = rig.coordinator().problem();
                rig.run_for(seconds(2));
                // The nodes keep nothing that the archiver could have read.
                let read = shared.lock().log.len().saturating_sub(60);
                shared.lock().forget_up_to(read);
            }
            let problem = problem.expect("it says why");
            assert!(
                problem.contains("503") && problem.contains("--backup-hold") == (gaps > 0),
                "{problem}"
            );
            assert!(rig.coordinator().held_bytes() > 2000);
            shared.lock().writing = false;
            for _ in 0..100 {
                if rig.coordinator().held_bytes() > 0 {
                    rig.run_for(seconds(5));
                }
            }
            rig.run_for(seconds(60));
            assert_eq!((rig.gaps, rig.generations, rig.space.bytes()), (gaps, 1, 0));
            assert_eq!(std::fs::read_dir(dir.path()).expect("listed").count(), 0);
            look(shared, |index| {
                assert_eq!(index.intervals().len() as u64, 1 + gaps);
                restore_bounds(shared, index);
                let during = Target::Time(Time(back.0 - 100_000_000));
                assert_eq!(restore(shared, index, &during).is_err(), gaps > 0);
            });
        });
    }
}

#[test]
fn a_location_that_goes_away_is_an_alarm_and_loses_nothing() {
    after(0, HOUR, |shared, rig| {
        shared.lock().is_directory = true;
        rig.run_for(seconds(20));
        let kept = take_snapshot(shared, rig, "keep");
        let generation = rig.coordinator().root().base.generation;
        let real = std::mem::take(&mut shared.lock().objects);
        rig.run_for(seconds(30));
        assert!(
            rig.coordinator()
                .problem()
                .expect("an alarm")
                .contains("no longer has this volume's backup")
        );
        assert!(shared.lock().objects.is_empty(), "it has written to the mount point");
        check_location(shared, VOLUME, generation).expect_err("no generation starts there");
        shared.lock().objects = real;
        check_location(shared, VOLUME, generation).expect("it is back");
        rig.run_for(seconds(40));
        // Members that lag are a problem of their own.
        shared.lock().writing = false;
        rig.run_for(seconds(10));
        assert_eq!(rig.coordinator().problem(), None);
        look(shared, |index| {
            assert_eq!(index.intervals().len(), 1);
            restore_bounds(shared, index);
            assert_eq!(
                restore_both_ways(shared, index, &Target::Snapshot("keep".to_owned())),
                kept
            );
        });
    });
}

#[test]
fn a_snapshot_that_was_lost_with_its_index_is_not_taken_again() {
    after(20, HOUR, |shared, rig| {
        take_snapshot(shared, rig, "keep");
        rig.crash(0);
        rig.orphans.clear();
        shared.lock().objects.retain(|key, _| !key.contains("/index/"));
        request_snapshot(shared, VOLUME, "keep", true).expect("repeated");
        rig.run_for(seconds(40));
        assert!(look(shared, |index| index.latest_time().is_some() && index.snapshots.is_empty()));
        request_snapshot(shared, VOLUME, "keep", false).expect("deleted");
        take_snapshot(shared, rig, "keep");
    });
}

#[test]
fn a_primary_vouches_for_idle_moments_only_while_the_control_plane_lets_it_write() {
    after(20, HOUR, |shared, rig| {
        shared.lock().writing = false;
        rig.run_for(seconds(5));
        let ordered = shared.lock().now;
        for order in [ordered, backup::Time(0)] {
            rig.coordinator().set_received_before(Some(order));
            rig.run_for(seconds(20));
            let complete = rig.coordinator().complete_before().expect("a moment");
            assert!((ordered..=ordered.plus(seconds(3))).contains(&complete));
        }
    });
}

#[test]
fn a_secondary_region_vouches_only_for_the_moments_whose_log_has_arrived() {
    after(20, HOUR, |shared, rig| {
        shared.lock().writing = false;
        rig.run_for(seconds(5));
        let arrived = shared.lock().now;
        shared.lock().follows = true;
        rig.coordinator().set_received_before(Some(arrived));
        request_snapshot(shared, VOLUME, "s", true).expect("requested");
        rig.coordinator().request();
        rig.run_for(seconds(20));
        assert_eq!(rig.coordinator().complete_before(), Some(arrived));
        assert!(look(shared, |index| index.latest_time() == Some(arrived)
            && index.snapshots.is_empty()));
        let later = shared.lock().now;
        rig.coordinator().set_received_before(Some(later));
        rig.run_for(seconds(5));
        assert!(
            look(shared, |index| index.latest_time() == Some(later) && index.snapshots.len() == 1)
        );
    });
}

#[test]
fn a_missing_log_object_after_the_newest_index_is_named_if_later_ones_exist() {
    after(30, HOUR, |shared, rig| {
        let mut indexed = keys_in(shared, "log").len();
        while keys_in(shared, "log").len() < indexed + 3 {
            let indexes = keys_in(shared, "index");
            rig.run_for(seconds(1));
            if keys_in(shared, "index") != indexes {
                indexed = keys_in(shared, "log").len();
            }
        }
        assert_eq!(early_end(shared, VOLUME).expect("listed"), None);
        let missing = keys_in(shared, "log").swap_remove(indexed + 1);
        shared.lock().objects.remove(&missing);
        let warning = early_end(shared, VOLUME).expect("listed").expect("a warning");
        let named = warning.split_once("/log/").and_then(|(_, rest)| rest.split_once('*'));
        assert!(missing.contains(named.expect("a key").0), "{missing}: {warning}");
    });
}

#[test]
fn bad_objects_are_named_and_one_that_stops_saves_brings_a_new_base() {
    after(30, HOUR, |shared, rig| {
        shared.lock().writing = false;
        rig.run_for(seconds(30));
        // The index then names the newest page of each table.
        rig.coordinator().request();
        rig.run_for(seconds(5));
        let mut files = keys_in(shared, "pages");
        let list = files.pop().expect("a save");
        let part = files.into_iter().rfind(|key| !key.ends_with(".save")).expect("a part");
        let others = ["manifests", "log"].map(|of| keys_in(shared, of).pop().expect("an object"));
        for key in [list, part].into_iter().chain(others) {
            let intact = shared.lock().objects.remove(&key).expect("it exists");
            let mut flipped = intact.to_vec();
            flipped[intact.len() / 2] ^= 1;
            let short = intact.slice(..intact.len() - 1);
            let bad =
                [(None, "missing"), (Some(flipped.into()), "corrupt"), (Some(short), "corrupt")];
            for (object, cause) in bad {
                shared.lock().objects.extend(object.map(|object| (key.clone(), object)));
                let error =
                    look(shared, |index| check_objects(shared, index, &mut quiet)).expect_err(&key);
                let error = format!("{error:#}");
                assert!(error.contains(&key) && error.contains(cause), "{error}");
            }
            shared.lock().objects.insert(key, intact);
        }
        shared.lock().objects.retain(|key, _| !key.ends_with(".save"));
        shared.lock().writing = true;
        rig.run_for(seconds(40));
        look(shared, |index| {
            assert_eq!((index.images.len(), index.intervals().len()), (2, 1));
            restore_both_ways(shared, index, &Target::Latest);
        });
    });
}

#[test]
fn a_restart_takes_a_new_base_without_a_gap() {
    after(20, HOUR, |shared, rig| {
        rig.crash(0);
        rig.wants_base = true;
        rig.run_for(seconds(30));
        look(shared, |index| {
            assert_eq!(
                index.images.iter().map(|image| image.open).collect::<Vec<_>>(),
                [false, true]
            );
            assert_eq!(index.intervals().len(), 1);
            restore_bounds(shared, index);
            restore_both_ways(shared, index, &Target::Time(index.images[0].through));
        });
    });
}

#[test]
fn a_plan_whose_objects_may_have_been_deleted_cannot_be_pinned() {
    after(20, seconds(4), |shared, rig| {
        let plan = look(shared, |index| {
            Plan::new(shared, index.clone(), &Target::Latest, ENGINE, &mut quiet)
        });
        rig.run_for(seconds(30));
        let pinned = look(shared, |_| PinnedImage::new(shared, &plan.expect("a plan"), Time(1)));
        assert!(pinned.expect_err("too late").is::<NotLazy>());
        // Its lease has run out long ago.
        rig.run_for(seconds(30));
        assert_eq!((keys_in(shared, "leases"), keys_in(shared, "pinned")), (vec![], vec![]));
    });
}

#[test]
fn a_jump_of_the_archivers_clock_deletes_nothing_and_leaves_no_false_moments() {
    const YEAR: i64 = 365 * 24 * 3600 * 1_000_000;
    for jump in [YEAR, -YEAR] {
        after(20, HOUR, |shared, rig| {
            let first = look(shared, |index| index.images[0].from);
            shared.lock().skew = jump;
            rig.run_for(seconds(15));
            rig.crash(0);
            rig.run_for(seconds(15));
            shared.lock().skew = 0;
            shared.lock().writing = false;
            rig.run_for(seconds(10));
            rig.coordinator().request();
            rig.run_for(seconds(5));
            look(shared, |index| {
                let (from, to) = index.intervals()[0].times.expect("times");
                assert!(from == first && to <= shared.lock().now, "{jump}: {index:?}");
                assert!(shared.lock().now.since(to) < seconds(10), "{jump}: {index:?}");
                restore_bounds(shared, index);
            });
        });
    }
}

#[test]
fn earlier_formats_go_on_without_a_gap_until_the_first_saves_and_older_archivers_leave_those_alone()
{
    for steps in [45, 60, 75] {
        let (shared, mut seen) = (&Shared(Mutex::new(World::new(3))), Seen::default());
        shared.lock().retention = HOUR;
        let mut old = Run::new(shared, &mut seen);
        request_snapshot(shared, VOLUME, "old", true).expect("requested");
        old.steps(steps);
        let before = look(shared, Index::clone);

        let mut rig = Rig::new(shared, seconds(120));
        let version = |folder| {
            let key = keys_in(shared, folder).pop().expect("an object");
            envelope::open(&key, shared.lock().objects[&key].clone()).err()
        };
        // First some nodes still run an earlier release.
        for (is_old, index_version, log_version) in [(true, 2, None), (false, 3, Some(3))] {
            (rig.allows_saves, shared.lock().is_old) = (!is_old, is_old);
            for _ in 0..12 {
                rig.steps(3);
                look(shared, |index| {
                    assert_eq!(index.intervals().len(), 1);
                    assert_eq!(index.intervals()[0].positions.0, before.intervals()[0].positions.0);
                    restore_bounds(shared, index);
                });
            }
            assert_eq!(keys_in(shared, "pages").is_empty(), is_old);
            assert_eq!(version("index"), Some(FormatError::Version(index_version)));
            assert_eq!(version("log"), log_version.map(FormatError::Version));
        }

        // An earlier archiver cannot read the index, so it neither writes one nor collects.
        assert!(Archiver::start(shared, shared, ENGINE, Settings::new(HOUR), 1).is_err());
        rig.run_for(seconds(140));
        look(shared, |index| {
            assert_eq!(
                (index.images.len(), index.intervals().len()),
                (1, 1),
                "the old images have not expired"
            );
            restore_bounds(shared, index);
            check_objects(shared, index, &mut quiet).expect("intact");
            let snapshot = restore_both_ways(shared, index, &Target::Snapshot("old".to_owned()));
            assert_eq!(snapshot, before.snapshots["old"].end);
        });
    }
}

#[test]
fn an_eager_restore_outlasts_the_expiry_of_its_log() {
    after(10, HOUR, |shared, rig| {
        let latest =
            |index: &Index| Plan::new(shared, index.clone(), &Target::Latest, ENGINE, &mut quiet);
        let mut plans = (0..100).map(|_| {
            rig.steps(1);
            look(shared, latest).expect("a plan")
        });
        let plan = plans.find(|plan| plan.image.start < plan.end).expect("one that has log");
        let mut expire = |_, _| {
            shared.lock().objects.retain(|key, _| !key.contains("/log/"));
            Ok(())
        };
        backup::restore::replay::replay(shared, &plan, ENGINE, &mut quiet, &mut expire)
            .expect("restored");
    });
}

#[test]
fn a_request_does_not_bring_back_a_snapshot_that_is_being_deleted() {
    after(10, HOUR, |shared, rig| {
        let first = take_snapshot(shared, rig, "nightly");
        request_snapshot(shared, VOLUME, "nightly", false).expect("withdrawn");
        request_snapshot(shared, VOLUME, "nightly", true).expect_err("the index still has it");
        rig.coordinator().request();
        rig.run_for(seconds(12));
        assert!(take_snapshot(shared, rig, "nightly") > first);
    });
}

#[test]
fn no_other_backup_stands_in_for_the_volume_that_had_the_name() {
    after(20, HOUR, |shared, _| {
        look(shared, |index| {
            let (from, to) = index.intervals()[0].times.expect("moments");
            let (rewound, undone, other) = (from.0 + 1, to.0 - 1, types::VolumeId(0xdead));
            for tenure in [
                format!("{}.{VOLUME}.{rewound}.moved", from.0),
                format!("{rewound}.{other}.{undone}.moved"),
                format!("{undone}.{VOLUME}"),
            ] {
                shared.lock().objects.insert(format!("names/main.{tenure}"), bytes::Bytes::new());
            }
            let between = Target::Time(Time(from.0.midpoint(to.0)));
            let found = backup::catalog::predecessor(shared, "main", index, &between);
            assert!(found.expect_err("it has no backup").to_string().contains(&other.to_string()));
        });
    });
}

#[test]
fn no_number_in_an_index_causes_a_panic() {
    after(30, seconds(10), |shared, rig| {
        take_snapshot(shared, rig, "kept");
        let text = serde_json::to_string(rig.coordinator().root()).expect("plain values");
        let (now, mut accepted) = (shared.lock().now, 0);
        for (at, _) in text.match_indices(':') {
            let (before, rest) = text.split_at(at + 1);
            let after = rest.trim_start_matches(|c: char| c.is_ascii_digit());
            for number in [0, i128::from(i64::MIN), i64::MAX.into(), u64::MAX.into()] {
                if let Ok(mut root) = Root::decode(format!("{before}{number}{after}").into()) {
                    root.expire(now, HOUR, seconds(1));
                    accepted += root.view().intervals().len();
                }
            }
        }
        assert!(accepted > 100, "too tame: {accepted}");
    });
}
