//! Each question against its reason, by enumeration of all sets of slots.

use quorum::{
    MemberSet, Quorum, blocks_writes, by_slot, can_lose, can_rebuild, can_recover, can_serve_pages,
    can_write, durable_bound, gcl, is_fully_replicated, reached_by_blocking_set,
    reached_by_write_quorum, write_overlap,
};
use types::{Holder, Lsn, MemberIndex, Members, MembershipEpoch, NodeId, Place};

fn write_quorums() -> impl Iterator<Item = MemberSet> {
    MemberSet::subsets().filter(|set| can_write(set.count()))
}

fn subsets_of(set: MemberSet) -> impl Iterator<Item = MemberSet> {
    MemberSet::subsets().filter(move |subset| subset.intersection(set) == *subset)
}

/// All 729 ways to give each slot one of three positions.
fn positions() -> impl Iterator<Item = [Lsn; 6]> {
    (0..3_u64.pow(6)).map(|case| std::array::from_fn(|slot| Lsn(case / 3_u64.pow(slot as u32) % 3)))
}

fn of(set: MemberSet, positions: [Lsn; 6]) -> impl Iterator<Item = Lsn> {
    set.iter().map(move |slot| positions[slot.index()])
}

#[test]
fn a_set_can_write_exactly_if_a_copy_survives_any_zone_and_one_more_node() {
    for set in MemberSet::subsets() {
        let survives = |zone: usize, node: MemberIndex| {
            set.iter().any(|slot| slot.index() / 2 != zone && slot != node)
        };
        let is_safe = (0..3).all(|zone| MemberIndex::all().all(|node| survives(zone, node)));
        // Three copies in three zones survive that too, but two such sets need not meet.
        let meets_its_like = MemberSet::subsets()
            .filter(|other| other.count() == set.count())
            .all(|other| !other.intersection(set).is_empty());
        assert_eq!(can_write(set.count()), is_safe && meets_its_like, "{set:?}");
    }
}

#[test]
fn a_set_recovers_serves_rebuilds_and_blocks_exactly_if_it_meets_every_write_quorum() {
    for set in MemberSet::subsets() {
        let meets_all = write_quorums().all(|write| !write.intersection(set).is_empty());
        for question in [can_recover, can_serve_pages, can_rebuild, blocks_writes] {
            assert_eq!(question(set.count()), meets_all, "{set:?}");
        }
    }
}

#[test]
fn margins_are_those_of_the_worst_case() {
    for set in MemberSet::subsets() {
        let slots = set.count();
        let writable = subsets_of(set).filter(|left| can_write(left.count()));
        assert_eq!(can_lose(slots), writable.map(|left| slots - left.count()).max().unwrap_or(0));
        let shared = write_quorums().map(|write| write.intersection(set).count());
        assert_eq!(Some(write_overlap(slots)), shared.min());
        assert_eq!(is_fully_replicated(slots), set == MemberSet::ALL);
        for quorum in [Quorum::Write, Quorum::Read] {
            assert_eq!(
                Some(quorum.shortfall(slots)),
                (0..6).find(|more| quorum.is_met(slots + more))
            );
        }
    }
    assert_eq!(format!("{} and {}", Quorum::Write, Quorum::Read), "4 and 3");
}

#[test]
fn a_position_is_reached_if_all_of_some_sufficient_set_have_reached_it() {
    for positions in positions() {
        for known in MemberSet::subsets() {
            let best = |suffices: fn(usize) -> bool| {
                let sets = subsets_of(known).filter(|set| suffices(set.count()));
                sets.filter_map(|set| of(set, positions).min()).max()
            };
            assert_eq!(reached_by_write_quorum(of(known, positions)), best(can_write));
            assert_eq!(reached_by_blocking_set(of(known, positions)), best(blocks_writes));
        }
    }
}

#[test]
fn the_durable_bound_is_the_gcl_if_the_unknown_slots_have_everything() {
    for positions in positions() {
        for known in MemberSet::subsets() {
            let mut at_best = [Lsn::MAX; 6];
            known.iter().for_each(|slot| at_best[slot.index()] = positions[slot.index()]);
            let bound = durable_bound(of(known, positions));
            assert_eq!(bound, Some(gcl(&at_best)).filter(|gcl| *gcl < Lsn::MAX));
            assert_eq!(bound.is_some(), can_serve_pages(known.count()));
            assert!(bound.is_none_or(|bound| bound >= gcl(&positions)));
        }
    }
}

#[test]
fn with_joining_members_a_write_quorum_is_one_in_every_mixture_of_old_and_new() {
    let node = |name: String| name.parse::<NodeId>().expect("a name");
    let old: [NodeId; 6] = std::array::from_fn(|slot| node(format!("old{slot}")));
    let new: [NodeId; 6] = std::array::from_fn(|slot| node(format!("new{slot}")));
    let holder = |node| Holder { node, since: MembershipEpoch::FIRST };
    for joint in MemberSet::subsets() {
        let mut places = old.map(|node| Place { present: holder(node), joining: None });
        joint
            .iter()
            .for_each(|slot| places[slot.index()].joining = Some(holder(new[slot.index()])));
        let members = Members::new(places).expect("distinct nodes");
        for old_up in MemberSet::subsets() {
            for new_up in subsets_of(joint) {
                let is_up = |node: NodeId| {
                    old_up.iter().any(|slot| old[slot.index()] == node)
                        || new_up.iter().any(|slot| new[slot.index()] == node)
                };
                let up_in_mixture = |replaced: MemberSet| {
                    let kept = old_up.iter().filter(|slot| !replaced.contains(*slot));
                    kept.count() + new_up.intersection(replaced).count()
                };
                let slots = by_slot(&members, is_up).into_iter().filter(|is_up| *is_up).count();
                assert_eq!(Some(slots), subsets_of(joint).map(up_in_mixture).min());
            }
        }
    }
}
