//! Deleting a backup, with a crash at every write or deletion.

use std::sync::Mutex;
use std::time::Duration;

use backup::archive::{Users, break_pins, delete_backup};
use backup::catalog::{request_snapshot, settled_snapshot};
use backup::restore::drill::check_objects;
use backup::{Index, Target};
use types::ClusterId;

use super::{Rig, look, restore_both_ways, restore_bounds, restore_lazily};
use crate::simulation::quiet;
use crate::world::{Shared, VOLUME, World};

const SNAPSHOT: &str = "final";

/// A backup with a snapshot from its middle and one from its end, whose archiver has gone.
fn ended() -> Shared {
    let shared = Shared(Mutex::new(World::new(5)));
    let mut rig = Rig::new(&shared, Duration::from_secs(3600));
    for name in ["early", SNAPSHOT] {
        rig.run_for(Duration::from_secs(10));
        request_snapshot(&shared, VOLUME, name, true).expect("requested");
        rig.coordinator().request();
        rig.run_for(Duration::from_secs(12));
        assert!(settled_snapshot(&shared, VOLUME, name).expect("read").is_some());
    }
    drop(rig);
    shared.lock().moving = false;
    shared
}

fn delete(shared: &Shared) -> anyhow::Result<Users> {
    let now = shared.lock().now;
    delete_backup(shared, (VOLUME, ClusterId(1)), now, &|_| {})
}

fn keys(shared: &Shared) -> Vec<String> {
    shared.lock().objects.keys().cloned().collect()
}

fn restore_snapshots(shared: &Shared, index: &Index) {
    for name in index.snapshots.keys() {
        restore_both_ways(shared, index, &Target::Snapshot(name.clone()));
    }
}

#[test]
fn snapshots_outlast_the_moments_and_the_last_one_takes_the_backup_with_it() {
    let shared = ended();
    for (deleted, kept) in [("early", &["early", SNAPSHOT][..]), (SNAPSHOT, &[SNAPSHOT])] {
        let before = keys(&shared).len();
        assert_eq!(delete(&shared).expect("deleted").snapshots, kept);
        assert!(kept.len() == 1 || keys(&shared).len() < before);
        look(&shared, |index| {
            assert!(index.images.is_empty() && index.snapshots.keys().eq(kept));
            restore_snapshots(&shared, index);
        });
        check_objects(&shared, &look(&shared, Index::clone), &mut quiet).expect("intact");
        request_snapshot(&shared, VOLUME, deleted, false).expect("withdrawn");
    }
    assert!(delete(&shared).expect("deleted").is_empty());
    assert_eq!(keys(&shared), ["owner"]);
}

#[test]
fn a_deletion_that_is_interrupted_offers_nothing_broken_and_can_be_repeated() {
    let shared = ended();
    request_snapshot(&shared, VOLUME, "early", false).expect("withdrawn");
    for keeps_snapshot in [true, false] {
        if !keeps_snapshot {
            request_snapshot(&shared, VOLUME, SNAPSHOT, false).expect("withdrawn");
        }
        let whole = shared.lock().objects.clone();
        for crash in (0..6).chain((6..).step_by(if crate::is_full() { 1 } else { 17 })) {
            shared.lock().objects = whole.clone();
            shared.lock().crash_in = Some(crash);
            let is_done = delete(&shared).is_ok();
            shared.lock().crash_in = None;
            look(&shared, |index| {
                restore_bounds(&shared, index);
                restore_snapshots(&shared, index);
            });
            assert_eq!(delete(&shared).expect("repeated").is_empty(), !keeps_snapshot);
            assert_eq!(keys(&shared) == ["owner"], !keeps_snapshot);
            if is_done {
                break;
            }
        }
        shared.lock().objects = whole;
    }
}

#[test]
fn a_lazy_restore_keeps_what_it_reads() {
    let shared = ended();
    let restored = look(&shared, |index| restore_lazily(&shared, index, &Target::Latest));
    for name in ["early", SNAPSHOT] {
        request_snapshot(&shared, VOLUME, name, false).expect("withdrawn");
    }
    assert!(delete(&shared).expect("deleted").pinned.is_some());
    restored.check(&shared).expect("it downloads");
    break_pins(&shared, VOLUME).expect("removed");
    assert!(delete(&shared).expect("deleted").is_empty());
    assert_eq!(keys(&shared), ["owner"]);
}

#[test]
fn another_installations_backup_is_not_touched() {
    let shared = ended();
    let (before, now) = (keys(&shared), shared.lock().now);
    assert!(delete_backup(&shared, (VOLUME, ClusterId(2)), now, &|_| {}).is_err());
    assert_eq!(keys(&shared), before);
}
