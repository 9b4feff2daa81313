//! Tests of the catalog's mirror.

use super::*;
use wire::Change;

const REL: Rel = Rel { tablespace: 1663, database: 5, relation: 16384 };

/// Applies a draft's catalog changes to a map, as group 0 would.
fn store(pages: &mut BTreeMap<PageKey, Bytes>, draft: Draft) {
    for (_, changes) in draft.into_parts() {
        for change in changes {
            match change {
                Change::Put(key, value) => {
                    pages.insert(key, value);
                }
                Change::Delete { from, to } => pages.retain(|key, _| *key < from || *key >= to),
                Change::Apply(_) => {}
            }
        }
    }
}

fn reload(pages: &BTreeMap<PageKey, Bytes>, bytes: u64, groups: u32) -> Catalog {
    let mut catalog = Catalog::new(bytes, (0..groups).map(GroupId));
    for (key, value) in pages {
        catalog.load(Key::decode(key).expect("a key"), value).expect("loads");
    }
    catalog.loaded();
    catalog
}

#[test]
fn a_scan_of_what_was_drafted_gives_the_same_catalog() {
    let mut pages = BTreeMap::new();
    let mut catalog = Catalog::new(8 << 20, [GroupId(0), GroupId(1)]);
    let published = catalog.publish_extents();
    let mut each = |catalog: &mut Catalog, step: &dyn Fn(&mut Catalog, &mut Draft)| {
        let mut draft = Draft::new();
        step(catalog, &mut draft);
        store(&mut pages, draft);
        assert_eq!(&reload(&pages, 8 << 20, 2), catalog);
        assert_eq!(catalog.live_bytes(), catalog.filled().values().sum::<u64>() * BLOCK_BYTES);
        for block in (0..4_096).step_by(64) {
            assert_eq!(
                published.group_of(REL, Fork::Main, block),
                catalog.group_of(REL, Fork::Main, block)
            );
        }
    };
    each(&mut catalog, &|c, d| c.put_file(d, file::PG_VERSION, Bytes::from_static(b"15\n")));
    each(&mut catalog, &|c, d| c.create_database(d, 1663, 5));
    each(&mut catalog, &|c, d| c.create_fork(d, REL, Fork::Main));
    each(&mut catalog, &|c, d| {
        c.touch(d, REL, Fork::Main, 0);
    });
    each(&mut catalog, &|c, d| {
        c.touch(d, REL, Fork::Main, 300);
    });
    each(&mut catalog, &|c, d| {
        c.touch(d, REL, Fork::Main, 129);
    });
    each(&mut catalog, &|c, d| c.put_map(d, 1663, 5, Bytes::from_static(b"map")));
    each(&mut catalog, &|c, d| c.put_prepared(d, 77, Bytes::from_static(b"state")));
    each(&mut catalog, &|c, d| c.create_tablespace(d, 16400, b"/srv/fast"));
    each(&mut catalog, &|c, d| c.truncate(d, REL, Fork::Main, 130));
    each(&mut catalog, &|c, d| c.end_prepared(d, 77));
    each(&mut catalog, &|c, d| c.drop_tablespace(d, 16400));
    each(&mut catalog, &|c, d| c.create_fork(d, Rel { relation: 9, ..REL }, Fork::Init));
    each(&mut catalog, &|c, d| c.drop_relation(d, Rel { relation: 9, ..REL }));
    each(&mut catalog, &|c, d| c.begin_copy(d, 1663, 6));
    each(&mut catalog, &|c, d| {
        c.touch(d, Rel { database: 6, ..REL }, Fork::Main, 129);
    });
    each(&mut catalog, &|c, d| assert!(!c.adopt_copy(d, (1663, 5), (1663, 6)), "not whole"));
    each(&mut catalog, &|c, d| c.end_copy(d, 1663, 6));
    each(&mut catalog, &|c, d| assert!(c.adopt_copy(d, (1663, 5), (1663, 6))));
    each(&mut catalog, &|c, d| c.begin_copy(d, 1663, 7));
    each(&mut catalog, &|c, d| {
        c.touch(d, Rel { database: 7, ..REL }, Fork::Main, 128);
    });
    each(&mut catalog, &|c, d| c.end_copy(d, 1663, 7));
    each(&mut catalog, &|c, d| assert!(!c.adopt_copy(d, (1663, 5), (1663, 7)), "too short"));
    each(&mut catalog, &|c, d| c.void_copies(d));
    assert_eq!(catalog.databases().len(), 2, "a copy that became a database stays");
    each(&mut catalog, &|c, d| c.drop_database(d, 1663, 6));
    each(&mut catalog, &|c, d| c.drop_database(d, 1663, 5));
    assert_eq!(catalog.forks().count(), 0);
    assert_eq!(catalog.filled().values().sum::<u64>(), 0);
}

#[test]
fn extents_go_to_the_newest_group_and_overflow_into_a_new_one() {
    let mut catalog = Catalog::new(2 << 20, [GroupId(0)]); // 256 pages a group, 128 an extent
    let mut draft = Draft::new();
    for block in 0..200 {
        catalog.touch(&mut draft, REL, Fork::Main, block);
    }
    assert!(catalog.wants_group());
    catalog.add_group(GroupId(1));
    assert!(!catalog.wants_group());
    for block in 200..400 {
        catalog.touch(&mut draft, REL, Fork::Main, block);
    }
    assert_eq!(catalog.group_of(REL, Fork::Main, 255), Some(GroupId(0)));
    assert_eq!(catalog.group_of(REL, Fork::Main, 256), Some(GroupId(1)));
    assert_eq!(catalog.filled().get(&GroupId(1)), Some(&144));
}

#[test]
fn a_truncation_deletes_blocks_in_every_group_that_held_some() {
    let mut catalog = Catalog::new(1 << 20, [GroupId(0), GroupId(1)]);
    let mut draft = Draft::new();
    catalog.touch(&mut draft, REL, Fork::Main, 0); // group 1, the newest
    for block in 1..130 {
        catalog.touch(&mut draft, REL, Fork::Main, block);
    }
    let mut draft = Draft::new();
    catalog.truncate(&mut draft, REL, Fork::Main, 0);
    let groups: Vec<_> = draft
        .into_parts()
        .into_iter()
        .filter(|(_, changes)| {
            changes.iter().any(|change| {
                matches!(change, Change::Delete { from, .. }
                    if *from == Key::Block(REL, Fork::Main, 0).encode())
            })
        })
        .map(|(group, _)| group)
        .collect();
    assert_eq!(groups, [GroupId(0), GroupId(1)]);
    assert_eq!(catalog.blocks(REL, Fork::Main), Some(0));
    assert_eq!(catalog.group_of(REL, Fork::Main, 0), None);
}

#[test]
fn an_extent_in_a_group_that_does_not_exist_is_refused() {
    let mut catalog = Catalog::new(1 << 20, [GroupId(0)]);
    let value = Bytes::copy_from_slice(&7u32.to_le_bytes());
    assert!(catalog.load(Key::Extent(REL, Fork::Main, 0), &value).is_err());
    assert!(catalog.load(Key::RelSize(REL, Fork::Main), &Bytes::from_static(b"x")).is_err());
}
