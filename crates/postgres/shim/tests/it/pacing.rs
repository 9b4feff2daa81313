//! The pace of bulk writes under stock PostgreSQL.

use std::time::{Duration, Instant};

use crate::common::World;

#[test]
fn a_load_waits_for_its_turn_while_others_commit_and_it_can_be_cancelled() {
    let mut world = World::make(54_908);
    world.start_driver();
    let server = world.start_server();
    world.psql("create table loaded (body text)");
    let pace = world.board.bulk_pace();
    pace.set(Duration::from_secs(3600));
    let load = "insert into loaded select repeat('x', 1000) from generate_series(1, 100000)";
    std::thread::scope(|scope| {
        let loading = scope.spawn(|| world.client("psql").args(["-c", load]).output());
        let begun = Instant::now();
        while pace.busy_until() == 0 {
            assert!(!loading.is_finished() && begun.elapsed().as_secs() < 120, "it is not paced");
            std::thread::sleep(Duration::from_millis(100));
        }
        for _ in 0..10 {
            // It has to extend the same table.
            world.psql("insert into loaded select repeat('y', 1000) from generate_series(1, 20)");
        }
        assert_eq!(world.psql("select pg_relation_size('loaded') < 80e6"), "t");
        world
            .psql("select pg_cancel_backend(pid) from pg_stat_activity where query like 'insert%'");
        let output = loading.join().expect("no panic").expect("psql ran");
        assert!(String::from_utf8_lossy(&output.stderr).contains("canceling statement"));
    });
    world.stop_server(server);
}
