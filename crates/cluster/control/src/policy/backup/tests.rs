//! Assignments, standbys and moves, with nodes that report every half second.

use registry::{BackupClaim, BackupHeartbeat};

use super::*;

#[test]
fn volumes_stay_where_they_run_are_spread_and_move_from_silent_nodes() {
    let (start, [one, two]) = (Instant::now(), [VolumeId(1), VolumeId(2)]);
    let mut archivers = Archivers::new(start);
    let mut beat = |node: &str, running: &[VolumeId], second: u64| {
        let node = node.parse().expect("a name");
        let running = running.iter().map(|volume| ArchiverStatus::new(*volume, node));
        let beat = BackupHeartbeat { node, archivers: running.collect() };
        archivers.heartbeat(
            BackupReport::new(beat),
            &[one, two],
            start + Duration::from_secs(second),
        )
    };
    assert_eq!(beat("a1", &[], 0), [], "a new leader first waits for reports");
    assert_eq!(beat("b1", &[two, VolumeId(9)], 1), [two]);
    assert_eq!(beat("b1", &[two], 2), [two]);
    assert_eq!(beat("a1", &[], 3), [one]);
    assert_eq!(beat("a1", &[one], 7), [one, two]);
    assert_eq!(beat("b1", &[two], 8), []);
}

fn report(node: &str, format: u32, generation: Option<u64>) -> BackupReport {
    let node = node.parse().expect("a name");
    let mut status = ArchiverStatus::new(VolumeId(1), node);
    status.claim = generation.map(|generation| BackupClaim::new("s3://b".to_owned(), generation));
    let mut report = BackupReport::new(BackupHeartbeat { node, archivers: vec![status] });
    report.format = format;
    report
}

#[test]
fn an_older_node_holds_back_the_format_and_hands_its_volumes_to_a_newer_one() {
    let (start, volumes) = (Instant::now(), [VolumeId(1)]);
    let (mut archivers, at) = (Archivers::new(start), |second| start + Duration::from_secs(second));
    assert_eq!(archivers.heartbeat(report("a1", 0, None), &volumes, at(3)), volumes);
    assert_eq!(archivers.heartbeat(report("b1", 2, None), &volumes, at(4)), volumes);
    assert_eq!(archivers.heartbeat(report("a1", 0, None), &volumes, at(5)), []);
    assert_eq!(archivers.heartbeat(report("c1", 3, None), &volumes, at(6)), volumes);
    assert_eq!(archivers.heartbeat(report("b1", 2, None), &volumes, at(7)), []);
    archivers.heartbeat(report("b1", 2, None), &volumes, at(100));
    assert_eq!([100, 200, 300].map(|second| archivers.format(at(second))), [0, 2, 3]);
}

#[test]
fn a_restart_is_ordered_until_the_archiver_reports_another_claim() {
    let (now, mut request) = (Instant::now(), BackupRequest::default());
    let mut archivers = Archivers::new(now);
    archivers.heartbeat(report("a1", 2, Some(7)), &[VolumeId(1)], now);
    (request.volume, request.restart) = (VolumeId(1), true);
    archivers.request(&request);
    for (generation, is_ordered) in [(Some(7), true), (None, true), (Some(1), false)] {
        archivers.heartbeat(report("a1", 2, generation), &[VolumeId(1)], now);
        assert_eq!(archivers.orders("a1".parse().expect("a name"))[0].restart, is_ordered);
    }
}

const VOLUME: VolumeId = VolumeId(1);

/// Six nodes that do as they are told.
struct Fleet {
    archivers: Archivers,
    now: Instant,
    volumes: Vec<VolumeId>,
    /// The nodes that run, and each one's workers: whether it stands by, and its status.
    nodes: BTreeMap<NodeId, BTreeMap<VolumeId, (bool, ArchiverStatus)>>,
    /// The nodes whose uploads fail, and those whose probes do too.
    failing: Vec<NodeId>,
    cut_off: Vec<NodeId>,
    /// Whether the nodes have dropped the log that the bucket lacks.
    is_forgotten: bool,
    moves: usize,
}

impl Fleet {
    fn new(volumes: u8) -> Fleet {
        let names = ["a1", "a2", "b1", "b2", "c1", "c2"].map(|name| name.parse().expect("a name"));
        let mut fleet = Fleet {
            archivers: Archivers::new(Instant::now()),
            now: Instant::now(),
            volumes: (1..=volumes).map(|id| VolumeId(id.into())).collect(),
            nodes: names.map(|node| (node, BTreeMap::new())).into(),
            failing: Vec::new(),
            cut_off: Vec::new(),
            is_forgotten: false,
            moves: 0,
        };
        fleet.elect();
        fleet.run(5);
        fleet
    }

    fn elect(&mut self) {
        self.archivers = Archivers::new(self.now);
        let zone = |node: &NodeId| (*node, node.as_str()[..1].parse().expect("a zone"));
        self.archivers.set_zones(self.nodes.keys().map(zone).collect());
    }

    fn run(&mut self, seconds: u64) {
        for _ in 0..2 * seconds {
            self.now += Duration::from_millis(500);
            let nodes: Vec<NodeId> = self.nodes.keys().copied().collect();
            nodes.into_iter().for_each(|node| self.beat(node));
        }
    }

    fn beat(&mut self, node: NodeId) {
        let workers = self.nodes.get_mut(&node).expect("it runs");
        let statuses = |stands_by: bool| {
            workers
                .values()
                .filter(|worker| worker.0 == stands_by)
                .map(|worker| worker.1.clone())
                .collect()
        };
        let mut report = BackupReport::new(BackupHeartbeat { node, archivers: statuses(false) });
        report.standbys = statuses(true);
        let own = self.archivers.heartbeat(report, &self.volumes, self.now);
        for order in self.archivers.orders(node) {
            let (volume, known) = (order.volume, workers.remove(&order.volume));
            let is_archiver = own.contains(&volume);
            assert!(!(is_archiver && order.stand_by), "{node} has both roles");
            if !is_archiver && !order.stand_by {
                continue;
            }
            self.moves += usize::from(is_archiver && known.as_ref().is_some_and(|known| known.0));
            let mut status = known.map_or(ArchiverStatus::new(volume, node), |known| known.1);
            let reaches = !self.cut_off.contains(&node);
            let uploads = is_archiver && reaches && !self.failing.contains(&node);
            status.held_from_lsn = status.held_from_lsn.or((!self.is_forgotten).then_some(100));
            status.archived_lsn = uploads.then_some(100);
            status.reaches_bucket =
                if is_archiver { Some(uploads) } else { order.probe.then_some(reaches) };
            workers.insert(volume, (order.stand_by, status));
        }
    }

    fn archiver(&self) -> &ArchiverStatus {
        &self.archivers.assigned[&VOLUME]
    }

    fn standbys(&self) -> Vec<NodeId> {
        self.archivers.standbys[&VOLUME].nodes().collect()
    }

    /// No node reaches the bucket, for longer than they keep their log.
    fn begin_outage(&mut self) {
        self.cut_off = self.nodes.keys().copied().collect();
        self.run(5);
        self.is_forgotten = true;
    }
}

#[test]
fn in_an_outage_each_zone_holds_the_log_and_nothing_moves() {
    let mut fleet = Fleet::new(1);
    assert_eq!(fleet.standbys(), []);
    fleet.begin_outage();
    let standbys = fleet.standbys();
    let holders = standbys.iter().chain([&fleet.archiver().node]);
    let mut zones: Vec<&str> = holders.map(|node| &node.as_str()[..1]).collect();
    zones.sort_unstable();
    assert_eq!(zones, ["a", "b", "c"]);
    fleet.run(2000);
    fleet.elect();
    fleet.run(20);
    assert!(standbys.iter().all(|node| fleet.standbys().contains(node)), "a new leader keeps them");
    fleet.cut_off.clear();
    fleet.run(15);
    assert_eq!((fleet.standbys(), fleet.moves), (vec![], 0));
}

#[test]
fn a_standby_takes_over_from_an_archiver_that_restarts_or_is_lost() {
    let mut fleet = Fleet::new(1);
    fleet.begin_outage();
    let (first, standbys) = (fleet.archiver().node, fleet.standbys());
    fleet.nodes.insert(first, BTreeMap::new());
    fleet.beat(first);
    let second = fleet.archiver().node;
    assert!(standbys.contains(&second), "the first report after a restart moves the volume");
    fleet.run(5);
    fleet.nodes.remove(&second);
    fleet.run(10);
    assert!(standbys.contains(&fleet.archiver().node));
    assert_eq!((fleet.archiver().held_from_lsn, fleet.moves), (Some(100), 2));
}

#[test]
fn a_node_that_cannot_reach_the_bucket_loses_its_volume_to_one_that_has_the_log() {
    let mut fleet = Fleet::new(1);
    let first = fleet.archiver().node;
    fleet.cut_off = vec![first];
    fleet.run(5);
    assert_eq!(fleet.archiver().node, first, "a short failure moves nothing");
    fleet.is_forgotten = true;
    fleet.run(30);
    assert_ne!(fleet.archiver().node, first);
    assert_eq!(
        (fleet.archiver().held_from_lsn, fleet.moves, fleet.standbys()),
        (Some(100), 1, vec![])
    );
}

#[test]
fn a_move_that_makes_a_gap_is_the_last_resort() {
    let mut fleet = Fleet::new(1);
    (fleet.cut_off, fleet.is_forgotten) = (vec![fleet.archiver().node], true);
    fleet.run(890);
    assert_eq!(fleet.moves, 0);
    fleet.run(20);
    assert_eq!(fleet.moves, 1);
}

#[test]
fn moves_that_do_not_help_become_rare() {
    let mut fleet = Fleet::new(1);
    fleet.failing = fleet.nodes.keys().copied().collect();
    fleet.run(3600);
    assert!((1..=9).contains(&fleet.moves), "{}", fleet.moves);
}

#[test]
fn nodes_that_come_back_get_their_share_unless_they_cannot_reach_the_bucket() {
    let mut fleet = Fleet::new(12);
    let loads = |fleet: &Fleet| -> Vec<usize> {
        let statuses = fleet.archivers.statuses();
        let load = |node| statuses.iter().filter(|status| status.node == node).count();
        fleet.nodes.keys().copied().map(load).collect()
    };
    let away: Vec<NodeId> = fleet.nodes.keys().copied().take(2).collect();
    fleet.nodes.retain(|node, _| !away.contains(node));
    fleet.run(30);
    assert_eq!(loads(&fleet).iter().sum::<usize>(), 12);
    fleet.nodes.extend(away.iter().map(|node| (*node, BTreeMap::new())));
    fleet.run(200);
    assert_eq!(loads(&fleet), [2; 6]);
    fleet.cut_off = vec![away[0]];
    fleet.run(200);
    let (settled, moves) = (loads(&fleet), fleet.moves);
    fleet.run(1000);
    assert_eq!((settled[0], loads(&fleet), fleet.moves), (0, settled.clone(), moves));
}

#[test]
fn a_new_leader_names_the_format_only_when_every_node_has_had_time_to_report() {
    let mut fleet = Fleet::new(1);
    fleet.elect();
    fleet.nodes.pop_first();
    fleet.run(4);
    assert_eq!(fleet.archivers.format(fleet.now), 0);
    fleet.run(4);
    assert_eq!(fleet.archivers.format(fleet.now), BACKUP_FORMAT);
}
