//! Split volumes: migration, cost of a change, and failures at every transaction.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};
use std::time::Duration;

use anyhow::anyhow;
use types::{Incarnation, VolumeId};

use super::format::{FORMAT, FORMAT_PATH, SPLIT_FORMAT};
use super::groups::UNSPLIT_GROUPS_MAX;
use super::handle::put;
use super::meta::embedded::Embedded;
use super::meta::{Compare, Lease, MetaError, MetaStore, Snapshot, Write};
use super::state::{Change, DeletedRecord, GroupRecord, MemberRecord, VolumeRecord};
use super::*;
use crate::store::election::{Campaign, Leadership};

const ID: VolumeId = VolumeId(7);
const LARGE: u32 = UNSPLIT_GROUPS_MAX as u32 + 1;

/// A store with etcd's limit on operations, which counts them and can refuse one transaction.
struct Limited {
    inner: Embedded,
    operations: AtomicUsize,
    /// Transactions until the one that is refused, which is the first at 1.
    refuse_in: AtomicUsize,
}

impl MetaStore for Limited {
    fn place(&self) -> String {
        self.inner.place()
    }

    fn read(&self, prefix: &str) -> Result<Snapshot, MetaError> {
        self.inner.read(prefix)
    }

    fn write(&self, compares: &[Compare], writes: &[Write]) -> Result<Option<u64>, MetaError> {
        assert!(writes.len() <= 128, "{} operations", writes.len());
        if self.refuse_in.try_update(SeqCst, SeqCst, |left| left.checked_sub(1)) == Ok(1) {
            return Err(MetaError::Refused(anyhow!("full")));
        }
        self.operations.fetch_add(writes.len(), SeqCst);
        self.inner.write(compares, writes)
    }

    fn grant(&self, ttl: Duration) -> Result<Lease, MetaError> {
        self.inner.grant(ttl)
    }

    fn renew(&self, lease: Lease) -> Result<bool, MetaError> {
        self.inner.renew(lease)
    }

    fn revoke(&self, lease: Lease) -> Result<(), MetaError> {
        self.inner.revoke(lease)
    }

    fn wait(&self, path: &str, since: u64, patience: Duration) -> Result<(), MetaError> {
        self.inner.wait(path, since, patience)
    }
}

struct World {
    limited: Arc<Limited>,
    store: Store,
}

impl World {
    /// A store in which version 0.1 has written this volume.
    fn released(volume: &VolumeRecord) -> World {
        let (operations, refuse_in) = Default::default();
        let limited = Arc::new(Limited { inner: Embedded::in_memory(), operations, refuse_in });
        let store = World::lead(&limited);
        limited.write(&[], &[put("volumes", &ID.to_string(), volume).expect("JSON")]).expect("put");
        World { limited, store }
    }

    fn lead(limited: &Arc<Limited>) -> Store {
        let meta = Arc::clone(limited) as Arc<dyn MetaStore>;
        let Ok(Campaign::Won(leadership)) = Leadership::take(&meta, "here") else {
            panic!("another leads")
        };
        Store::open(meta, Arc::new(leadership)).expect("opened")
    }

    fn restart(&mut self) {
        self.store.leadership.resign();
        self.store = World::lead(&self.limited);
    }

    /// Whether it was done.
    fn put(&mut self, volume: &VolumeRecord) -> bool {
        self.store.commit(&[Change::Volume(volume.clone())]).is_ok()
    }

    fn stored(&self) -> Option<VolumeRecord> {
        load(&*self.limited).expect("readable").volumes.remove(&ID)
    }

    fn format(&self) -> String {
        self.limited.read(FORMAT_PATH).expect("read").records[FORMAT_PATH].value.clone()
    }

    fn group_records(&self) -> usize {
        self.limited.read("groups/").expect("read").records.len()
    }
}

/// A volume whose groups are all of this membership epoch.
fn volume(groups: u32, membership_epoch: u64) -> VolumeRecord {
    let node = "a1".parse().expect("valid");
    let member = MemberRecord { node, assigned: Incarnation(5), created: None, since: 1 };
    let group = |id| {
        let (members, joining, former) = (vec![member.clone()], Vec::new(), Vec::new());
        GroupRecord { id, membership_epoch, members, joining, former }
    };
    let bare = serde_json::json!({
        "id": ID.to_string(), "name": "main", "epoch": 3, "timeline": 1, "geometry_epoch": groups,
        "group_bytes": 1 << 30, "initialized": true, "groups": [],
    });
    let bare = serde_json::from_value(bare).expect("a volume");
    VolumeRecord { groups: (0..groups).map(group).collect(), ..bare }
}

#[test]
fn a_volume_stays_in_the_released_form_until_it_is_large_and_then_changes_cost_little() {
    let mut world = World::released(&volume(1, 1));
    assert!(world.put(&volume(LARGE - 1, 1)));
    let record = world.limited.read("volumes/").expect("read").records.pop_first().expect("one").1;
    assert_eq!(serde_json::from_str(&record.value).ok(), Some(volume(LARGE - 1, 1)));
    assert_eq!((world.format().as_str(), world.group_records()), (FORMAT, 0));

    assert!(world.put(&volume(LARGE, 1)));
    assert_eq!((world.format().as_str(), world.group_records()), (SPLIT_FORMAT, LARGE as usize));
    let mut next = volume(LARGE + 1, 1);
    next.groups[9].membership_epoch = 2;
    let before = world.limited.operations.load(SeqCst);
    assert!(world.put(&next));
    let operations = world.limited.operations.load(SeqCst) - before;
    assert_eq!(operations, 5, "the head, two groups, the superseded one, and `meta/last`");
    assert_eq!(world.stored(), Some(next));

    let deleted = DeletedRecord {
        id: ID,
        name: "main".to_owned(),
        nodes: Vec::new(),
        epoch: None,
        tenures: Vec::new(),
    };
    world.store.write(&[Change::Deleted(deleted)]).expect("deleted");
    while world.store.sweep().expect("removed") {}
    assert_eq!((world.stored(), world.group_records()), (None, 0));
}

#[test]
fn a_new_volumes_groups_are_written_between_other_changes_and_count_only_with_its_record() {
    let new = volume(LARGE, 2);
    for (is_finished, restarts) in [(true, false), (false, false), (false, true)] {
        let other = VolumeRecord { id: VolumeId(99), ..volume(1, 1) };
        let mut world = World::released(&other);
        while world.store.stage(&new).expect("written") {
            assert!(world.put(&other));
            assert_eq!((world.stored(), world.format().as_str()), (None, FORMAT));
        }
        if is_finished {
            let before = world.limited.operations.load(SeqCst);
            assert!(world.put(&new));
            assert_eq!(world.limited.operations.load(SeqCst) - before, 3);
            assert_eq!(
                (world.stored().as_ref(), world.format().as_str()),
                (Some(&new), SPLIT_FORMAT)
            );
        } else if restarts {
            world.restart();
            assert!(world.put(&other));
        } else {
            world.store.unstage(ID);
        }
        while world.store.sweep().expect("removed") {}
        assert_eq!(world.group_records(), if is_finished { LARGE as usize } else { 0 });
    }
}

#[test]
fn a_large_change_that_fails_at_any_transaction_never_shows() {
    for (is_split, restarts) in [(false, false), (false, true), (true, false), (true, true)] {
        for failing in 1.. {
            let old = volume(LARGE, 1);
            let mut world = World::released(&old);
            assert!(!is_split || world.put(&old));
            world.limited.refuse_in.store(failing, SeqCst);
            if world.put(&volume(LARGE, 2)) {
                assert_eq!((world.stored(), failing), (Some(volume(LARGE, 2)), 5));
                break;
            }
            assert_eq!(world.stored().as_ref(), Some(&old));
            assert_eq!(world.format(), if is_split { SPLIT_FORMAT } else { FORMAT });
            if restarts {
                world.restart();
            }
            // It takes the version of the change that failed.
            let next = VolumeRecord { epoch: 4, ..old };
            assert!(world.put(&next));
            assert_eq!((world.stored(), world.group_records()), (Some(next), LARGE as usize));
        }
    }
}

#[test]
fn a_recovery_replaces_a_split_volume_and_a_missing_group_is_noticed() {
    let mut world = World::released(&volume(1, 1));
    assert!(world.put(&volume(LARGE + 9, 1)));
    let mut state = load(&*world.limited).expect("readable");
    state.apply(Change::Volume(volume(LARGE, 2)));
    let meta = Arc::clone(&world.limited) as Arc<dyn MetaStore>;
    Store::replace(meta, Arc::clone(&world.store.leadership), &state).expect("replaced");
    assert_eq!((world.stored(), world.format().as_str()), (Some(volume(LARGE, 2)), SPLIT_FORMAT));

    world.restart();
    world.store.write(&[]).expect("the next change");
    while world.store.sweep().expect("removed") {}
    let (path, _) = world.limited.read("groups/").expect("read").records.pop_last().expect("some");
    world.limited.write(&[], &[Write::remove(&path)]).expect("removed");
    let error = format!("{:#}", load(&*world.limited).expect_err("incomplete"));
    assert!(error.contains("257 groups, but 256 are stored"), "{error}");
}
