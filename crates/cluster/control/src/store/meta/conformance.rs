//! What every [`MetaStore`] must do, as checks that panic.

use std::sync::Arc;
use std::time::{Duration, Instant};

use super::{Compare, Lease, MetaError, MetaStore, Write};

/// What a lease lasts here: as short as etcd grants.
const TTL: Duration = Duration::from_secs(2);
/// How long anything may take on a loaded machine.
const PATIENCE: Duration = Duration::from_secs(120);

/// Checks a store that is empty. `open` opens it as a new process does, when the last one is gone.
pub fn check(open: &dyn Fn() -> Arc<dyn MetaStore>) {
    let store = open();
    a_write_is_done_whole_or_not_at_all(&*store);
    of_many_at_once_one_wins_each_time(&store);
    what_is_large_or_strange_comes_back(&*store);
    what_is_under_a_lease_ends_with_it(&*store);
    a_change_ends_a_wait(&store);
    let lease = lead(&*store, "first").expect("free");
    assert!(store.renew(lease).expect("answers"));
    let before = store.read("a/").expect("read").records;
    assert!(!before.is_empty());
    drop(store);
    // The holder is gone without a word.
    let store = open();
    let values = |records: std::collections::BTreeMap<_, super::Record>| {
        records.into_iter().map(|(path, record)| (path, record.value)).collect::<Vec<_>>()
    };
    assert_eq!(values(store.read("a/").expect("read").records), values(before));
    wait_until("another can lead", || lead(&*store, "second").is_some());
}

fn a_write_is_done_whole_or_not_at_all(store: &dyn MetaStore) {
    assert!(store.read("").expect("read").records.is_empty());
    let put = |path, value: &str| Write::put(path, value.to_owned());
    let new = [put("a/1", "one"), put("a/2", "two"), put("b/1", "other")];
    let first = store.write(&[Compare::absent("a/1")], &new).expect("answers").expect("absent");
    let found = store.read("a/").expect("read");
    assert_eq!(found.records.len(), 2);
    assert_eq!(
        (found.records["a/2"].value.as_str(), found.records["a/2"].revision),
        ("two", first)
    );
    assert!(found.revision >= first);
    let others = [put("a/3", "three"), put("a/1", "changed"), Write::remove("b/1")];
    for wrong in [
        vec![Compare::absent("a/1")],
        vec![Compare::written("a/1", first), Compare::written("a/2", first + 1)],
        vec![Compare::written("a/3", first)],
    ] {
        assert_eq!(store.write(&wrong, &others).expect("answers"), None, "{wrong:?}");
        assert_eq!(store.read("a/").expect("read").records, found.records);
    }
    let second = store.write(&[Compare::written("a/1", first)], &others).expect("answers");
    assert!(second.expect("as it was") > first);
    assert_eq!(store.read("a/").expect("read").records["a/1"].value, "changed");
    assert!(store.read("b/").expect("read").records.is_empty());
    // One that was removed and written again is another.
    store.write(&[Compare::absent("b/1")], &[put("b/1", "other")]).expect("answers").expect("gone");
    assert_eq!(store.write(&[Compare::written("b/1", first)], &others).expect("answers"), None);
}

fn of_many_at_once_one_wins_each_time(store: &Arc<dyn MetaStore>) {
    const EACH: usize = 10;
    let count = |store: &dyn MetaStore| {
        let found = store.read("c/count").expect("read").records.remove("c/count");
        found.map_or((0, 0), |record| {
            (record.value.parse::<usize>().expect("a number"), record.revision)
        })
    };
    let add = |store: Arc<dyn MetaStore>| {
        let mut done = 0;
        while done < EACH {
            let (value, revision) = count(&*store);
            let writes = [Write::put("c/count", (value + 1).to_string())];
            let compares = [Compare::written("c/count", revision)];
            done += usize::from(store.write(&compares, &writes).expect("answers").is_some());
        }
    };
    std::thread::scope(|scope| {
        (0..4).for_each(|_| drop(scope.spawn(|| add(Arc::clone(store)))));
    });
    assert_eq!(count(&**store).0, 4 * EACH);
}

fn what_is_large_or_strange_comes_back(store: &dyn MetaStore) {
    // As long as the record of a volume of many terabytes.
    let large =
        (0..100_000).map(|n| format!("{{\"group\":{n},\"node\":\"a1\"}}")).collect::<String>();
    for value in [large, String::new(), "\"\\\n\u{1F418}".to_owned()] {
        store.write(&[], &[Write::put("a/\u{e9} /x", value.clone())]).expect("answers");
        assert!(store.read("a/\u{e9}").expect("read").records["a/\u{e9} /x"].value == value);
    }
}

fn lead(store: &dyn MetaStore, name: &str) -> Option<Lease> {
    let lease = store.grant(TTL).expect("granted");
    let writes = [Write::leased("leader", name.to_owned(), lease)];
    store.write(&[Compare::absent("leader")], &writes).expect("answers").map(|_| lease)
}

fn what_is_under_a_lease_ends_with_it(store: &dyn MetaStore) {
    let lease = lead(store, "one").expect("free");
    assert_eq!(lead(store, "two"), None);
    // Longer than it lasts by itself.
    let (began, mut renewed) = (Instant::now(), Instant::now());
    while began.elapsed() < TTL * 2 {
        std::thread::sleep(TTL / 8);
        let asked = Instant::now();
        if !store.renew(lease).expect("answers") {
            assert!(renewed.elapsed() >= TTL, "it ended although it was renewed");
            // This machine stood still for so long: nothing is learnt.
            return what_is_under_a_lease_ends_with_it(store);
        }
        renewed = asked;
    }
    assert_eq!(store.read("leader").expect("read").records["leader"].value, "one");
    store.revoke(lease).expect("answers");
    assert!(store.read("leader").expect("read").records.is_empty());
    assert!(!store.renew(lease).expect("answers"));
    store.revoke(lease).expect("a second time");
    let late = store.write(&[], &[Write::leased("leader", "late".to_owned(), lease)]);
    assert!(matches!(late, Err(MetaError::Refused(_))), "{late:?}");
}

fn a_change_ends_a_wait(store: &Arc<dyn MetaStore>) {
    let lease = lead(&**store, "one").expect("free");
    let seen = store.read("leader").expect("read").revision;
    let waiting = {
        let store = Arc::clone(store);
        std::thread::spawn(move || {
            let began = Instant::now();
            while store.read("leader").expect("read").records.contains_key("leader") {
                store.wait("leader", seen, PATIENCE).expect("answers");
            }
            began.elapsed()
        })
    };
    store.write(&[], &[Write::put("a/other", String::new())]).expect("answers");
    store.revoke(lease).expect("answers");
    assert!(waiting.join().expect("whole") < PATIENCE, "it slept through the change");
    // What has changed already is not waited for.
    let began = Instant::now();
    store.wait("leader", seen, PATIENCE).expect("answers");
    assert!(began.elapsed() < PATIENCE);
}

fn wait_until(what: &str, condition: impl Fn() -> bool) {
    let began = Instant::now();
    while !condition() {
        assert!(began.elapsed() < PATIENCE, "waited in vain until {what}");
        std::thread::sleep(Duration::from_millis(100));
    }
}
