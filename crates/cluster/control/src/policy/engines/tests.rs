//! Every kind of placement, in zones of three nodes of which the first, the one that placement prefers, is not upgraded.

use registry::{AddGroup, CreateSeeded, CreateVolume, CrippledGroup, Duty, GlobalConfig, Rescue};
use types::{NodeId, VolumeId};

use super::*;
use crate::fixtures::{self, VOLUME, group, node};
use crate::health::slow_nodes::Found;
use crate::policy::replace::{self, Health, Nodes};
use crate::policy::{global, groups, registration, rewind, seed, volumes};
use crate::store::state::Change;

const NEW: VolumeId = VolumeId(8);
/// The members of [`fixtures::group`].
const UPGRADED: [&str; 6] = ["a1", "a2", "b1", "b2", "c1", "c2"];

/// An engine that no release has.
fn next() -> EngineVersion {
    EngineVersion::new("other", "2")
}

fn name(text: &str) -> NodeId {
    text.parse().expect("valid")
}

fn add(state: &mut State, name: &str, reported_engines: Option<Vec<EngineVersion>>) {
    state.apply(Change::Node(NodeRecord { keeps_metadata: true, reported_engines, ..node(name) }));
}

fn upgrade(state: &mut State, name: &str) {
    add(state, name, Some(vec![EngineVersion::default(), next()]));
}

/// Volume `main` of the next engine on the upgraded nodes; a0, b0 and c0 run 0.2.0 and store nothing.
fn state() -> State {
    let mut state = State::default();
    UPGRADED.iter().for_each(|name| upgrade(&mut state, name));
    ["a0", "b0", "c0"].iter().for_each(|name| add(&mut state, name, None));
    state.apply(Change::Volume(VolumeRecord { engine: next(), ..fixtures::volume() }));
    state
}

/// The same without enough upgraded nodes in zone c.
fn short_of_nodes() -> State {
    let mut state = state();
    add(&mut state, "c2", Some(vec![EngineVersion::default()]));
    state
}

fn record(change: Option<Change>) -> VolumeRecord {
    let Some(Change::Volume(volume)) = change else { panic!("no change of a volume: {change:?}") };
    volume
}

fn members(group: &GroupRecord) -> Vec<&str> {
    group.members.iter().map(|member| member.node.as_str()).collect()
}

fn pending(volume: &VolumeRecord) -> Vec<&str> {
    members(volume.pending.as_ref().expect("a pending group"))
}

#[track_caller]
fn assert_refused<T: std::fmt::Debug>(outcome: Result<T, Problem>, code: ProblemCode, nodes: &str) {
    let refusal = outcome.expect_err("too few nodes qualify");
    assert_eq!(refusal.code, code, "{refusal:?}");
    let named = format!("support other 2; these cannot replay its records: {nodes}. Upgrade them");
    assert!(refusal.message.contains(&named), "{refusal:?}");
}

fn create(state: &State, engine: &EngineVersion) -> Result<VolumeRecord, Problem> {
    let request = CreateVolume { name: "new".to_owned(), group_bytes: None, limit_bytes: None };
    volumes::create(state, &request, engine, NEW, |_| true).map(|(_, change)| record(change))
}

fn grow(state: &State) -> Result<VolumeRecord, Problem> {
    let request = AddGroup { epoch: 5, expected_geometry: 1 };
    groups::assign_group(state, VOLUME, &request, |_| true).map(record)
}

fn copy(state: &State, source: Option<VolumeId>) -> Result<VolumeRecord, Problem> {
    let (name, engine) = ("copy".to_owned(), next());
    let request =
        CreateSeeded { name, source, groups: 1, group_bytes: 8 << 20, limit_bytes: None, engine };
    seed::create(state, &request, NEW, |_| true).map(|change| record(Some(change)))
}

fn a1_is_lost(node: NodeId) -> Health {
    if node == name("a1") { Health::Lost } else { Health::Alive }
}

#[test]
fn a_node_without_a_list_replays_what_its_release_did_and_an_empty_list_rules_out_nothing() {
    let engines = [
        ("postgresql", "15"),
        ("postgresql", "16"),
        ("postgresql", "17"),
        ("postgresql", "18"),
        ("mysql", "10.11"),
    ];
    let replays = |node: NodeRecord| {
        engines.map(|(name, version)| node.can_replay(&EngineVersion::new(name, version)))
    };
    let release_0_2 = NodeRecord { keeps_metadata: true, ..node("a1") };
    assert_eq!(replays(node("a1")), [true, false, false, false, false]);
    assert_eq!(replays(release_0_2.clone()), [true, false, true, true, true]);
    let reporting = |list| NodeRecord { reported_engines: Some(list), ..release_0_2.clone() };
    assert_eq!(replays(reporting(vec![next()])), [false; 5]);
    assert_eq!(replays(reporting(Vec::new())), [true; 5]);
}

#[test]
fn a_new_volume_goes_to_nodes_that_can_replay_it() {
    assert_eq!(pending(&create(&state(), &next()).expect("placed")), UPGRADED);
    let of_all = create(&state(), &EngineVersion::default()).expect("placed");
    assert_eq!(pending(&of_all), ["a0", "a1", "b0", "b1", "c0", "c1"]);
    assert_refused(create(&short_of_nodes(), &next()), ProblemCode::Mismatch, "a0, b0, c0, c2");

    let mut two_zones = state();
    two_zones.nodes.retain(|name, _| !name.as_str().starts_with('c'));
    let refusal = create(&two_zones, &next()).expect_err("no upgrade would help");
    assert!(refusal.message.contains("two in each of three zones"), "{refusal:?}");
}

#[test]
fn a_new_group_goes_to_nodes_that_can_replay_it_or_its_writer_is_told_to_retry() {
    assert_eq!(pending(&grow(&state()).expect("placed")), UPGRADED);
    let mut draining = state();
    draining.nodes.get_mut(&name("c2")).expect("it exists").duty = Duty::Draining;
    assert_refused(grow(&draining), ProblemCode::TooFewNodes, "a0, b0, c0");
}

#[test]
fn a_restore_needs_nodes_that_can_replay_it_and_a_clone_has_its_sources() {
    for source in [None, Some(VOLUME)] {
        assert_eq!(members(&copy(&state(), source).expect("placed").groups[0]), UPGRADED);
    }
    assert_refused(copy(&short_of_nodes(), None), ProblemCode::Mismatch, "a0, b0, c0, c2");
}

#[test]
fn a_secondary_region_needs_nodes_that_can_replay_its_volume() {
    let config = GlobalConfig {
        id: "1".to_owned(),
        name: "world".to_owned(),
        engine: next(),
        group_bytes: 8 << 20,
        limit_bytes: None,
        revision: 0,
        regions: Vec::new(),
        terms: Vec::new(),
        overruled: Vec::new(),
        rpo_limit_ms: None,
        simulated_latency_ms: 0,
    };
    let join = |state: State| global::empty_volume(&state, &config, ("copy", NEW), |_| true);
    assert_eq!(pending(&join(state()).expect("placed")), UPGRADED);
    assert_refused(join(short_of_nodes()), ProblemCode::Mismatch, "a0, b0, c0, c2");
}

#[test]
fn a_lost_or_slow_member_waits_for_a_spare_that_can_replay_its_volume() {
    let a1_is_slow = |_, node| if node == name("a1") { Found::Slow } else { Found::Well };
    for nodes in [
        Nodes { health: &a1_is_lost, found: &|_, _| Found::Well },
        Nodes { health: &|_| Health::Alive, found: &a1_is_slow },
    ] {
        let mut state = state();
        assert_eq!(replace::plan(&state, &nodes), []);
        upgrade(&mut state, "a3");
        let planned = record(replace::plan(&state, &nodes).pop());
        assert_eq!(planned.groups[0].joining[0].member.node, name("a3"));
    }
}

#[test]
fn a_pending_group_and_a_rescue_wait_for_a_spare_that_can_replay_their_volume() {
    let mut state = state();
    state.volumes.edit(VOLUME, |volume| volume.pending = Some(group(1)));
    let nodes = Nodes { health: &a1_is_lost, found: &|_, _| Found::Well };
    let survivors = ["a2", "b1", "c1"].map(str::to_owned).into();
    let groups = vec![CrippledGroup { group: 0, membership_epoch: 1, survivors }];
    let request = Rescue { epoch: 5, groups };
    let rescue =
        |state: &State| replace::rescue(state, VOLUME, &request, &a1_is_lost).expect("current").0;
    assert_eq!((replace::plan(&state, &nodes).pop(), rescue(&state)), (None, None));
    upgrade(&mut state, "a3");
    assert_eq!(pending(&record(replace::plan(&state, &nodes).pop()))[0], "a3");
    assert_eq!(members(&record(rescue(&state)).groups[0])[0], "a3");
}

#[test]
fn a_drain_names_the_spares_to_upgrade() {
    let mut state = state();
    let drain =
        |state: &State| replace::set_duty(state, name("a1"), Duty::Draining, &|_| Health::Alive);
    assert_refused(drain(&state), ProblemCode::TooFewNodes, "a0");
    upgrade(&mut state, "a0");
    assert!(drain(&state).expect("a0 takes over").is_some());
}

#[test]
fn a_name_moves_to_another_version_only_if_its_members_can_replay_that() {
    let switch = |mut state: State| {
        let engine = EngineVersion::new("other", "1");
        let name = format!("main{}", registry::NameSuffix::Before(1));
        state.apply(Change::Volume(VolumeRecord { engine, ..fixtures::volume() }));
        state.apply(Change::Volume(VolumeRecord {
            id: NEW,
            name,
            engine: next(),
            ..fixtures::volume()
        }));
        rewind::move_name(&state, (VOLUME, 5), NEW, false)
    };
    assert_eq!(switch(state()).expect("moved").len(), 2);
    assert_refused(switch(short_of_nodes()), ProblemCode::TooFewNodes, "c2");
}

#[test]
fn an_existing_volume_whose_members_do_without_its_engine_still_grows_and_is_repaired() {
    let mut state = state();
    // A rolling upgrade has reached one of them.
    UPGRADED[1..].iter().for_each(|name| add(&mut state, name, None));
    assert!(grow(&state).is_ok() && copy(&state, Some(VOLUME)).is_ok());
    let nodes = Nodes { health: &a1_is_lost, found: &|_, _| Found::Well };
    assert_eq!(replace::plan(&state, &nodes).len(), 1);
    assert!(create(&state, &next()).is_err());
}

#[test]
fn a_node_may_not_lose_the_engine_of_a_volume_that_it_stores_nor_report_nonsense() {
    let mut state = state();
    upgrade(&mut state, "a3");
    let register = |name, engines: Option<&[EngineVersion]>| {
        registration::register(&state, &fixtures::registration(name, None), true, engines, false)
    };
    for downgraded in [None, Some(&[EngineVersion::default()][..])] {
        let refusal = register("a1", downgraded).expect_err("it stores main");
        assert!(refusal.message.contains("node a1 stores volume main (other 2)"), "{refusal:?}");
        assert_eq!(register("a3", downgraded).expect("it stores nothing").len(), 1);
    }
    for nonsense in [vec![next(); ENGINES_MAX + 1], vec![EngineVersion::new("Other", "x")]] {
        assert_eq!(
            register("a3", Some(&nonsense)).expect_err("invalid").code,
            ProblemCode::Invalid
        );
    }
}

#[test]
fn a_library_users_own_engine_is_accepted_but_not_an_unsupported_version_of_ours() {
    create(&state(), &EngineVersion::new("my-pages", "1")).expect("as in 0.2.0");
    let unsupported = EngineVersion { version: "16".to_owned(), ..EngineVersion::default() };
    create(&state(), &unsupported).expect_err("no node can replay it");
}
