//! When instances were last heard, here and by the nodes, and what they were told. In memory only: after a
//! start everybody was heard just now, but for what nodes tell of the time before.
//!
//! Time is the time for which this process has listened. One that stood still heard nobody, and does not
//! hold that against them.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::time::{Duration, Instant};

use registry::{Hold, Order, ReplayReport, WriterHeard};
use types::{NodeId, VolumeId};

use crate::store::state::{GroupRecord, VolumeRecord};

/// The most that passes between two looks at the clock.
const STEP_MAX: Duration = Duration::from_millis(200);
/// Time before this process listened, of which nodes may tell.
const BEFORE: Duration = Duration::from_secs(3600);
/// A node speaks every second. Whom one hears that was silent for longer nobody knows.
const TOLD_WITHIN: Duration = Duration::from_millis(2_500);

/// How the nodes hear the writer of the current epoch.
#[derive(Clone, Copy, Debug)]
pub(crate) struct DataPath {
    /// For how long three places of the first group have not, so that the others cannot confirm its epoch.
    pub silent: Duration,
    /// For how long three places of some group have listened for it in vain, or been down.
    pub awaited: Duration,
    /// For how long three places of some group have listened for it in vain, if that was looked for (rule C300).
    pub cut_off: Duration,
    /// Those that it is connected to, and those that it has hung up on.
    pub connected: usize,
    pub hung_up: usize,
    /// The fewest places of any group that it is connected to.
    pub reached: usize,
}

/// Who was last told to take over, from which epoch, and how long ago.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Ordered<'a> {
    pub to: &'a str,
    pub epoch: u64,
    pub ago: Duration,
}

/// See the module's description.
#[derive(Debug)]
pub(crate) struct Heartbeats {
    looked: Instant,
    /// For how long this process has listened, and [`BEFORE`].
    now: Duration,
    instances: BTreeMap<String, Duration>,
    /// What came with each replica's last heartbeat.
    replays: BTreeMap<String, ReplayReport>,
    /// The instances whose last heartbeat has said that their page cache is in memory.
    pub(crate) caches_in_memory: BTreeSet<String>,
    /// The volumes, with their epochs, whose writers were down at the last look.
    pub(crate) writers_down: BTreeSet<(VolumeId, u64)>,
    nodes: BTreeMap<NodeId, Told>,
    /// The nodes that have named each volume's writer.
    hearing: BTreeMap<VolumeId, BTreeSet<NodeId>>,
    /// Who was last told to take over which volume.
    ordered: BTreeMap<VolumeId, (String, u64, Duration)>,
    /// When each volume's epoch was given out, if by this process.
    opened: BTreeMap<VolumeId, Duration>,
    /// What each instance is to do.
    orders: BTreeMap<String, Order>,
}

/// What a node has told of writers.
#[derive(Debug)]
struct Told {
    first: Duration,
    last: Duration,
    /// Since when it has listened for writers, and been heard here, without a break.
    listens_since: Duration,
    /// When it last said that it listens, or first spoke.
    listened_at: Duration,
    listens: bool,
    writers: BTreeMap<VolumeId, ByNode>,
}

/// A volume's writer as one node hears it.
#[derive(Clone, Copy, Debug)]
struct ByNode {
    epoch: u64,
    at: Duration,
    connected: bool,
}

/// What a node, or a membership slot, is to a volume's writer.
#[derive(Clone, Copy, Debug)]
struct Reach {
    /// It sends heartbeats and listens for writers.
    works: bool,
    connected: bool,
    /// For how long it has been down, or has listened for this writer in vain.
    missed: Duration,
}

impl Reach {
    /// A slot that is being handed over counts only with both its nodes.
    fn and(self, other: Reach) -> Reach {
        Reach {
            works: self.works && other.works,
            connected: self.connected && other.connected,
            missed: self.missed.max(other.missed),
        }
    }
}

fn holders(group: &GroupRecord, slot: usize) -> impl Iterator<Item = NodeId> {
    let joining = group.joining.iter().filter(move |joining| joining.place == slot);
    joining.map(|joining| &joining.member).chain(group.members.get(slot)).map(|holder| holder.node)
}

impl Told {
    /// For how long the node had not heard this epoch's writer when it spoke last.
    fn silent(&self, volume: VolumeId, epoch: u64) -> Duration {
        let heard = self.writers.get(&volume).filter(|heard| heard.epoch == epoch);
        // Who names no writer may have begun anew.
        self.last.saturating_sub(heard.map_or(self.first, |heard| heard.at))
    }
}

impl Heartbeats {
    pub(crate) fn new(now: Instant) -> Heartbeats {
        Heartbeats {
            looked: now,
            now: BEFORE,
            instances: BTreeMap::new(),
            replays: BTreeMap::new(),
            caches_in_memory: BTreeSet::new(),
            writers_down: BTreeSet::new(),
            nodes: BTreeMap::new(),
            hearing: BTreeMap::new(),
            ordered: BTreeMap::new(),
            opened: BTreeMap::new(),
            orders: BTreeMap::new(),
        }
    }

    /// Looks at the clock.
    pub(crate) fn tick(&mut self, now: Instant) {
        let passed = now.saturating_duration_since(self.looked);
        self.looked = now;
        self.now += passed.min(STEP_MAX);
    }

    /// For how long it has listened.
    pub(crate) fn listened(&self) -> Duration {
        self.now - BEFORE
    }

    /// An instance has spoken.
    pub(crate) fn heard(&mut self, instance: &str) {
        self.instances.insert(instance.to_owned(), self.now);
    }

    /// Takes what came with an instance's heartbeat.
    pub(crate) fn note_replay(&mut self, instance: &str, replay: Option<ReplayReport>) {
        match replay {
            Some(replay) => self.replays.insert(instance.to_owned(), replay),
            None => self.replays.remove(instance),
        };
    }

    /// What a replica last reported of its replay.
    pub(crate) fn replay(&self, instance: &str) -> Option<&ReplayReport> {
        self.replays.get(instance)
    }

    /// The hold in that report.
    pub(crate) fn hold(&self, instance: &str) -> Option<&Hold> {
        self.replay(instance)?.hold.as_ref()
    }

    /// A volume has a new epoch, of which no node can have heard yet.
    pub(crate) fn opened(&mut self, volume: VolumeId) {
        self.opened.insert(volume, self.now);
    }

    /// A node tells which writers it hears, and whether it listens for them.
    pub(crate) fn told(&mut self, node: NodeId, writers: &[WriterHeard], listens: bool) {
        let now = self.now;
        let anew = || Told {
            first: now,
            last: now,
            listens_since: now,
            listened_at: now,
            listens,
            writers: BTreeMap::new(),
        };
        let told = self.nodes.entry(node).or_insert_with(anew);
        if !listens || now - told.last >= TOLD_WITHIN {
            told.listens_since = now;
        }
        (told.last, told.listens) = (now, listens);
        if listens {
            told.listened_at = now;
        }
        for one in writers {
            let at = now.saturating_sub(Duration::from_millis(one.heard_ms_ago));
            let heard = ByNode { epoch: one.epoch, at, connected: one.connected };
            if told.writers.insert(one.volume, heard).is_none() {
                self.hearing.entry(one.volume).or_default().insert(node);
            }
        }
    }

    /// Since when an instance has not been heard.
    pub(crate) fn silent(&self, instance: &str) -> Duration {
        let heard = self.instances.get(instance).copied().unwrap_or(BEFORE);
        self.now.saturating_sub(heard)
    }

    /// How the nodes hear a volume's writer of the current epoch.
    pub(crate) fn data_path(&self, volume: &VolumeRecord) -> DataPath {
        let hearing = self.hearing.get(&volume.id).into_iter().flatten();
        let by_nodes = hearing.filter_map(|node| self.nodes.get(node)?.writers.get(&volume.id));
        let heard = by_nodes.filter(|heard| heard.epoch == volume.epoch);
        let connected = heard.clone().filter(|heard| heard.connected).count();
        let silent = |told: &Told| told.silent(volume.id, volume.epoch);
        let opened = self.opened.get(&volume.id).copied().unwrap_or_default();
        let listened = |told: &Told| told.last.saturating_sub(told.listens_since.max(opened));
        DataPath {
            silent: self.at_three_places(volume, &silent),
            awaited: self.at_three_places(volume, &|told| silent(told).min(listened(told))),
            cut_off: Duration::ZERO,
            connected,
            reached: connected,
            hung_up: heard.count() - connected,
        }
    }

    /// [`Heartbeats::data_path`] for a writer that may be in trouble: looks at every group, and counts nodes
    /// that are down together with those that listen for the writer in vain. They count only if every
    /// group has a write quorum of working nodes, so that another writer could do better.
    pub(crate) fn data_path_of_all_groups(&self, volume: &VolumeRecord) -> DataPath {
        let first = self.data_path(volume);
        let (mut all, reach) = (first, self.reaches(volume));
        for group in volume.groups.iter() {
            let slots: Vec<Reach> = (0..group.members.len())
                .map(|slot| holders(group, slot).map(&reach))
                .filter_map(|holders| holders.reduce(Reach::and))
                .collect();
            if !quorum::can_write(slots.iter().filter(|slot| slot.works).count()) {
                return first;
            }
            let missed = quorum::reached_by_blocking_set(slots.iter().map(|slot| slot.missed));
            all.awaited = all.awaited.max(missed.unwrap_or_default());
            all.reached = all.reached.min(slots.iter().filter(|slot| slot.connected).count());
        }
        all
    }

    /// [`DataPath::cut_off`]; zero unless every group has a write quorum of working nodes.
    ///
    /// The writer may no longer hear the control plane, so only what bounds its lease counts (`volume` D300). A node that
    /// is down here may still answer it, and it may know neither a joining node nor the newest group.
    pub(crate) fn cut_off(&self, volume: &VolumeRecord) -> Duration {
        let has_heard = |node| {
            let heard = self.nodes.get(&node).and_then(|told| told.writers.get(&volume.id));
            heard.is_some_and(|heard| heard.epoch == volume.epoch)
        };
        let (mut longest, reach) = (Duration::ZERO, self.reaches(volume));
        for (index, group) in volume.groups.iter().enumerate() {
            let members = group.members.iter().map(|it| (it.node, reach(it.node)));
            let members: Vec<_> = members.collect();
            if !quorum::can_write(members.iter().filter(|(_, reach)| reach.works).count()) {
                return Duration::ZERO;
            }
            let is_known = index + 1 < volume.groups.len();
            let missed = members.iter().map(|(node, reach)| {
                let counts = reach.works && (is_known || has_heard(*node));
                if counts { reach.missed } else { Duration::ZERO }
            });
            longest = longest.max(quorum::reached_by_blocking_set(missed).unwrap_or_default());
        }
        longest
    }

    /// [`Heartbeats::reach`], worked out once for each node of a large volume.
    fn reaches<'a>(&'a self, volume: &'a VolumeRecord) -> impl Fn(NodeId) -> Reach + 'a {
        let nodes = self.nodes.keys().filter(|_| volume.groups.len() > self.nodes.len());
        let known: HashMap<_, _> = nodes.map(|node| (*node, self.reach(volume, *node))).collect();
        move |node| known.get(&node).copied().unwrap_or_else(|| self.reach(volume, node))
    }

    fn reach(&self, volume: &VolumeRecord, node: NodeId) -> Reach {
        let opened = self.opened.get(&volume.id).copied().unwrap_or(BEFORE);
        let told = self.nodes.get(&node);
        let Some(told) = told.filter(|told| told.listens && self.now - told.last < TOLD_WITHIN)
        else {
            let since = told.map_or(BEFORE, |told| told.listened_at).max(opened);
            return Reach { works: false, connected: false, missed: self.now - since };
        };
        let listened = told.last.saturating_sub(told.listens_since.max(opened));
        let heard = told.writers.get(&volume.id).filter(|heard| heard.epoch == volume.epoch);
        Reach {
            works: true,
            connected: heard.is_some_and(|heard| heard.connected),
            missed: told.silent(volume.id, volume.epoch).min(listened),
        }
    }

    /// For how long something has lasted at three places of the first group. One holder speaks for a place, since
    /// both must hear a writer to confirm its epoch (`compute` D35). None where that is not known.
    fn at_three_places(
        &self,
        volume: &VolumeRecord,
        lasted: &dyn Fn(&Told) -> Duration,
    ) -> Duration {
        let Some(group) = volume.groups.first() else { return Duration::ZERO };
        let at_place = |place: usize| {
            let told = holders(group, place).filter_map(|node| self.nodes.get(&node));
            let lately = told.filter(|told| self.now - told.last < TOLD_WITHIN);
            lately.map(lasted).max().unwrap_or_default()
        };
        quorum::reached_by_blocking_set((0..group.members.len()).map(at_place)).unwrap_or_default()
    }

    /// Who was last told to take over a volume.
    pub(crate) fn ordered(&self, volume: VolumeId) -> Option<Ordered<'_>> {
        let (to, epoch, at) = self.ordered.get(&volume)?;
        Some(Ordered { to, epoch: *epoch, ago: self.now.saturating_sub(*at) })
    }

    /// What an instance is to do.
    pub(crate) fn order(&self, instance: &str) -> Option<Order> {
        self.orders.get(instance).copied()
    }

    /// Puts these orders in the place of those before; whether they are others.
    pub(crate) fn give(&mut self, orders: BTreeMap<String, (VolumeId, Order)>) -> bool {
        for (to, (volume, order)) in &orders {
            let Order::TakeOver { epoch } = *order else { continue };
            let before = self.ordered.get(volume);
            if before.is_none_or(|(told, from, _)| (told, *from) != (to, epoch)) {
                self.ordered.insert(*volume, (to.clone(), epoch, self.now));
            }
        }
        let orders = orders.into_iter().map(|(to, (_, order))| (to, order)).collect();
        let changed = self.orders != orders;
        self.orders = orders;
        changed
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::{VOLUME, volume};

    /// For how long three places have not heard the writer, after nodes told this long ago (ms) that they had not
    /// for so long (ms); one that names no writer says `None`.
    fn silent(told: &[(&str, u64, Option<u64>)]) -> u64 {
        let mut heartbeats = Heartbeats::new(Instant::now());
        let begun = heartbeats.now;
        for (node, ago, heard) in told {
            heartbeats.now = begun + Duration::from_millis(3_000 - ago);
            let one = |heard_ms_ago| WriterHeard {
                volume: VOLUME,
                epoch: 5,
                heard_ms_ago,
                connected: true,
            };
            let heard: Vec<_> = heard.iter().copied().map(one).collect();
            heartbeats.told(node.parse().expect("valid"), &heard, true);
        }
        heartbeats.now = begun + Duration::from_millis(3_000);
        u64::try_from(heartbeats.data_path(&volume()).silent.as_millis()).expect("short")
    }

    #[test]
    fn a_writer_is_silent_when_three_places_say_so_whatever_the_others_hear() {
        let quiet = |node| (node, 900, Some(8_000));
        assert_eq!(silent(&[quiet("a1"), quiet("b1")]), 0, "four others may hear it");
        assert_eq!(silent(&[quiet("a1"), quiet("b1"), quiet("c1")]), 8_000, "before we listened");
        let hears = ("c1", 900, Some(10));
        assert_eq!(silent(&[quiet("a1"), quiet("b1"), hears]), 10);
        assert_eq!(silent(&[quiet("a1"), quiet("b1"), hears, ("c2", 0, Some(2_000))]), 2_000);
    }

    #[test]
    fn a_writer_is_awaited_only_while_nodes_listen_are_heard_and_its_epoch_exists() {
        let mut heartbeats = Heartbeats::new(Instant::now());
        let after = |heartbeats: &mut Heartbeats, seconds, listens| {
            heartbeats.now += Duration::from_secs(seconds);
            for node in ["a1", "b1", "c1"] {
                heartbeats.told(node.parse().expect("valid"), &[], listens);
            }
            heartbeats.data_path(&volume()).awaited.as_secs()
        };
        for (seconds, listens, awaited) in
            [(0, true, 0), (2, true, 2), (1, false, 0), (1, true, 1), (3, true, 0), (2, true, 2)]
        {
            assert_eq!(after(&mut heartbeats, seconds, listens), awaited);
        }
        heartbeats.opened(VOLUME);
        assert_eq!(after(&mut heartbeats, 1, true), 1);
    }

    #[test]
    fn what_a_node_said_long_ago_or_before_it_began_anew_counts_for_nothing() {
        let quiet = [("a1", 900, Some(8_000)), ("b1", 900, Some(8_000))];
        let with = |more| silent(&[quiet.as_slice(), more].concat());
        assert_eq!(with(&[("c1", 2_500, Some(8_000))]), 0, "it may be cut off from here only");
        assert_eq!(with(&[("c1", 900, None)]), 0);
        assert_eq!(with(&[("c1", 900, None), ("c1", 100, None)]), 800);
    }
}
