//! The balancer's decisions on a small fleet.

use registry::balance::{HotSegment, NodeLoad};
use registry::{AddGroup, Filled};

use super::*;
use crate::fixtures::{self, VOLUME};
use crate::health::slow_nodes::Found;
use crate::policy::groups;
use crate::store::state::{GroupList, VolumeRecord};

const GB: u64 = 1 << 30;

fn name(text: &str) -> NodeId {
    text.parse().expect("valid")
}

fn add_nodes(state: &mut State, numbers: std::ops::Range<u32>) {
    for node in numbers
        .flat_map(|number| ["a", "b", "c"].map(|zone| fixtures::node(&format!("{zone}{number}"))))
    {
        state
            .disks
            .loads
            .insert(node.name, NodeLoad { capacity_bytes: 1000 * GB, ..NodeLoad::default() });
        state.apply(Change::Node(node));
    }
}

/// So many nodes in each zone, and a volume of so many groups of this size.
fn fleet(nodes: u32, groups: u32, bytes: u64) -> State {
    let mut state = State::default();
    add_nodes(&mut state, 1..nodes + 1);
    state
        .apply(Change::Volume(VolumeRecord { groups: GroupList::default(), ..fixtures::volume() }));
    for group in 0..groups {
        let request = AddGroup { epoch: 5, expected_geometry: 1 };
        let change = groups::assign_group(&state, VOLUME, &request, |_| true).expect("placed");
        state.apply(change.expect("a change"));
        state.volumes.edit(VOLUME, |volume| {
            volume.groups.push(volume.pending.take().expect("it is pending"))
        });
        state.disks.segment_bytes.insert((VOLUME, group), bytes);
    }
    for (node, load) in &mut state.disks.loads {
        load.used_bytes = state.volumes.segments_of(*node) as u64 * bytes;
    }
    state
}

fn load<'a>(state: &'a mut State, node: &str) -> &'a mut NodeLoad {
    state.disks.loads.get_mut(&name(node)).expect("it reports")
}

fn plan_with(state: &State, health: &dyn Fn(NodeId) -> Health) -> Vec<Move> {
    plan(state, &Facts { health, is_movable: &|_| true, is_settling: &|_| false }, Purpose::Begin)
}

fn begin_next(state: &mut State) -> Vec<Move> {
    let moves = plan_with(state, &|_| Health::Alive);
    begin(state, &moves).into_iter().for_each(|change| state.apply(change));
    moves
}

/// Carries out moves until there are none, and returns them.
fn settle(state: &mut State) -> Vec<Move> {
    let mut all = Vec::new();
    while let moves @ [_, ..] = &begin_next(state)[..] {
        for one in moves {
            let membership_epoch =
                state.volumes.group(one.group).expect("it exists").membership_epoch;
            let filled = [Filled { group: one.group.1, membership_epoch, node: one.to }];
            let (change, _) = replace::finish(state, VOLUME, 5, &filled).expect("it exists");
            state.apply(change.expect("it takes over"));
            let bytes = state.disks.bytes_of(one.group);
            load(state, one.from.as_str()).used_bytes -= bytes;
            load(state, one.to.as_str()).used_bytes += bytes;
        }
        replace::forgotten(state, &replace::forgets(state))
            .into_iter()
            .for_each(|change| state.apply(change));
        all.extend(moves);
        assert!(all.len() < 2000, "it does not come to rest");
    }
    all
}

#[test]
fn every_node_shares_its_groups_with_most_others_and_new_nodes_get_their_part_once() {
    let mut state = fleet(6, 45, 0);
    for node in state.nodes.keys() {
        let groups = state.volumes.held_by(*node).filter_map(|key| state.volumes.group(key));
        let peers: BTreeSet<_> =
            groups.flat_map(|group| &group.members).map(|member| member.node).collect();
        assert!(peers.len() > 12, "{node} has {peers:?}");
    }
    settle(&mut state);
    add_nodes(&mut state, 7..9);
    let moves = settle(&mut state);
    assert!(
        moves.iter().all(|one| one.reason == MoveReason::Spread && one.to.as_str()[1..] >= *"7"),
        "{moves:?}"
    );
    let counts: Vec<_> = state.nodes.keys().map(|node| state.volumes.segments_of(*node)).collect();
    assert!(counts.iter().all(|count| (9..=13).contains(count)), "{counts:?}");
}

#[test]
fn a_disk_that_others_fill_is_relieved_and_gets_nothing_back() {
    let mut state = fleet(4, 40, 10 * GB);
    settle(&mut state);
    load(&mut state, "a1").used_bytes += 750 * GB;
    let moves = settle(&mut state);
    assert_eq!((moves[0].reason, moves[0].from), (MoveReason::Full, name("a1")));
    assert!(moves.iter().all(|one| one.to != name("a1")), "{moves:?}");
    assert_eq!(state.volumes.segments_of(name("a1")), 0);
}

#[test]
fn nodes_on_one_full_disk_move_nothing() {
    let mut state = fleet(3, 30, GB);
    state.disks.loads.values_mut().for_each(|load| load.used_bytes = 950 * GB);
    assert_eq!(settle(&mut state), []);
}

#[test]
fn a_hot_node_gives_up_a_hot_segment_but_one_that_is_all_of_its_load_stays() {
    for (rates, expected) in [(&[30, 20, 10][..], vec![MoveReason::Load]), (&[60][..], vec![])] {
        let mut state = fleet(6, 60, GB);
        settle(&mut state);
        let hot = state.volumes.held_by(name("a1")).zip(rates);
        let hot = hot
            .map(|((volume, group), rate)| HotSegment {
                volume,
                group,
                bytes_per_second: rate << 20,
            })
            .collect();
        (load(&mut state, "a1").hot, load(&mut state, "a1").bytes_per_second) = (hot, 60 << 20);
        let moves = plan_with(&state, &|_| Health::Alive);
        let reasons: Vec<_> = moves
            .iter()
            .map(|one| one.reason)
            .filter(|reason| *reason == MoveReason::Load)
            .collect();
        assert_eq!(reasons, expected, "{rates:?}");
    }
}

#[test]
fn moves_are_throttled_leave_weak_groups_alone_and_yield_to_repair() {
    let mut state = fleet(3, 60, 10 * GB);
    add_nodes(&mut state, 4..5);
    let silent = |node| if node == name("b1") { Health::Silent } else { Health::Alive };
    let is_weak = |one: &Move| {
        state.volumes.group(one.group).is_some_and(|group| group.holder(name("b1")).is_some())
    };
    assert!(!plan_with(&state, &silent).iter().any(is_weak));

    let moves = begin_next(&mut state);
    assert_eq!(moves.iter().filter(|one| one.to == name("a4")).count(), WINDOW.count);
    assert_eq!(begin_next(&mut state).iter().filter(|one| one.to == name("a4")).count(), 0);
    let tend = |state: &mut State, health: &dyn Fn(NodeId) -> Health| {
        let changes = replace::plan(state, &replace::Nodes { health, found: &|_, _| Found::Well });
        changes.into_iter().map(|change| state.apply(change)).count()
    };
    assert_eq!(
        tend(&mut state, &|_| Health::Alive),
        0,
        "a move is not cancelled because its node is well"
    );

    let group = state.volumes.group(moves[0].group).expect("it exists");
    let other = group
        .members
        .iter()
        .map(|member| member.node)
        .find(|node| state.nodes[node].az != state.nodes[&moves[0].to].az);
    let lost = |node| if Some(node) == other { Health::Lost } else { Health::Alive };
    tend(&mut state, &lost);
    assert!(
        state
            .volumes
            .group(moves[0].group)
            .is_some_and(|group| group.holder(moves[0].to).is_none())
    );
    assert_eq!(plan_with(&state, &lost), []);
}
