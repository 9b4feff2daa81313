//! Role changes in a global database, simulated: the real state machine in every region, with messages that are late,
//! repeated or lost, control planes that restart between any two steps, and writers, sources and followers that act
//! on what they heard last. `SIXFOLD_GLOBAL_SEEDS` sets the number of runs.

use std::collections::{BTreeMap, BTreeSet};

use control::roles::{Facts, Membership, Next, Peer, Phase, check_config};
use registry::{EngineVersion, GlobalConfig, ProblemCode, Region, RegionState, Term};
use types::{ClusterId, Lsn, VolumeId};

const NAMES: [&str; 3] = ["east", "west", "north"];

/// A commit, and the one before it.
type Commit = (u64, u64);

/// What holds a volume's newest epoch.
#[derive(Clone, Debug, PartialEq)]
enum Holder {
    Nobody,
    Writer,
    /// With its generation, and the term that it follows if it appends.
    Follower(u64, Option<String>),
}

struct Site {
    record: Membership,
    /// What its control plane has in memory.
    facts: Facts,
    log: Vec<Commit>,
    seeded: bool,
    holder: Holder,
    /// The term in which its node serves the log, as that node last heard.
    serves: Option<String>,
    /// Whether it wrote its log's last commit itself.
    has_written: bool,
    kept: Vec<Commit>,
    is_cut_off: bool,
    /// Whether its control plane is down. Its writer, source and follower go on.
    is_down: bool,
}

#[derive(Clone)]
enum Message {
    Sync { from: usize, to: usize, peer: Box<Peer> },
    Report { to: usize, generation: u64, end: Lsn },
}

#[derive(Default)]
struct Counts {
    switchovers: u64,
    cancelled: u64,
    failovers: u64,
    decided: u64,
    replaced: u64,
    /// Rejoins without copying, from before the fork and from exactly there.
    behind: u64,
    at_fork: u64,
    /// Replaced volumes of regions that were secondaries and ahead of the new primary.
    ahead: u64,
}

struct World<'a> {
    random: u64,
    sites: Vec<Site>,
    network: Vec<Message>,
    /// Every commit is acknowledged.
    commits: u64,
    terms: u64,
    has_failed_over: bool,
    counts: &'a mut Counts,
}

fn member(at: usize) -> Region {
    let (name, cluster) = (NAMES[at].to_owned(), ClusterId(at as u128));
    Region { control: name.clone(), cluster, volume: "main".into(), membership: name.clone(), name }
}

fn config() -> GlobalConfig {
    GlobalConfig {
        id: "1".into(),
        name: "main".into(),
        engine: EngineVersion::default(),
        group_bytes: 1 << 20,
        limit_bytes: None,
        revision: 1,
        regions: (0..NAMES.len()).map(member).collect(),
        terms: vec![Term { number: 1, id: "t0".into(), primary: "east".into(), begins: Lsn(0) }],
        overruled: Vec::new(),
        rpo_limit_ms: None,
        simulated_latency_ms: 0,
    }
}

impl Site {
    fn new(at: usize) -> Site {
        let phase = if at == 0 { Phase::Primary } else { Phase::Following };
        Site {
            record: Membership::new(config(), member(at), VolumeId(0), phase),
            facts: Facts::default(),
            log: Vec::new(),
            seeded: at == 0,
            holder: Holder::Nobody,
            serves: None,
            has_written: false,
            kept: Vec::new(),
            is_cut_off: false,
            is_down: false,
        }
    }

    fn end(&self) -> Lsn {
        Lsn(self.log.len() as u64)
    }

    fn facts(&self) -> Facts {
        Facts { seeded: self.seeded, ..self.facts.clone() }
    }

    /// Through its text, as the control store keeps it.
    fn store(&mut self, next: &Membership) {
        if next.generation != self.record.generation {
            (self.facts.end, self.facts.timed_out) = (None, false);
        }
        self.record = next.clone();
        if next.generation.is_multiple_of(8) {
            self.record = serde_json::from_str(&serde_json::to_string(next).expect("JSON"))
                .expect("a record");
            assert_eq!(self.record, *next);
        }
    }
}

impl World<'_> {
    fn new(seed: u64, counts: &mut Counts) -> World<'_> {
        let sites = (0..NAMES.len()).map(Site::new).collect();
        let (network, has_failed_over) = (Vec::new(), false);
        World { random: seed, sites, network, commits: 0, terms: 0, has_failed_over, counts }
    }

    /// A number below `bound`, by SplitMix64.
    fn below(&mut self, bound: usize) -> usize {
        self.random = self.random.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let z = (self.random ^ self.random >> 30).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let z = (z ^ z >> 27).wrapping_mul(0x94d0_49bb_1331_11eb);
        (z ^ z >> 31) as usize % bound
    }

    /// What happens without faults or operators.
    fn work(&mut self, writes: bool) {
        let (at, other) = (self.below(NAMES.len()), self.below(NAMES.len()));
        match self.below(12) {
            1 if writes => self.commit(at),
            2 | 3 => self.replicate(other, at),
            _ if self.sites[at].is_down => {}
            0 => self.open(at),
            4 => self.report(at),
            5 => self.sync(at, other),
            6..=8 => self.deliver(),
            9 => {
                let Site { record, serves, .. } = &mut self.sites[at];
                *serves = record.phase.sends().then(|| record.config.term_id().to_owned());
            }
            _ => self.advance(at),
        }
    }

    /// An instance or the follower opens the volume, if the control plane allows it.
    fn open(&mut self, at: usize) {
        let Site { record, holder, .. } = &mut self.sites[at];
        let term = (record.phase == Phase::Following).then(|| record.config.term_id().to_owned());
        match record.phase {
            Phase::Primary => *holder = Holder::Writer,
            Phase::Draining { .. } | Phase::Detached => {}
            _ => *holder = Holder::Follower(record.generation, term),
        }
    }

    fn commit(&mut self, at: usize) {
        let site = &mut self.sites[at];
        if site.holder == Holder::Writer {
            (self.commits, site.has_written) = (self.commits + 1, true);
            site.log.push((self.commits, site.log.last().map_or(0, |last| last.0)));
        }
    }

    /// A follower trusts positions alone, so a fork that the terms have missed breaks its chain.
    fn replicate(&mut self, from: usize, to: usize) {
        let (source, site) = (&self.sites[from], &self.sites[to]);
        let Holder::Follower(generation, term @ Some(_)) = &site.holder else { return };
        if from == to || source.is_cut_off || site.is_cut_off || source.serves != *term {
            return;
        }
        let is_current = *generation == site.record.generation;
        let next = source.log.iter().skip(site.log.len()).copied();
        let next: Vec<Commit> = next.take(if site.seeded { 3 } else { usize::MAX }).collect();
        let site = &mut self.sites[to];
        if site.seeded || is_current {
            site.seeded = true;
            for commit in next {
                assert_eq!(
                    commit.1,
                    site.log.last().map_or(0, |last| last.0),
                    "the log has forked"
                );
                site.log.push(commit);
                site.has_written = false;
            }
        }
    }

    fn report(&mut self, to: usize) {
        if let Holder::Follower(generation, _) = self.sites[to].holder {
            self.network.push(Message::Report { to, generation, end: self.sites[to].end() });
        }
    }

    fn sync(&mut self, from: usize, to: usize) {
        let site = &self.sites[from];
        if from != to && !site.is_cut_off && !self.sites[to].is_cut_off {
            let peer = Box::new(Peer {
                config: site.record.config.clone(),
                state: site.record.state(site.seeded),
                position: site.facts.end,
                lag_bytes: Some(0),
                is_current: true,
                is_reachable: true,
            });
            self.network.push(Message::Sync { from, to, peer });
        }
    }

    fn deliver(&mut self) {
        if self.network.is_empty() {
            return;
        }
        let at = self.below(self.network.len());
        match self.network.swap_remove(at) {
            Message::Report { to, .. } | Message::Sync { to, .. } if self.sites[to].is_down => {}
            Message::Report { to, generation, end } => {
                let site = &mut self.sites[to];
                if generation == site.record.generation {
                    site.facts.end = Some(end);
                }
            }
            Message::Sync { from, to, peer } => {
                let site = &mut self.sites[to];
                if let Some(next) = site.record.learn(&peer.config, site.seeded) {
                    site.store(&next);
                }
                site.facts.peers.insert(NAMES[from].to_owned(), *peer);
            }
        }
    }

    fn advance(&mut self, at: usize) {
        self.terms += 1;
        let site = &mut self.sites[at];
        // It is fenced when its time is up, whether or not it has stopped.
        site.facts.writer_stopped = true;
        match site.record.advance(&site.facts(), &format!("t{}", self.terms)) {
            Some(Next::Store(next)) => {
                match (&site.record.phase, &next.phase) {
                    (Phase::Sealing { .. }, Phase::Following) => self.counts.switchovers += 1,
                    (Phase::Sealing { .. }, Phase::Primary) => self.counts.cancelled += 1,
                    (Phase::Promoting { overrules, .. }, _) => {
                        self.counts.failovers += 1;
                        self.counts.decided += u64::from(!overrules.is_empty());
                    }
                    (Phase::Rejoining { fork }, Phase::Following) => {
                        self.counts.behind += u64::from(site.end() < *fork);
                        self.counts.at_fork += u64::from(site.end() == *fork);
                    }
                    _ => {}
                }
                site.store(&next);
            }
            Some(Next::Replace { fork, end }) => {
                assert!(self.has_failed_over, "a switchover has left commits behind");
                assert!(fork < end && end == site.end(), "the end was not final");
                self.counts.replaced += 1;
                self.counts.ahead += u64::from(!site.has_written);
                site.kept.append(&mut site.log);
                (site.seeded, site.holder, site.serves) = (false, Holder::Nobody, None);
                site.store(&site.record.with_empty(VolumeId(self.terms.into())));
            }
            None => {}
        }
    }

    fn fail_over(&mut self, at: usize) {
        let site = &mut self.sites[at];
        if let Ok(next) = site.record.fail_over(&site.facts()) {
            self.has_failed_over = true;
            site.store(&next);
        }
    }

    fn disturb(&mut self, with_failovers: bool) {
        let (at, other) = (self.below(NAMES.len()), self.below(NAMES.len()));
        let (action, lost) = (self.below(20), self.below(self.network.len().max(1)));
        let site = &mut self.sites[at];
        match action {
            0..=7 => {
                if let Ok(next) = site.record.switch_over(NAMES[other], &site.facts()) {
                    site.store(&next);
                }
            }
            8 | 9 => site.facts = Facts::default(),
            10 => site.facts.timed_out = true,
            11 => site.is_cut_off = true,
            12..=14 => site.is_cut_off = false,
            15 => site.holder = Holder::Nobody,
            16 => self.network.extend(self.network.get(lost).cloned()),
            17 if !self.network.is_empty() => drop(self.network.swap_remove(lost)),
            18 | 19 if with_failovers => self.fail_over(at),
            _ => {}
        }
    }

    /// Works under load, and checks every step, until a condition holds.
    fn work_until(&mut self, mut is_done: impl FnMut(&World<'_>) -> bool) {
        for _ in 0..100_000 {
            if is_done(self) {
                return;
            }
            self.work(true);
            self.check();
        }
        panic!("nothing happens");
    }

    /// Without a failover there is at most one writer, and it has every commit.
    fn check(&self) {
        let mut writers = self.sites.iter().filter(|site| site.holder == Holder::Writer);
        if let Some(writer) = writers.next().filter(|_| !self.has_failed_over) {
            assert!(writers.next().is_none(), "two regions write");
            assert_eq!(writer.log.len() as u64, self.commits, "a commit is lost");
        }
    }

    fn is_settled(&self) -> bool {
        let primary = self.sites.iter().find(|site| site.record.phase == Phase::Primary);
        primary.is_some_and(|primary| {
            self.sites.iter().all(|site| {
                let follows = site.record.state(site.seeded) == RegionState::Secondary;
                let is_same =
                    site.record.config == primary.record.config && site.log == primary.log;
                is_same && (follows || std::ptr::eq(site, primary))
            })
        })
    }

    /// Faults end, and an operator decides any conflict.
    fn settle(&mut self) {
        self.sites.iter_mut().for_each(|site| site.is_cut_off = false);
        for round in 0..40 {
            (0..600).for_each(|_| self.work(false));
            if self.is_settled() {
                return;
            }
            // A target that has diverged never confirms.
            self.sites.iter_mut().for_each(|site| site.facts.timed_out = round % 4 == 3);
            let primaries = self.sites.iter().map(|site| site.record.phase == Phase::Primary);
            let first = primaries.clone().position(|is| is);
            let seeded = self.sites.iter().position(|site| site.seeded);
            if let Some(at) = first.or(seeded).filter(|_| self.has_failed_over && round % 4 == 1) {
                self.fail_over(at);
            }
        }
        let records: Vec<_> = self.sites.iter().map(|site| &site.record).collect();
        panic!("the regions do not converge: {records:#?}");
    }
}

fn run(seed: u64, with_failovers: bool, counts: &mut Counts) {
    let mut world = World::new(seed, counts);
    for _ in 0..3_000 {
        if world.below(25) == 0 {
            world.disturb(with_failovers);
        }
        world.work(true);
        world.check();
    }
    world.settle();
    let everywhere = world.sites.iter().flat_map(|site| site.log.iter().chain(&site.kept));
    let found: BTreeSet<u64> = everywhere.map(|commit| commit.0).collect();
    assert_eq!(found.len() as u64, world.commits, "a commit is neither in the database nor kept");
}

fn runs(with_failovers: bool) -> Counts {
    let seeds =
        std::env::var("SIXFOLD_GLOBAL_SEEDS").map_or(150, |seeds| seeds.parse().expect("a number"));
    let mut counts = Counts::default();
    for seed in 0..seeds {
        println!("seed {seed}");
        run(seed, with_failovers, &mut counts);
    }
    counts
}

#[test]
fn switchovers_lose_nothing_and_never_leave_two_writers() {
    let Counts { switchovers, cancelled, replaced, .. } = runs(false);
    assert!(switchovers > 100 && cancelled > 5, "{switchovers} done, {cancelled} cancelled");
    assert_eq!(replaced, 0);
}

/// The durable steps are east's `Draining`, `Sealing` and `Following`, then west's `Rejoining` and `Primary`. Returns
/// the primary in the end.
fn crash_in_switchover(seed: u64, step: u64, victim: usize, times_out: bool) -> usize {
    let mut counts = Counts::default();
    let mut world = World::new(seed, &mut counts);
    let begin =
        |world: &World<'_>| world.sites[0].record.switch_over("west", &world.sites[0].facts());
    world.work_until(|world| world.commits > 5 && begin(world).is_ok());
    let draining = begin(&world).expect("west is ready");
    world.sites[0].store(&draining);
    let steps =
        |world: &World<'_>| world.sites[0].record.generation + world.sites[1].record.generation;
    let last = steps(&world) + step;
    world.work_until(|world| steps(world) == last);

    (world.sites[victim].facts, world.sites[victim].is_down) = (Facts::default(), true);
    world.sites[0].facts.timed_out = times_out;
    let mut down_for = 0..world.below(600);
    world.work_until(|_| down_for.next().is_none());
    world.sites[victim].is_down = false;

    let writer = |world: &World<'_>| {
        let writes = |of: &Site| of.record.phase == Phase::Primary && of.holder == Holder::Writer;
        world.sites.iter().position(writes)
    };
    world.work_until(|world| writer(world).is_some());
    world.settle();
    world.check();
    writer(&world).expect("a region writes")
}

#[test]
fn a_switchover_survives_a_crash_of_either_control_plane_after_every_step() {
    for (seed, step) in (0..20).flat_map(|seed| (0..5).map(move |step| (seed, step))) {
        for (victim, times_out) in [(0, false), (1, false), (0, true), (1, true)] {
            let case = format!("seed {seed}, step {step}, {}, timeout {times_out}", NAMES[victim]);
            println!("{case}");
            // It can be cancelled only before east has stored the new term.
            let expected = usize::from(!times_out || step >= 2);
            assert_eq!(crash_in_switchover(seed, step, victim, times_out), expected, "{case}");
        }
    }
}

#[test]
fn after_failovers_the_regions_converge_and_every_commit_is_kept_somewhere() {
    let Counts { failovers, decided, replaced, behind, at_fork, ahead, .. } = runs(true);
    let seen = [failovers, decided, replaced, behind, at_fork, ahead];
    assert!(seen.iter().all(|count| *count > 20), "{seen:?}");
}

#[test]
fn a_change_that_cannot_be_made_is_refused_with_its_reason() {
    let (primary, secondary) = (Site::new(0).record, Site::new(1).record);
    let west = |state, lag_bytes| {
        let config = config();
        let peer =
            Peer { config, state, position: None, lag_bytes, is_current: true, is_reachable: true };
        Facts {
            seeded: true,
            peers: BTreeMap::from([("west".to_owned(), peer)]),
            ..Facts::default()
        }
    };
    let current = west(RegionState::Secondary, Some(0));
    let draining = primary.switch_over("west", &current).unwrap();
    assert_eq!(draining.switch_over("west", &current).unwrap(), draining);
    let other = |name: &str, cluster| Region {
        name: name.into(),
        cluster: ClusterId(cluster),
        ..member(1)
    };
    let full = (3..6).fold(primary.clone(), |record, at| {
        record.add_region(other(&format!("r{at}"), at)).unwrap()
    });
    let promoting = Facts { promoting: Some("north".to_owned()), ..current.clone() };
    let mut diverged = current.clone();
    diverged.peers.values_mut().for_each(|peer| peer.config.terms[0].id = "other".into());
    let refusals = [
        (primary.switch_over("west", &promoting), ProblemCode::InUse, "failover to north"),
        (secondary.fail_over(&promoting), ProblemCode::InUse, "failover to north"),
        (primary.switch_over("west", &diverged), ProblemCode::Mismatch, "have diverged"),
        (primary.switch_over("south", &current), ProblemCode::NotFound, "east, west, north"),
        (primary.switch_over("east", &current), ProblemCode::Invalid, "already the primary"),
        (primary.switch_over("north", &current), ProblemCode::NotReady, "unreachable"),
        (
            primary.switch_over("west", &west(RegionState::Seeding, None)),
            ProblemCode::NotReady,
            "seeding",
        ),
        (
            primary.switch_over("west", &west(RegionState::Secondary, Some(1 << 30))),
            ProblemCode::NotReady,
            "behind",
        ),
        (secondary.switch_over("north", &current), ProblemCode::Changed, "ask region east"),
        (draining.switch_over("north", &current), ProblemCode::InUse, "switchover to west"),
        (draining.remove_region("north"), ProblemCode::InUse, "switchover to west"),
        (draining.fail_over(&current), ProblemCode::InUse, "switchover to west"),
        (secondary.fail_over(&Facts::default()), ProblemCode::Invalid, "still seeding"),
        (primary.remove_region("east"), ProblemCode::Invalid, "is the primary"),
        (primary.add_region(other("south", 1)), ProblemCode::Invalid, "already region west"),
        (primary.add_region(other("west", 9)), ProblemCode::Invalid, "another cluster"),
        (primary.add_region(other("Far away", 9)), ProblemCode::Invalid, "not a valid region name"),
        (full.add_region(other("south", 9)), ProblemCode::Invalid, "at most 5"),
        (primary.configure(Some(10), 0), ProblemCode::Invalid, "at least 2s"),
    ];
    for (outcome, code, reason) in refusals {
        let problem = outcome.unwrap_err();
        assert!(problem.code == code && problem.message.contains(reason), "{problem:?}: {reason}");
    }
}

#[test]
fn an_impossible_configuration_from_another_region_is_refused() {
    let changes: [fn(&mut GlobalConfig); 7] = [
        |config| config.id = "../1".into(),
        |config| config.terms.clear(),
        |config| config.terms[0].number = u64::MAX,
        |config| config.revision = u64::MAX,
        |config| config.regions[1].name = "\n".into(),
        |config| config.regions = vec![member(0); 7],
        |config| config.simulated_latency_ms = 60_000,
    ];
    assert_eq!(check_config(&config()), Ok(()));
    for change in changes {
        let mut changed = config();
        change(&mut changed);
        assert!(check_config(&changed).is_err(), "{changed:?}");
    }
}
