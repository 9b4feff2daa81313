//! Seeded histories of a cluster with twelve nodes, run through the real decisions and the nodes' real metadata code:
//! volumes are created, opened, grown, limited and deleted, members are replaced, disks are wiped, zones go down, and
//! the control plane crashes between any two steps of adding a group. Backups of the store are taken on the way.
//!
//! Checked throughout: the current store never looks stale; no backup that would lose data is confirmed; a recovery
//! loses nothing, and finds the exact records once the nodes have heard them. The history then goes on from its result.

use std::collections::{BTreeMap, BTreeSet};

use quorum::Quorum;
use registry::{
    AddGroup, CopyMember, CreateVolume, Duty, EngineVersion, Filled, Inventory, Member,
    NodeMetadata, OpenVolume, SegmentCopy, SegmentPlace,
};
use types::{ClusterId, Incarnation, NodeId, READ_QUORUM, VolumeId, WRITE_QUORUM};

use super::Options;
use super::rebuild::rebuild;
use crate::fixtures::registration;
use crate::health::slow_nodes::Found;
use crate::policy::replace::{self, Health};
use crate::policy::staleness::{self, Verification};
use crate::policy::{groups, registration, views, volumes};
use crate::store::state::{Change, GroupRecord, MemberRecord, State, VolumeRecord};

const CLUSTER: ClusterId = ClusterId(1);
const ZONES: [&str; 3] = ["a", "b", "c"];

/// What writers have relied on.
#[derive(Clone, Copy, Default)]
struct Acknowledged {
    epoch: u64,
    groups: usize,
}

pub(super) struct Cluster {
    random: u64,
    pub state: State,
    pub nodes: BTreeMap<NodeId, Inventory>,
    down: Option<&'static str>,
    acknowledged: BTreeMap<VolumeId, Acknowledged>,
    backups: Vec<State>,
    /// How often each notable case occurred.
    seen: BTreeMap<&'static str, usize>,
}

fn copy_in(node: &mut Inventory, volume: VolumeId, group: u32) -> Option<&mut SegmentCopy> {
    node.copies.iter_mut().find(|copy| (copy.volume, copy.group) == (volume, group))
}

/// As a node takes an assignment.
fn hold(node: &mut Inventory, place: &SegmentPlace) {
    let member = |one: &Member| CopyMember {
        node: one.node,
        since: one.since,
        address: one.address.clone(),
    };
    let members: Vec<_> = place.members.iter().map(member).collect();
    let joining: Vec<_> = place.joining.iter().map(|one| member(&one.member)).collect();
    let since = members
        .iter()
        .chain(&joining)
        .find(|one| one.node == node.node.name)
        .expect("a holder")
        .since;
    let (volume, group, membership_epoch) = (place.volume, place.group, place.membership_epoch);
    let new = SegmentCopy {
        volume,
        group,
        sealed: 0,
        timeline: 0,
        has_data: false,
        full: place.fresh,
        since,
        membership_epoch,
        members,
        joining,
    };
    match copy_in(node, volume, group) {
        Some(copy) if copy.since != since => *copy = new,
        Some(copy) if (&copy.members, &copy.joining) == (&new.members, &new.joining) => {}
        Some(copy) => {
            (copy.membership_epoch, copy.members, copy.joining) =
                (membership_epoch, new.members, new.joining)
        }
        None => node.copies.push(new),
    }
}

/// A group's members and joining nodes, with their slots and since when they have them.
fn holders(group: &GroupRecord) -> Vec<(usize, NodeId, u64)> {
    let joining = group.joining.iter().map(|one| (one.place, &one.member));
    let all = group.members.iter().enumerate().chain(joining);
    all.map(|(slot, member)| (slot, member.node, member.since)).collect()
}

impl Cluster {
    pub(super) fn new(seed: u64, nodes_per_zone: usize) -> Cluster {
        let state = State { cluster: CLUSTER, ..State::default() };
        let (nodes, acknowledged, backups, seen) = Default::default();
        let mut cluster =
            Cluster { random: seed, state, nodes, down: None, acknowledged, backups, seen };
        for zone in ZONES {
            for number in 1..=nodes_per_zone {
                let node = registration(&format!("{zone}{number}"), Some(CLUSTER));
                let (metadata, copies) = Default::default();
                cluster.nodes.insert(node.name, Inventory { node, metadata, copies });
            }
        }
        cluster.settle();
        cluster
    }

    fn below(&mut self, bound: usize) -> usize {
        self.random = self.random.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
        (self.random >> 33) as usize % bound
    }

    fn pick<T: Clone>(&mut self, from: &[T]) -> Option<T> {
        from.get(self.below(from.len().max(1))).cloned()
    }

    fn backup(&mut self) -> Option<State> {
        let at = self.below(self.backups.len().max(1));
        self.backups.get(at).cloned()
    }

    fn note(&mut self, case: &'static str) {
        *self.seen.entry(case).or_default() += 1;
    }

    fn is_up(&self, node: NodeId) -> bool {
        self.down.is_none_or(|zone| !node.as_str().starts_with(zone))
    }

    fn up(&self) -> Vec<NodeId> {
        self.nodes.keys().copied().filter(|node| self.is_up(*node)).collect()
    }

    pub(super) fn apply(&mut self, changes: impl IntoIterator<Item = Change>) {
        changes.into_iter().for_each(|change| self.state.apply(change));
    }

    fn node(&mut self, name: NodeId) -> &mut Inventory {
        self.nodes.get_mut(&name).expect("a node")
    }

    fn copy(&self, volume: VolumeId, group: u32, member: &MemberRecord) -> Option<&SegmentCopy> {
        let mut copies = self.nodes[&member.node].copies.iter();
        copies.find(|copy| (copy.volume, copy.group, copy.since) == (volume, group, member.since))
    }

    /// Members that are up and have their copy, and how many of those copies are complete.
    fn copies_up(&self, volume: VolumeId, group: &GroupRecord) -> (usize, usize) {
        let members = group.members.iter().filter(|member| self.is_up(member.node));
        let copies: Vec<_> =
            members.filter_map(|member| self.copy(volume, group.id, member)).collect();
        (copies.len(), copies.iter().filter(|copy| copy.full).count())
    }

    fn is_available(&self, volume: &VolumeRecord) -> bool {
        let mut groups = volume.groups.iter().map(|group| self.copies_up(volume.id, group));
        groups.all(|(copies, full)| copies >= WRITE_QUORUM && full >= READ_QUORUM)
    }

    fn create_segment(&mut self, name: NodeId, place: &SegmentPlace) {
        hold(self.node(name), place);
        let confirmed = [((place.volume, place.group), name, self.nodes[&name].node.incarnation)];
        self.apply(groups::confirm_all(&self.state, &confirmed));
    }

    fn heartbeat(&mut self, name: NodeId) {
        let node = &self.nodes[&name];
        let evidence = staleness::evidence(&self.state, name, &node.metadata.summary(&node.copies));
        assert_eq!(evidence, None, "the current store looks stale");
        let held: BTreeSet<VolumeId> = node.copies.iter().map(|copy| copy.volume).collect();
        self.apply(
            registration::register(&self.state, &node.node, true, None, false).expect("accepted"),
        );
        let segments = views::segments(&self.state, name);
        let metadata =
            staleness::metadata(&self.state, name, self.state.volumes.on_node(name), &held);
        let update = NodeMetadata { segments, ..metadata };
        self.node(name).metadata.merge(&update, &held);
        update.segments.iter().for_each(|place| self.create_segment(name, place));
        self.node(name)
            .copies
            .retain(|copy| update.deleted.iter().all(|one| one.id != copy.volume));
    }

    /// Every node that is up hears the current records.
    pub(super) fn settle(&mut self) {
        [self.up(), self.up()].concat().into_iter().for_each(|name| self.heartbeat(name));
    }

    pub(super) fn create(&mut self, name: &str) -> Option<VolumeId> {
        let id = VolumeId((self.below(1 << 30) as u128) << 32 | self.below(1 << 30) as u128);
        let group_bytes = Some((1 + self.below(9) as u64) << 20);
        let wish = CreateVolume { name: name.to_owned(), group_bytes, limit_bytes: None };
        let engine =
            EngineVersion::new(&EngineVersion::default().name, ["15", "17", "18"][self.below(3)]);
        let made = volumes::create(&self.state, &wish, &engine, id, |node| self.is_up(node));
        let (id, change) = made.ok()?;
        self.apply(change);
        Some(id)
    }

    /// Adds a group, or carries on with the pending one. The control plane crashes after so many steps.
    pub(super) fn grow(&mut self, id: VolumeId, mut steps: usize) -> Option<()> {
        let mut step = move || {
            steps = steps.checked_sub(1)?;
            Some(())
        };
        let volume = &self.state.volumes[&id];
        let wish = AddGroup { epoch: volume.epoch, expected_geometry: volume.geometry_epoch };
        self.apply(groups::assign_group(&self.state, id, &wish, |node| self.is_up(node)).ok()?);
        let pending = self.state.volumes[&id].pending.clone()?;
        for member in &pending.members {
            let place = views::segment_place(&self.state, id, &pending, member)?;
            if self.is_up(member.node) {
                step()?;
                self.create_segment(member.node, &place);
            }
        }
        self.apply(groups::announce_group(&self.state, id).ok()?);
        if self.below(4) == 0 {
            self.backups.push(self.state.clone());
        }
        let volume = self.state.volumes[&id].clone();
        let first = volume.all_groups().next()?.members.iter().map(|member| member.node);
        let told: Vec<NodeId> = first.filter(|node| self.is_up(*node)).take(WRITE_QUORUM).collect();
        for name in &told {
            step()?;
            let description = staleness::describe(&self.state, &volume);
            self.node(*name).metadata.describe(&description);
        }
        step().filter(|()| told.len() == WRITE_QUORUM)?;
        self.apply(groups::join_group(&self.state, id, None).ok()?);
        Some(())
    }

    pub(super) fn raise_epoch(&mut self, id: VolumeId) {
        let wish = OpenVolume { instance: format!("w{}", self.below(3)), expected_epoch: None };
        self.apply(volumes::open(&self.state, id, &wish).ok());
    }

    /// The writer of the current epoch reaches the copies that are up, and commits if they are enough.
    pub(super) fn write(&mut self, id: VolumeId) {
        let volume = self.state.volumes[&id].clone();
        let commits = self.is_available(&volume);
        if volume.epoch == 0 {
            return;
        }
        for group in volume.groups.iter() {
            for member in group.holders() {
                if self.is_up(member.node) && self.copy(id, group.id, member).is_some() {
                    let copy = copy_in(self.node(member.node), id, group.id).expect("it is there");
                    copy.sealed = volume.epoch;
                    copy.has_data |= commits;
                    copy.full |= commits;
                }
            }
        }
        if commits {
            self.acknowledged
                .insert(id, Acknowledged { epoch: volume.epoch, groups: volume.groups.len() });
        }
    }

    pub(super) fn drain(&mut self, name: NodeId) {
        let mut nodes = self.state.nodes.values();
        let other = nodes.find(|node| node.duty != Duty::Serving).map(|node| node.name);
        let (name, duty) = other.map_or((name, Duty::Draining), |other| (other, Duty::Serving));
        let health = |node| if self.is_up(node) { Health::Alive } else { Health::Silent };
        self.apply(replace::set_duty(&self.state, name, duty, &health).ok().flatten());
        self.plan();
    }

    fn plan(&mut self) {
        let health = |node| if self.is_up(node) { Health::Alive } else { Health::Silent };
        self.apply(replace::plan(
            &self.state,
            &replace::Nodes { health: &health, found: &|_, _| Found::Well },
        ));
    }

    /// Joining nodes that have caught up get their slots.
    pub(super) fn finish_replacements(&mut self, id: VolumeId) {
        let volume = &self.state.volumes[&id];
        let mut filled = Vec::new();
        for group in volume.groups.iter() {
            for member in group.joining.iter().map(|one| &one.member) {
                if self.copy(id, group.id, member).is_some_and(|copy| copy.full) {
                    filled.push(Filled {
                        group: group.id,
                        membership_epoch: group.membership_epoch,
                        node: member.node,
                    });
                }
            }
        }
        self.apply(replace::finish(&self.state, id, volume.epoch, &filled).expect("it exists").0);
    }

    fn forget(&mut self) {
        for (volume, group, former) in replace::forgets(&self.state) {
            if self.is_up(former.node) {
                let copies = &mut self.node(former.node).copies;
                copies.retain(|copy| {
                    (copy.volume, copy.group) != (volume, group) || copy.since >= former.by
                });
                self.apply(replace::forgotten(&self.state, &[(volume, group, former)]));
            }
        }
    }

    /// Wipes a disk, if every group has all its copies.
    fn wipe(&mut self, name: NodeId) {
        let is_complete = |volume: &VolumeRecord| {
            volume.all_groups().all(|group| self.copies_up(volume.id, group).1 == 6)
        };
        if self.state.volumes.values().all(is_complete) {
            let node = self.node(name);
            (node.metadata, node.copies) = Default::default();
            node.node.incarnation = Incarnation(node.node.incarnation.0 + 1);
            self.heartbeat(name);
        }
    }

    pub(super) fn delete(&mut self, id: VolumeId) {
        self.apply(volumes::delete(&self.state, id, None, true).expect("forced"));
    }

    fn step(&mut self) {
        let ids: Vec<VolumeId> = self.state.volumes.keys().copied().collect();
        let node = self.pick(&self.up()).expect("some are up");
        let Some(id) = self.pick(&ids).filter(|_| ids.len() > 2 || self.below(12) > 0) else {
            let name = format!("v{}", self.below(4));
            let (id, steps) = (self.create(&name), self.below(40));
            id.and_then(|id| self.grow(id, steps));
            return;
        };
        match self.below(32) {
            0..=7 => self.heartbeat(node),
            8..=10 => self.settle(),
            11..=13 => self.raise_epoch(id),
            14..=17 => self.write(id),
            18..=19 if self.state.volumes[&id].groups.len() < 4 => {
                let steps = self.below(30);
                self.grow(id, steps);
                self.write(id);
            }
            20 => self.drain(node),
            21 => self.plan(),
            22..=23 => self.finish_replacements(id),
            24 => self.forget(),
            25 => {
                let limit = Some((64 + self.below(64) as u64) << 20);
                self.apply(volumes::limit(&self.state, id, limit).expect("valid"));
            }
            26 if self.below(3) == 0 => self.delete(id),
            27 => self.wipe(node),
            28 => self.down = ZONES.get(self.below(6)).copied(),
            29 => self.backups.push(self.state.clone()),
            30 => self.restore_a_backup(),
            31 => self.recover(),
            _ => {}
        }
    }

    /// Starts a control plane on a backup. Nodes report in random order, until one shows it to be stale.
    fn restore_a_backup(&mut self) {
        let Some(backup) = self.backup() else { return };
        let (needed, quorum) =
            [(READ_QUORUM, Quorum::Read), (WRITE_QUORUM, Quorum::Write)][self.below(2)];
        let (mut verification, mut reported) = (Verification::new(&backup), BTreeSet::new());
        let mut silent: Vec<NodeId> = self.nodes.keys().copied().collect();
        let loses_data = |cluster: &Cluster, id: &VolumeId| {
            let Acknowledged { epoch, groups } = cluster.acknowledged[id];
            cluster.state.volumes.contains_key(id)
                && backup
                    .volumes
                    .get(id)
                    .is_none_or(|old| old.epoch < epoch || old.groups.len() < groups)
        };
        while !silent.is_empty() {
            let name = silent.swap_remove(self.below(silent.len()));
            let node = &self.nodes[&name];
            if staleness::evidence(&backup, name, &node.metadata.summary(&node.copies)).is_some() {
                return self.note("stale backup detected");
            }
            reported.insert(name);
            verification.advance(&backup, quorum, &|volume, group, member| {
                let mut copies = self.nodes[&member.node].copies.iter();
                let full = copies.find(|copy| (copy.volume, copy.group) == (volume, group.id));
                reported.contains(&member.node)
                    && staleness::vouches(&backup, member, full.map(|copy| copy.full))
            });
            for id in self.acknowledged.keys().filter(|id| loses_data(self, id)) {
                // Each member replaced since the backup takes one more witness.
                let Some(old) = backup.volumes.get(id) else { continue };
                let now = self.state.volumes[id].groups.iter();
                let replaced = old.all_groups().zip(now).map(|(old, now)| {
                    old.members
                        .iter()
                        .zip(&now.members)
                        .filter(|(old, now)| (old.node, old.since) != (now.node, now.since))
                        .count()
                });
                let is_covered = READ_QUORUM + replaced.max().unwrap_or(0) <= needed;
                assert!(
                    !(is_covered && verification.is_confirmed(*id)),
                    "confirmed by {reported:?}: {old:?}, but it is {:?}",
                    self.state.volumes[id]
                );
            }
        }
        assert!(!self.acknowledged.keys().any(|id| loses_data(self, id)), "no node noticed");
        self.note("harmless backup accepted");
    }

    pub(super) fn inventories(&self, without: &[&str]) -> Vec<Inventory> {
        let answers =
            |one: &&Inventory| !without.iter().any(|gone| one.node.name.as_str().starts_with(gone));
        self.nodes.values().filter(answers).cloned().collect()
    }

    /// Rebuilds the store, from nothing or from a backup, without the zone that is down.
    fn recover(&mut self) {
        let is_settled = self.below(2) == 0;
        if is_settled {
            self.settle();
        }
        let old = self.backup().filter(|_| self.below(2) == 0);
        let with =
            |zones: &[&str]| rebuild(old.as_ref(), &self.inventories(zones), &Options::default());
        let volumes = || self.state.volumes.values();
        assert!(with(&["a", "c"]).is_err(), "two zones are missing");
        let new = match with(self.down.as_slice()) {
            Ok(rebuilt) => rebuilt.state,
            Err(reasons) => {
                let is_intact = |volume: &VolumeRecord| {
                    volume
                        .all_groups()
                        .all(|group| self.copies_up(volume.id, group).1 >= READ_QUORUM)
                };
                assert!(!is_settled || !volumes().all(is_intact), "refused: {reasons:#?}");
                return self.note("recovery refused");
            }
        };
        for (id, acknowledged) in
            self.acknowledged.iter().filter(|(id, _)| self.state.volumes.contains_key(id))
        {
            let (found, real) = (&new.volumes[id], &self.state.volumes[id]);
            assert!(found.groups.len() >= acknowledged.groups, "{found:#?}");
            assert_eq!((found.group_bytes, &found.engine), (real.group_bytes, &real.engine));
            assert!(found.epoch > real.epoch, "an epoch would be issued twice");
            for (found, real) in found.groups.iter().zip(real.groups.iter()) {
                assert!(found.membership_epoch > real.membership_epoch);
            }
        }
        for name in self.nodes.keys() {
            assert!(
                views::segments(&new, *name).iter().all(|place| !place.fresh),
                "an empty copy would vote"
            );
        }
        if is_settled {
            self.continue_from(new);
        }
    }

    fn continue_from(&mut self, new: State) {
        let old = std::mem::replace(&mut self.state, new);
        assert!(
            old.deleted.keys().all(|id| !self.state.volumes.contains_key(id)),
            "a deleted volume is back"
        );
        for real in old.volumes.values().filter(|volume| !volume.groups.is_empty()) {
            let found = self.state.volumes[&real.id].clone();
            assert_eq!(
                (&found.name, found.limit_bytes, &found.writer),
                (&real.name, real.limit_bytes, &real.writer)
            );
            assert!(found.groups.len() >= real.groups.len());
            for (found, real) in found.groups.iter().zip(real.groups.iter()) {
                assert_eq!(holders(found), holders(real));
                if !real.joining.is_empty() {
                    self.note("recovered during a replacement");
                }
            }
        }
        let is_held = |id: &VolumeId| {
            self.nodes.values().flat_map(|node| &node.copies).any(|copy| copy.volume == *id)
        };
        if old.deleted.keys().any(is_held) {
            self.note("recovered with a deleted volume left on a node");
        }
        self.note(if self.down.is_some() { "recovered without a zone" } else { "recovered" });
        // Instances start again, and with them come new epochs.
        for id in self.state.volumes.keys().copied().collect::<Vec<_>>() {
            self.raise_epoch(id);
        }
        self.settle();
    }
}

#[test]
fn stale_stores_are_caught_and_recoveries_lose_nothing() {
    let mut seen: BTreeMap<&str, usize> = BTreeMap::new();
    let seeds = if std::env::var_os("SIXFOLD_TEST_FULL").is_some() { 2_000 } else { 40 };
    for seed in 0..seeds {
        println!("seed {seed}");
        let mut cluster = Cluster::new(seed, 4);
        (0..200).for_each(|_| cluster.step());
        cluster.down = None;
        cluster.settle();
        cluster.seen.into_iter().for_each(|(case, count)| *seen.entry(case).or_default() += count);
    }
    println!("{seen:#?}");
    for case in [
        "stale backup detected",
        "harmless backup accepted",
        "recovered",
        "recovered without a zone",
        "recovered during a replacement",
        "recovered with a deleted volume left on a node",
    ] {
        assert!(seen.get(case).is_some_and(|count| *count >= 2), "too rare: {case}");
    }
}
