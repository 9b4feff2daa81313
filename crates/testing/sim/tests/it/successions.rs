//! One writer after another keeps every promise, at whatever step and beside whomever it happens.

use protocol::Sound;
use sim::run::Failure;
use sim::successions::{Way, run_divided, run_interrupted, run_killed, run_raced, run_rolling};

use crate::play::play;

/// Messages of a writer between some records' first and their last acknowledgement, several times over.
const MESSAGES: u64 = 60;
/// Seeds whose openings are played at each of their steps.
const OPENINGS: u64 = 2;

fn sound<T>(what: impl std::fmt::Debug, outcome: Result<T, Box<Failure>>) -> T {
    outcome.unwrap_or_else(|failure| panic!("{what:?}: {failure:#?}"))
}

/// Every set of so many of six nodes.
fn sets(size: u32) -> Vec<Vec<usize>> {
    let sets = (0_u32..64).filter(|set| set.count_ones() == size);
    sets.map(|set| (0..6).filter(|node| set & 1 << node != 0).collect()).collect()
}

#[test]
fn a_writer_killed_after_any_of_its_messages_loses_nothing_that_was_durable() {
    let killed = |run| {
        let (seed, step) = (run / MESSAGES, run % MESSAGES + 1);
        sound(("killed", seed, step), run_killed::<Sound>(seed, step));
    };
    play(10 * MESSAGES - 1, killed, |()| {});
}

#[test]
fn an_opening_may_be_cut_off_at_every_step() {
    let mut steps = 0;
    let cut_off = |seed| {
        let cut = |step: &u64| sound(("cut off", step), run_interrupted::<Sound>(seed, *step));
        (1..1_000).take_while(cut).count()
    };
    play(OPENINGS, cut_off, |one| steps += one);
    assert!(steps > 30 * OPENINGS as usize, "openings were cut off at {steps} steps only");
}

#[test]
fn of_two_promotions_one_wins_whenever_the_second_begins() {
    let mut steps = 0;
    let raced = |seed| {
        let race = |step: &u64| sound(("raced", step), run_raced::<Sound>(seed, *step));
        (1..1_000).take_while(race).count()
    };
    play(OPENINGS, raced, |one| steps += one);
    assert!(steps > 30 * OPENINGS as usize, "the second began at {steps} steps only");
}

#[test]
fn whoever_reaches_four_nodes_writes_whomever_the_writer_before_reaches_and_in_which_way() {
    let (all, ways) = (sets(4), [Way::None, Way::Out, Way::In]);
    let divided = |run: u64| {
        let (old, new) = ((run as usize - 1) / all.len(), run as usize % all.len());
        let (way, old, new) = (ways[(old + new) % 3], &all[old], &all[new]);
        sound((way, old, new), run_divided::<Sound>(run, old, way, new));
    };
    play((all.len() * all.len()) as u64, divided, |()| {});
}

#[test]
fn a_volume_opens_with_everything_after_each_node_in_turn_has_missed_something() {
    let away = sets(2);
    let rolling = |run: u64| {
        let [one, two] = away[run as usize % away.len()][..] else { unreachable!("pairs") };
        // Every rotation of an order, and the same backwards.
        let first = run as usize / away.len();
        let mut order: Vec<usize> = (0..6).map(|node| (first + node * 5) % 6).collect();
        if first >= 6 {
            order.reverse();
        }
        sound((&order, one, two), run_rolling::<Sound>(run, &order, [one, two]));
    };
    play(12 * away.len() as u64, rolling, |()| {});
}
