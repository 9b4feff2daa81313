//! A survey of all groups costs what has changed (rule B57).

use std::sync::Mutex;

use backup::source::Reader;
use bytes::Bytes;
use types::{GroupId, Lsn};

use crate::world::{Shared, World, key};

fn commit(world: &Shared, group: usize) {
    world.lock().commit_to(group, vec![(key(1), Bytes::from_static(b"page"))]);
}

#[test]
fn only_the_reports_of_a_changed_group_are_sent_again() {
    for groups in [100, 400] {
        let world = Shared(Mutex::new(World::new(1)));
        world.lock().moving = false;
        (0..groups).for_each(|group| commit(&world, group));
        let mut reader = Reader::new(&world).expect("described");
        let mut sent = || {
            reader.refresh().and_then(|()| reader.survey_all()).expect("surveyed");
            let last = world.lock().log.last().expect("a record").record.span;
            assert_eq!(reader.surveys().bound(), Some(last.end));
            let ahead = reader.surveys().beyond(Lsn(last.end.0 - 1));
            let ahead: Vec<GroupId> = ahead.iter().map(|survey| survey.group).collect();
            (std::mem::take(&mut world.lock().reports_sent), ahead)
        };
        assert_eq!(sent().0, 3 * groups);
        assert_eq!(sent().0, 0);
        commit(&world, 7);
        assert_eq!(sent(), (3, vec![GroupId(7)]));

        // Another member takes the place of one that does not answer.
        world.lock().down = Some(0);
        commit(&world, 8);
        assert_eq!(sent(), (2 + groups, vec![GroupId(8)]));
        assert_eq!(sent().0, 0);

        world.lock().is_old = true;
        commit(&world, 9);
        assert_eq!(sent(), (0, vec![GroupId(9)]));
        commit(&world, 10);
        assert_eq!(sent(), (0, vec![GroupId(10)]));
    }
}

/// Nodes have a new group's segments before the control plane lists it.
#[test]
fn a_group_that_is_not_listed_yet_is_surveyed_once_it_is() {
    let world = Shared(Mutex::new(World::new(1)));
    world.lock().moving = false;
    commit(&world, 0);
    let mut reader = Reader::new(&world).expect("described");
    reader.survey_all().expect("surveyed");
    let new = reader.groups();
    commit(&world, new as usize);
    reader.survey_all().expect("the others are surveyed");
    assert!(reader.surveys().get(GroupId(new)).is_none());
    reader.refresh().and_then(|()| reader.survey_all()).expect("surveyed");
    assert!(reader.surveys().get(GroupId(new)).is_some());
}
