//! A minute's worth of the simulation. `make sim-management` runs as much more as is wanted.

use std::process::Command;

/// What the simulator prints. It must pass.
fn simulate(arguments: &str) -> String {
    let own = std::env::current_exe().expect("a process knows its own path");
    let profile = own.ancestors().nth(5).expect("it lies in target/PROFILE/build/PACKAGE/HASH/out");
    let mut command = Command::new(profile.join("sixfold-management-sim"));
    let output = command.args(arguments.split(' ')).output().expect("the simulator starts");
    let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    assert!(output.status.success(), "{arguments}: {text}");
    text
}

#[test]
fn a_seed_gives_the_same_trace_twice() {
    let summary = simulate("run random --seed 1");
    assert!(summary.contains("trace=") && !summary.contains("commits=0"), "{summary}");
    assert!(simulate("run random --seed 1 --trace").ends_with(&summary));
    assert_ne!(simulate("run random --seed 2"), summary);
}

#[test]
fn random_requests_and_faults_keep_the_invariants() {
    assert!(simulate("seeds --first 3 --count 12 --jobs 1").contains("12 runs, 0 failed"));
}

#[test]
fn hosts_converge_on_the_policy() {
    assert!(simulate("seeds --policy --count 4 --jobs 1").contains("4 runs, 0 failed"));
}

#[test]
fn a_paused_switchover_changes_nothing_when_it_continues() {
    assert!(
        simulate("sweep --operation switch-to-green --disturbance pause --jobs 1")
            .contains(" 0 failed")
    );
}

#[test]
fn blues_slots_are_removed_in_the_end() {
    for point in
        ["remove-green deaf-writer 3", "switch-to-green overlap 18", "switch-to-green overlap 22"]
    {
        assert!(simulate(&format!("run point {point}")).contains("passed"));
    }
}

#[test]
fn a_deletion_fails_if_another_request_keeps_the_volume() {
    assert!(simulate("run point delete-side overlap 2").contains("passed"));
}

#[test]
fn a_cluster_is_not_upgraded_before_its_switchover_has_detached_it() {
    assert!(simulate("run point switch-back overlap 9").contains("passed"));
}

#[test]
fn a_global_database_is_not_founded_on_a_volume_that_is_losing_its_name() {
    assert!(simulate("run point upgrade overlap 10").contains("passed"));
}

#[test]
fn a_late_creation_of_green_is_checked_again() {
    assert!(simulate("run random --seed 20573").contains("passed"));
}

#[test]
fn an_operation_is_not_resumed_before_its_own_command_has_begun() {
    assert!(simulate("run random --seed 20789").contains("passed"));
}

#[test]
fn a_deletion_keeps_no_half_created_volume() {
    assert!(simulate("run random --seed 10336").contains("passed"));
}

#[test]
fn a_writer_that_has_missed_its_regions_failover_does_not_reopen_its_old_volume() {
    assert!(simulate("run point fail-over-region cut-off-hosts 1").contains("passed"));
}

#[test]
fn a_rewind_does_not_displace_the_creation_of_green_whose_command_was_killed() {
    assert!(simulate("run random --seed 31728").contains("passed"));
}
