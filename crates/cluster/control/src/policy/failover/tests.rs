//! Decisions as tables: a writer `w` in epoch 5, and replicas. A line of a scene is
//! `name role state epoch silent-ms tier replayed`.

use registry::InstanceHeartbeat;
use registry::fitness::Need;

use super::*;
use crate::fixtures::{self, VOLUME};
use crate::policy::fitness::tests::{library, locale, release, unmet};

fn volume(wish: Option<(&str, u64)>) -> VolumeRecord {
    let switch = wish.map(|(to, epoch)| SwitchRecord { to: to.to_owned(), epoch });
    VolumeRecord { switch, ..fixtures::volume() }
}

fn instance(line: &str) -> (InstanceHeartbeat, Duration) {
    let words: Vec<&str> = line.split_whitespace().collect();
    let [name, role, state, epoch, silent, tier, replayed] = words[..] else { panic!("{line}") };
    let role = if role == "writer" { InstanceRole::Writer } else { InstanceRole::Replica };
    let number = |text: &str| text.parse::<u64>().expect("a number");
    let beat = InstanceHeartbeat {
        state: state.to_owned(),
        epoch: number(epoch),
        tier: u8::try_from(number(tier)).expect("small"),
        replay_lsn: Some(Lsn(number(replayed))),
        vdl: Some(Lsn(1000)),
        ..InstanceHeartbeat::first(name.to_owned(), role, VOLUME)
    };
    (beat, Duration::from_millis(number(silent)))
}

/// `silent` milliseconds on the data path, nodes connected, nodes hung up on.
type Nodes = (u64, usize, usize);
const HEARD: Nodes = (100, 6, 0);

struct World {
    volume: VolumeRecord,
    instances: Vec<(InstanceHeartbeat, Duration)>,
    nodes: Nodes,
    ordered: Option<(&'static str, u64, u64)>,
    /// Milliseconds since the process that decides began.
    listened: u64,
    /// Milliseconds for which nodes have listened for the writer in vain.
    awaited: u64,
    /// The hold of the replicas whose name begins with `reports`.
    hold: Hold,
}

impl World {
    fn new(nodes: Nodes, instances: &[&str]) -> World {
        let instances = instances.iter().map(|line| instance(line)).collect();
        World {
            volume: volume(None),
            instances,
            nodes,
            ordered: None,
            listened: 60_000,
            awaited: 0,
            hold: holds::tests::of_report(),
        }
    }

    fn wishing(self, to: &str, epoch: u64) -> World {
        World { volume: volume(Some((to, epoch))), ..self }
    }

    fn ordered(self, to: &'static str, epoch: u64, ms_ago: u64) -> World {
        World { ordered: Some((to, epoch, ms_ago)), ..self }
    }

    fn scene(&self) -> Scene<'_> {
        let (silent, connected, hung_up) = self.nodes;
        let instances = self.instances.iter().map(|(beat, silent)| {
            let hold = beat.name.starts_with("reports").then_some(&self.hold);
            Seen { beat, silent: *silent, hold }
        });
        let ordered = self.ordered.map(|(to, epoch, ago)| Ordered {
            to,
            epoch,
            ago: Duration::from_millis(ago),
        });
        let silent = Duration::from_millis(silent);
        let awaited = Duration::from_millis(self.awaited);
        let nodes = DataPath {
            silent,
            awaited,
            cut_off: Duration::ZERO,
            connected,
            hung_up,
            reached: connected,
        };
        let (instances, listened) = (instances.collect(), Duration::from_millis(self.listened));
        let unmet = [
            ("no-locale", unmet(&[locale()])),
            ("no-library", unmet(&[library()])),
            ("like-writer", unmet(&[Need { writer_lacks: true, ..library() }])),
            ("_older", unmet(&[release()])),
        ];
        Scene {
            volume: &self.volume,
            instances,
            nodes,
            ordered,
            listened,
            unmet: unmet.into(),
            cluster: None,
        }
    }

    /// `name takes over`, `name retires`, `wish dropped`, or `-`.
    fn decided(&self) -> String {
        match decide(&self.scene()) {
            Step::Rest => "-".to_owned(),
            Step::Tell { to, order: Order::TakeOver { epoch: 5 }, .. } => {
                format!("{to} takes over")
            }
            Step::Tell { to, order: Order::Retire { epoch: 5 }, .. } => format!("{to} retires"),
            Step::Tell { order, .. } => panic!("{order:?} is for another epoch"),
            Step::GiveUp { .. } => "wish dropped".to_owned(),
        }
    }
}

const A: &str = "a replica ready 5 300 1 900";
const B: &str = "b replica ready 5 300 1 950";

const NO_LOCALE: &str = "no-locale replica ready 5 300 0 990";

#[test]
fn an_unfit_replica_takes_over_only_if_no_fit_instance_can() {
    const STOPPED: &str = "w writer stopped 5 100 0 0";
    const STARTING: &str = "a replica starting 5 300 1 0";
    for (instances, decided) in [
        (&[STOPPED, NO_LOCALE, A][..], "a takes over"),
        (&[STOPPED, NO_LOCALE, "reports replica ready 5 300 9 10"], "reports takes over"),
        (&["w writer idle 5 100 9 0", NO_LOCALE], "w takes over"),
        (&[STOPPED, NO_LOCALE, "no-library replica ready 5 300 9 10"], "no-library takes over"),
        (&[STOPPED, NO_LOCALE, STARTING], "-"),
        (&[STOPPED, NO_LOCALE], "no-locale takes over"),
        (&[STOPPED, "_older replica ready 5 300 1 990", A], "a takes over"),
        (&[STOPPED, "_older replica ready 5 300 0 990", A], "_older takes over"),
    ] {
        assert_eq!(World::new(HEARD, instances).decided(), decided, "{instances:?}");
    }
    let waited = World::new((30_000, 0, 6), &[STOPPED, NO_LOCALE, STARTING]);
    assert_eq!(waited.decided(), "no-locale takes over");
}

#[test]
fn a_switchover_to_an_unfit_replica_is_refused_unless_it_is_forced() {
    let switched = |replicas: &[&str], target: Option<&str>, force| {
        let world = World::new(HEARD, &[&["w writer ready 5 100 0 0"], replicas].concat());
        let wish = SwitchOver { target: target.map(str::to_owned) };
        switch(&world.scene(), &wish, force).map_or_else(|it| it.message, |(_, begun)| begun.to)
    };
    let refusal = "no-locale cannot be promoted, because on its host the locale sv_SE.UTF-8";
    assert_eq!(switched(&[NO_LOCALE, A], None, false), "a");
    assert!(switched(&[NO_LOCALE, A], Some("no-locale"), false).starts_with(refusal));
    assert!(switched(&[NO_LOCALE], None, false).starts_with(refusal));
    assert_eq!(switched(&[NO_LOCALE], None, true), "no-locale");
    assert_eq!(switched(&["like-writer replica ready 5 300 0 990"], None, false), "like-writer");
}

#[test]
fn a_replica_that_is_behind_takes_over_only_if_no_other_instance_can() {
    const REPORTS: &str = "reports replica ready 5 300 0 990";
    const STOPPED: &str = "w writer stopped 5 100 0 0";
    for (instances, decided) in [
        (&[STOPPED, REPORTS, A][..], "a takes over"),
        (&["w writer idle 5 100 9 0", REPORTS], "w takes over"),
        (&[STOPPED, REPORTS, "a replica ready 5 9000 1 900"], "reports takes over"),
        (&[STOPPED, REPORTS], "reports takes over"),
    ] {
        assert_eq!(World::new(HEARD, instances).decided(), decided, "{instances:?}");
    }
    let mut world = World::new(HEARD, &[STOPPED, REPORTS, A]).ordered("a", 5, 3_000);
    assert_eq!(world.decided(), "reports takes over", "the other was told in vain");
    (world.ordered, world.hold) = (None, Hold::default());
    assert_eq!(world.decided(), "reports takes over", "it has caught up, and has the lowest tier");

    let switched = |others: &[&str], target: Option<&str>| {
        let world = World::new(HEARD, &[&["w writer ready 5 100 0 0", REPORTS], others].concat());
        let wish = SwitchOver { target: target.map(str::to_owned) };
        switch(&world.scene(), &wish, false)
            .map_or_else(|refusal| refusal.message, |(_, begun)| begun.to)
    };
    assert_eq!(switched(&[A], None), "a");
    let idle = "i replica idle 5 300 1 0";
    for refusal in [switched(&[A], Some("reports")), switched(&[], None), switched(&[idle], None)] {
        assert!(refusal.contains("reports is 1m") && refusal.contains("a query"), "{refusal}");
    }
}

#[test]
fn a_writer_whose_last_heartbeat_was_a_replicas_is_not_its_own_successor() {
    let world = World::new(HEARD, &["w replica ready 4 100 0 999", A]);
    let begun = switch(&world.scene(), &SwitchOver { target: None }, false);
    assert_eq!(begun.map(|(_, begun)| begun.to).ok().as_deref(), Some("a"));
}

#[test]
fn a_writer_is_over_when_it_says_so_or_when_nobody_hears_it() {
    for (writer, nodes, decided) in [
        ("w writer ready 5 100 0 0", HEARD, "-"),
        // It is cut off from here, or stands still for a moment: the nodes hear it.
        ("w writer ready 5 60000 0 0", HEARD, "-"),
        // The nodes were cut off, or held up by their disks: it is heard here.
        ("w writer ready 5 100 0 0", (60_000, 6, 0), "-"),
        ("w writer ready 5 100 0 0", (60_000, 0, 6), "-"),
        ("w writer ready 5 2499 0 0", (60_000, 6, 0), "-"),
        ("w writer ready 5 2500 0 0", (2_099, 6, 0), "-"),
        ("w writer ready 5 2500 0 0", (2_100, 6, 0), "b takes over"),
        // It has hung up on the nodes, and is connected to none.
        ("w writer ready 5 499 0 0", (400, 0, 6), "-"),
        ("w writer ready 5 500 0 0", (400, 1, 5), "-"),
        ("w writer ready 5 500 0 0", (400, 0, 2), "-"),
        ("w writer ready 5 500 0 0", (400, 0, 3), "b takes over"),
        // By its own word, in its own epoch only.
        ("w writer idle 5 100 0 0", HEARD, "b takes over"),
        ("w writer retired 5 100 0 0", HEARD, "b takes over"),
        ("w writer stopped 5 100 0 0", HEARD, "b takes over"),
        ("w writer idle 4 100 0 0", HEARD, "-"),
        // Its volume was sealed for an upgrade that has failed.
        ("w writer retired 4 100 0 0", HEARD, "w takes over"),
        ("w writer opening 5 100 0 0", HEARD, "-"),
        ("w writer stopping 5 100 0 0", HEARD, "-"),
    ] {
        assert_eq!(World::new(nodes, &[writer, A, B]).decided(), decided, "{writer} {nodes:?}");
    }
}

#[test]
fn a_writer_without_a_server_opens_the_volume_again_after_the_store_is_recovered() {
    for idle in ["w writer idle 4 100 0 0", "w replica idle 0 100 0 0"] {
        assert_eq!(World::new((100, 0, 0), &[idle]).decided(), "w takes over", "{idle}");
    }
}

#[test]
fn a_switchover_waits_briefly_for_a_target_that_is_late_or_restarts() {
    let retired = "w writer retired 5 100 0 0";
    for (target, writer_gone_ms, decided) in [
        ("a replica ready 5 1600 1 900", 100, "-"),
        ("a replica starting 5 100 1 900", 2_999, "-"),
        ("a replica starting 5 100 1 900", 3_000, "w takes over"),
        ("a replica stopped 5 100 1 900", 100, "w takes over"),
    ] {
        let world = World::new((writer_gone_ms, 0, 6), &[retired, target]).wishing("a", 5);
        assert_eq!(world.decided(), decided, "{target} {writer_gone_ms}");
    }
}

#[test]
fn the_lowest_tier_takes_over_then_the_most_advanced_then_whoever_has_no_server() {
    let lost = "w writer ready 5 9000 0 0";
    for (others, decided) in [
        (vec![A, B], "b takes over"),
        (vec![A, B, "c replica ready 5 300 0 1"], "c takes over"),
        (vec!["d replica ready 5 300 1 950", B], "b takes over"),
        (vec![A, "b replica starting 5 300 0 950"], "a takes over"),
        (vec![A, "b replica ready 5 1500 0 950"], "a takes over"),
        (vec!["x writer idle 3 300 0 0", "c replica ready 5 300 15 1"], "c takes over"),
        (vec!["x writer idle 3 300 0 0"], "x takes over"),
        (vec!["x writer stopped 3 300 0 0"], "-"),
        (vec![], "-"),
    ] {
        let instances: Vec<_> = [lost].into_iter().chain(others).collect();
        assert_eq!(World::new((9_000, 6, 0), &instances).decided(), decided, "{instances:?}");
    }
    let alone = World::new(HEARD, &["w writer idle 5 100 0 0"]);
    assert_eq!(alone.decided(), "w takes over", "its host is well: there it is opened again");
}

#[test]
fn whoever_was_told_has_some_time_before_another_is() {
    let lost = ["w writer ready 5 9000 0 0", A, B];
    let world = || World::new((9_000, 6, 0), &lost);
    for (to, epoch, ms_ago, decided) in [
        ("a", 5, 100, "a takes over"),
        ("a", 5, 2_999, "a takes over"),
        ("b", 5, 3_000, "a takes over"),
        ("a", 4, 100, "b takes over"), // that is long done
        ("c", 5, 100, "b takes over"), // it has gone
    ] {
        assert_eq!(world().ordered(to, epoch, ms_ago).decided(), decided, "{to} {epoch} {ms_ago}");
    }
    let one = World::new((9_000, 6, 0), &lost[..2]).ordered("a", 5, 9_000);
    assert_eq!(one.decided(), "a takes over", "there is no other");
}

#[test]
fn a_wish_is_carried_out_step_by_step_whoever_decides() {
    let well = "w writer ready 5 100 0 0";
    let retired = "w writer retired 5 100 0 0";
    let gone = "a replica ready 5 9000 1 900";
    for (instances, epoch, decided) in [
        ([well, A, B], 5, "w retires"),
        (["w writer stopping 5 100 0 0", A, B], 5, "w retires"),
        ([retired, A, B], 5, "a takes over"),
        // It was for an epoch that is over.
        ([well, A, B], 4, "-"),
        ([retired, A, B], 4, "b takes over"),
        // Its target has only missed some heartbeats.
        ([well, "a replica ready 5 2000 1 900", B], 5, "-"),
        // Its target is gone, before and after the writer has stopped.
        ([well, gone, B], 5, "wish dropped"),
        ([retired, gone, B], 5, "b takes over"),
    ] {
        let world = World::new(HEARD, &instances).wishing("a", epoch);
        assert_eq!(world.decided(), decided, "{instances:?} {epoch}");
    }
}

#[test]
fn who_has_only_just_begun_to_decide_passes_over_nobody_whom_it_has_not_heard_yet() {
    let retired = "w writer retired 5 100 0 0";
    for (listened, writer, others, decided) in [
        (1_499, retired, &[A][..], "-"),
        (1_500, retired, &[A], "a takes over"),
        // The one that an operator wished for.
        (1_499, "w writer ready 5 100 0 0", &[], "-"),
        (1_500, "w writer ready 5 100 0 0", &[], "wish dropped"),
    ] {
        let instances: Vec<_> = [writer].into_iter().chain(others.iter().copied()).collect();
        let world = World { listened, ..World::new(HEARD, &instances).wishing("b", 5) };
        assert_eq!(world.decided(), decided, "{listened} {writer}");
    }
}

#[test]
fn a_switch_that_cannot_be_is_refused_with_the_reason() {
    let well = "w writer ready 5 100 0 0";
    let far = "w writer ready 5 100 0 0";
    let switched = |instances: &[&str], target: Option<&str>| {
        let mut world = World::new(HEARD, instances);
        if instances.len() == 4 {
            world.instances[0].0.vdl = Some(Lsn(300 << 20));
        }
        let wish = SwitchOver { target: target.map(str::to_owned) };
        match switch(&world.scene(), &wish, false) {
            Ok((Change::Volume(volume), begun)) => {
                assert_eq!((begun.from.as_str(), begun.epoch), ("w", 5));
                assert_eq!(volume.switch, Some(SwitchRecord { to: begun.to.clone(), epoch: 5 }));
                begun.to
            }
            Ok((change, _)) => panic!("{change:?}"),
            Err(problem) => problem.message,
        }
    };
    for (instances, target, says) in [
        (&[well, A, B][..], None, "b"),
        (&[well, A, B], Some("a"), "a"),
        (&[well, A, B], Some("w"), "the writer of volume main already"),
        (&[well, A, B], Some("x"), "no instance x; replicas that can be promoted: a b"),
        (&[well, A, "b replica starting 5 1 0 0"], Some("b"), "b is starting, not ready"),
        (&[well, A, "b replica ready 5 9000 0 0"], Some("b"), "b does not answer"),
        (&[well], None, "has no replica"),
        (&[well, "b replica starting 5 1 0 0"], None, "b is starting, so retry"),
        (&["w writer idle 5 100 0 0", A], Some("a"), "no working writer"),
        (&[far, A, B, B], Some("a"), "a is 299 MB of log behind w"),
    ] {
        let answer = switched(instances, target);
        assert!(answer.contains(says), "{instances:?} {target:?}: {answer}");
    }
}

#[test]
fn a_writer_that_is_heard_here_and_does_not_reach_the_nodes_makes_way() {
    let (serves, promoted) = ("w writer ready 5 100 0 0", "w replica ready 5 100 0 999");
    for (instances, unanswered, awaited, connected, decided) in [
        (vec![serves, A], true, 3_000, 6, "w retires"),
        (vec![serves, A], true, 2_999, 6, "-"),
        (vec![serves, A], false, 9_000, 6, "-"), // it is busy, and has not asked
        (vec![serves], true, 9_000, 6, "-"),     // readers are served at least
        (vec![promoted, A], false, 3_000, 3, "a takes over"),
        (vec![promoted, A], false, 9_000, 4, "-"), // it has sealed them, and is busy
        (vec![promoted], false, 9_000, 3, "-"),
        (vec!["w writer opening 5 100 0 0", A], false, 3_000, 0, "a takes over"),
    ] {
        let mut world = World { awaited, ..World::new((9_000, connected, 0), &instances) };
        world.instances[0].0.unanswered = unanswered;
        assert_eq!(world.decided(), decided, "{instances:?} {unanswered} {awaited} {connected}");
    }
}

#[test]
fn an_instance_whose_disk_hangs_is_not_promoted_and_makes_way_if_it_was() {
    let (failed, hung) = ("w writer idle 5 100 0 0", "h replica hung 5 100 0 999");
    for (instances, decided) in [
        (vec![failed, hung, A], "a takes over"),
        (vec!["w writer stopped 5 100 0 0", hung], "-"),
        (vec!["w replica hung 5 100 0 999", A], "a takes over"), // it has opened the volume
        (vec!["w writer hung 5 100 0 999", A], "a takes over"),
        (vec!["w writer hung 0 100 0 0", A], "a takes over"), // its daemon has restarted
        (vec!["w writer hung 5 100 0 0"], "-"),
    ] {
        assert_eq!(World::new(HEARD, &instances).decided(), decided, "{instances:?}");
    }
}
