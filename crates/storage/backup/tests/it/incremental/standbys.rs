//! Log that is held without the bucket outlasts its generation, and its node (rule B22).

use std::sync::{Arc, Mutex};
use std::time::Duration;

use backup::archive::incremental::{Lane, Space};

use super::{Rig, look, restore_both_ways, restore_bounds};
use crate::world::{Shared, World};

/// Runs for this long, while the nodes keep nothing that could have been read.
fn run_forgetting(shared: &Shared, rig: &mut Rig<'_>, seconds: u64) {
    let until = shared.lock().now.plus(Duration::from_secs(seconds));
    while shared.lock().now < until {
        rig.run_for(Duration::from_secs(2));
        let read = shared.lock().log.len().saturating_sub(60);
        shared.lock().forget_up_to(read);
    }
}

/// Lets the backup catch up and restores it; returns the number of gaps.
fn gaps(shared: &Shared, rig: &mut Rig<'_>) -> u64 {
    shared.lock().writing = false;
    rig.run_for(Duration::from_secs(120));
    look(shared, |index| {
        restore_bounds(shared, index);
        let end = restore_both_ways(shared, index, &backup::Target::Latest);
        assert_eq!(Some(end), shared.lock().log.last().map(|last| last.record.span.end));
        assert_eq!(index.intervals().len() as u64, 1 + rig.gaps);
    });
    rig.gaps
}

/// A minute without the bucket. `early` happens at its beginning, and `late` in the middle.
fn gaps_after_outage(seed: u64, early: fn(&mut Rig<'_>), late: fn(&mut Rig<'_>)) -> u64 {
    let shared = &Shared(Mutex::new(World::new(seed)));
    let mut rig = Rig::new(shared, Duration::from_secs(3600));
    rig.run_for(Duration::from_secs(20));
    let back = shared.lock().now.plus(Duration::from_secs(70));
    shared.lock().unavailable_until = back;
    early(&mut rig);
    run_forgetting(shared, &mut rig, 30);
    late(&mut rig);
    run_forgetting(shared, &mut rig, 30);
    gaps(shared, &mut rig)
}

#[test]
fn an_archiver_that_is_lost_in_an_outage_leaves_a_gap_only_without_a_standby() {
    assert_eq!(gaps_after_outage(5, |_| {}, |rig| rig.crash(0)), 1);
    for seed in 5..8 {
        assert_eq!(gaps_after_outage(seed, |rig| rig.stand_by(), |rig| rig.crash(0)), 0);
    }
}

#[test]
fn a_generation_that_ends_in_an_outage_leaves_its_log_to_the_next() {
    assert_eq!(gaps_after_outage(5, |_| {}, |rig| rig.demote()), 0);
}

#[test]
fn a_standby_that_began_too_late_hides_no_gap() {
    let replace = |rig: &mut Rig<'_>| {
        rig.crash(0);
        rig.archived = None;
        rig.stand_by();
    };
    assert_eq!(gaps_after_outage(5, |_| {}, replace), 1);
}

#[test]
fn log_that_was_uploaded_after_a_request_that_hangs_is_still_held() {
    let shared = &Shared(Mutex::new(World::new(5)));
    let mut rig = Rig::new(shared, Duration::from_secs(3600));
    rig.run_for(Duration::from_secs(20));
    loop {
        rig.step(0);
        let tasks = &mut rig.archivers[0].as_mut().expect("it runs").tasks;
        if let Some(at) = tasks.iter().position(|(_, task)| task.lane == Lane::Upload) {
            tasks.remove(at);
            break;
        }
    }
    run_forgetting(shared, &mut rig, 40);
    rig.demote();
    assert_eq!((gaps(shared, &mut rig), rig.handovers), (0, 1));
}

#[test]
fn a_volume_is_archived_while_another_has_filled_the_nodes_hold() {
    let [stuck, other] = [5, 6].map(|seed| Shared(Mutex::new(World::new(seed))));
    let space = Arc::new(Space::new("unused".into(), 2000, 0));
    let mut rigs = [&stuck, &other].map(|shared| Rig::new(shared, Duration::from_secs(3600)));
    for rig in &mut rigs {
        rig.space = Arc::clone(&space);
    }
    rigs[0].run_for(Duration::from_secs(15));
    stuck.lock().bucket_is_down = true;
    rigs[0].run_for(Duration::from_secs(60));
    assert!(rigs[0].coordinator().problem().expect("it says why").contains("--backup-hold"));
    rigs[1].run_for(Duration::from_secs(20));
    assert_eq!(gaps(&other, &mut rigs[1]), 0);
}
