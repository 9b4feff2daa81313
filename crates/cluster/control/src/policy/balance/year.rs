//! A simulated year of 300 unequal disks under the real placement, repair and balancer, with growth, deletions, lost and new
//! nodes, and hot volumes. Copies take no time, but each step of six hours has only a few rounds of them.

use registry::balance::{HotSegment, NodeLoad};
use registry::{Duty, EngineVersion, Filled, ProblemCode};

use super::*;
use crate::fixtures;
use crate::health::slow_nodes::Found;
use crate::policy::groups::new_group;
use crate::policy::placement::Dice;
use crate::policy::volumes;
use crate::store::state::{GroupList, NodeRecord, VolumeRecord};

const GB: u64 = 1 << 30;
/// Larger than the default, so that fewer groups fill the disks.
const GROUP_BYTES: u64 = 40 * GB;
const STEPS: u32 = 365 * 4;
/// A node copies a segment in seven minutes at 100 MB/s, so this leaves it idle for most of a step.
const ROUNDS: usize = 12;

struct World {
    state: State,
    dice: Dice,
    /// The first step in which a new node has to be near the mean.
    due: BTreeMap<NodeId, u32>,
    /// Bytes a second of the groups that are hot.
    hot: BTreeMap<GroupKey, u64>,
    volumes: u128,
    moved_for_load: BTreeSet<NodeId>,
    /// Every move, with its step.
    moves: Vec<(u32, Move)>,
    step: u32,
}

impl World {
    fn below(&mut self, count: usize) -> usize {
        (self.dice.draw() * count as f64) as usize
    }

    fn commit(&mut self, changes: impl IntoIterator<Item = Change>) {
        changes.into_iter().for_each(|change| self.state.apply(change));
    }

    fn load(&mut self, node: NodeId) -> &mut NodeLoad {
        self.state.disks.loads.get_mut(&node).expect("it reports")
    }

    fn add_node(&mut self, zone: Az) {
        let node = fixtures::node(&format!("{zone}{}", self.state.nodes.len()));
        let capacity_bytes = [2000, 4000, 4000, 8000][self.below(4)] * GB;
        let used_bytes = capacity_bytes / 100 * self.below(8) as u64;
        self.state
            .disks
            .loads
            .insert(node.name, NodeLoad { capacity_bytes, used_bytes, ..NodeLoad::default() });
        self.due.insert(node.name, self.step + 8);
        self.commit([Change::Node(node)]);
    }

    fn serving(&self) -> impl Iterator<Item = (&NodeRecord, &NodeLoad)> {
        let serving = self.state.nodes.values().filter(|node| node.duty == Duty::Serving);
        serving.map(|node| (node, &self.state.disks.loads[&node.name]))
    }

    /// Sets a group's size on all its members.
    fn resize(&mut self, key: GroupKey, bytes: u64) {
        let before = self.state.disks.segment_bytes.insert(key, bytes).unwrap_or(0);
        for member in self.state.volumes.group(key).expect("it exists").members.clone() {
            let load = self.load(member.node);
            load.used_bytes = load.used_bytes + bytes - before;
            assert!(load.used_bytes < load.capacity_bytes, "commits stop on {}", member.node);
        }
    }

    /// Adds full groups to a volume, which may be new. Their pages compress differently.
    fn grow(&mut self, id: VolumeId, count: usize) {
        let new = || VolumeRecord { id, groups: GroupList::default(), ..fixtures::volume() };
        let mut volume = self.state.volumes.get(&id).cloned().unwrap_or_else(new);
        let (first, engine) = (volume.groups.len(), EngineVersion::default());
        let (mut pool, needs) =
            (Pool::new(&self.state, |_| true), Requirement::new(&self.state, &engine));
        for group in first..first + count {
            let placed = new_group(
                &self.state,
                &mut pool,
                (id, group as u32),
                (needs, ProblemCode::Mismatch),
            );
            volume.groups.push(placed.expect("there are nodes"));
        }
        self.commit([Change::Volume(volume)]);
        for group in first..first + count {
            self.resize((id, group as u32), GROUP_BYTES / 10 * (4 + (id.0 % 7) as u64));
        }
    }

    fn any_volume(&mut self) -> VolumeId {
        let index = self.below(self.state.volumes.len());
        *self.state.volumes.keys().nth(index).expect("it is in range")
    }

    fn happen(&mut self) {
        if self.state.volumes.is_empty() || self.below(3) == 0 {
            self.volumes += 1;
            self.grow(VolumeId(self.volumes), 1);
        }
        // Every tenth step, a load of two terabytes.
        let (id, count) = (self.any_volume(), if self.below(10) == 0 { 50 } else { 1 });
        self.grow(id, count);
        if self.below(50) == 0 {
            let id = self.any_volume();
            (0..self.state.volumes[&id].groups.len())
                .for_each(|group| self.resize((id, group as u32), 0));
            self.hot.retain(|(volume, _), _| *volume != id);
            self.commit(volumes::delete(&self.state, id, None, true).expect("it is forced"));
        }
        if self.below(30) == 0 {
            let index = self.below(self.serving().count());
            let (lost, _) = self.serving().nth(index).expect("it is in range");
            let lost = NodeRecord { duty: Duty::Lost, ..lost.clone() };
            self.add_node(lost.az);
            self.commit([Change::Node(lost)]);
        }
        if self.mean() > 0.8 {
            ["a", "b", "c"]
                .into_iter()
                .for_each(|zone| self.add_node(zone.parse().expect("a zone")));
        }
        if self.step.is_multiple_of(120) && !self.state.volumes.is_empty() {
            self.hot.clear();
            for _ in 0..60 {
                let id = self.any_volume();
                let group = self.below(self.state.volumes[&id].groups.len());
                self.hot.insert((id, group as u32), 10 << 20);
            }
        }
    }

    fn report_load(&mut self) {
        self.state
            .disks
            .loads
            .values_mut()
            .for_each(|load| (load.hot, load.bytes_per_second) = (Vec::new(), 0));
        for ((volume, group), bytes_per_second) in self.hot.clone() {
            for member in
                self.state.volumes.group((volume, group)).expect("it exists").members.clone()
            {
                self.load(member.node).hot.push(HotSegment { volume, group, bytes_per_second });
                self.load(member.node).bytes_per_second += bytes_per_second;
            }
        }
    }

    /// Begins what the control plane would, and completes it. Returns whether there was anything.
    fn round(&mut self) -> bool {
        let health = &|_| Health::Alive;
        let nodes = replace::Nodes { health, found: &|_, _| Found::Well };
        while self.on_lost_nodes() > 0
            && let changes @ [_, ..] = &replace::plan(&self.state, &nodes)[..]
        {
            self.commit(changes.to_vec());
        }
        let is_settling = &|node| self.moved_for_load.contains(&node);
        let moves = plan(
            &self.state,
            &Facts { health, is_movable: &|_| true, is_settling },
            Purpose::Begin,
        );
        self.commit(begin(&self.state, &moves));
        let for_load = moves.iter().filter(|one| one.reason == MoveReason::Load);
        self.moved_for_load.extend(for_load.flat_map(|one| [one.from, one.to]));
        self.moves.extend(moves.iter().map(|one| (self.step, *one)));
        let joint: Vec<_> =
            self.state.volumes.changing().map(|(id, group)| (id, group.clone())).collect();
        for (id, group) in &joint {
            let (joining, bytes) = (&group.joining[0], self.state.disks.bytes_of((*id, group.id)));
            self.load(group.members[joining.place].node).used_bytes -= bytes;
            self.load(joining.member.node).used_bytes += bytes;
            let filled = [Filled {
                group: group.id,
                membership_epoch: group.membership_epoch,
                node: joining.member.node,
            }];
            self.commit(replace::finish(&self.state, *id, 5, &filled).expect("it exists").0);
        }
        self.commit(replace::forgotten(&self.state, &replace::forgets(&self.state)));
        !joint.is_empty()
    }

    fn on_lost_nodes(&self) -> usize {
        let lost = self.state.nodes.values().filter(|node| node.duty == Duty::Lost);
        lost.map(|node| self.state.volumes.segments_of(node.name)).sum()
    }

    fn mean(&self) -> f64 {
        let sum = |bytes: fn(&NodeLoad) -> u64| {
            self.serving().map(|(_, load)| bytes(load)).sum::<u64>() as f64
        };
        sum(|load| load.used_bytes) / sum(|load| load.capacity_bytes)
    }

    /// How far the farthest disk is from the mean.
    fn spread(&self) -> f64 {
        let (mean, due) =
            (self.mean(), self.serving().filter(|(node, _)| self.due[&node.name] <= self.step));
        due.map(|(_, load)| (load.used_bytes as f64 / load.capacity_bytes as f64 - mean).abs())
            .fold(0.0, f64::max)
    }
}

#[test]
fn a_year_keeps_every_disk_near_the_mean_and_stops_no_commit() {
    let (state, due, hot, moved_for_load, moves) = Default::default();
    let dice = Dice::of((VolumeId(2027), 0), 0);
    let mut world = World { state, dice, due, hot, volumes: 0, moved_for_load, moves, step: 0 };
    (0..300)
        .for_each(|number| world.add_node(["a", "b", "c"][number % 3].parse().expect("a zone")));
    let (mut spread, mut hottest) = (0.0_f64, 0);
    for step in 0..STEPS {
        world.step = step;
        world.happen();
        world.moved_for_load.clear();
        world.report_load();
        (0..ROUNDS).take_while(|_| world.round()).count();
        spread = spread.max(world.spread());
        if step % 120 == 119 {
            hottest =
                world.serving().map(|(_, load)| load.bytes_per_second).fold(hottest, u64::max);
        }
        assert_eq!(world.on_lost_nodes(), 0, "step {step}");
    }
    let mut last = BTreeMap::new();
    let is_back = |(step, one): &&(u32, Move)| {
        last.insert((one.group, one.from, one.to), *step);
        last.get(&(one.group, one.to, one.from)).is_some_and(|then| step - then < 4)
    };
    let returns: Vec<_> = world.moves.iter().filter(is_back).collect();
    let segments: usize =
        world.serving().map(|(node, _)| world.state.volumes.segments_of(node.name)).sum();
    let (mean, moves) = (world.mean(), world.moves.len());
    println!(
        "mean {mean:.2}, farthest {spread:.3}, {moves} moves of {segments} segments, hottest {} MB/s",
        hottest >> 20
    );
    assert!(mean > 0.7 && spread < 0.10, "the mean is {mean}, and a disk was {spread} from it");
    assert!(returns.is_empty(), "segments went back within a day: {returns:?}");
    assert!(moves < segments && hottest <= 30 << 20);
}
