//! Present to absent: rule R4, case by case.

use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::time::Duration;

use compute::cache::{CacheStats, Claimants};
use seam::{Claimant, Map, SegmentName};

use super::world::{NAME, World, page, row};

const ALL: u64 = 0;
const ROOM: u64 = 1 << 40;

#[test]
fn what_the_log_can_give_back_goes_and_comes_back() {
    let world = World::present(8);
    let done = world.evictor(ALL, ROOM).evict_everything().expect("evicted");
    assert_eq!((done.blocks, done.pinned, done.different), (8, 0, 0));
    assert_eq!(world.absent_blocks(8).len(), 8);
    assert_eq!(world.local(3), vec![0; 8192], "punched out");
    assert_eq!(world.filler().fetch(&NAME, 0, 8), Ok(()));
    assert_eq!(world.local(3), page(100));
}

#[test]
fn r4a_only_main_forks_of_permanent_relations_go() {
    let world = World::present(2);
    for (fork, unlogged) in [(1, false), (2, false), (3, false), (0, true)] {
        let name = SegmentName { relation: 20_000 + fork, fork, ..NAME };
        Map::create_absent(&world.instance, &name, 0).expect("map");
        std::fs::write(world.instance.data(&name).as_str(), page(100)).expect("written");
        if unlogged {
            let init = SegmentName { fork: 3, ..name };
            std::fs::write(world.instance.data(&init).as_str(), []).expect("written");
        }
    }
    let done = world.evictor(ALL, ROOM).evict_everything().expect("evicted");
    assert_eq!(done.blocks, 2, "the main fork with nothing beside it");
}

#[test]
fn r4b_a_page_that_storage_does_not_have_stays() {
    let world = World::present(6);
    world.put(0, &row(0, 7, 0)); // never logged
    world.put(1, &row(1, 7, 0)); // a build's fake LSN
    world.put(2, &page(101)); // newer than storage's
    world.memory.pages.lock().expect("not poisoned").remove(&3); // being built
    world.memory.store(4, 150, &page(150)); // an old copy: PostgreSQL has a newer page in memory
    let done = world.evictor(ALL, ROOM).evict_everything().expect("evicted");
    assert_eq!(world.absent_blocks(6), [4, 5]);
    assert_eq!((done.blocks, done.pinned), (2, 4));
}

#[test]
fn r4b_a_record_that_moved_no_lsn_does_not_pin_its_page() {
    let world = World::present(1);
    // As storage tells it after XLOG_HEAP2_VISIBLE: the record's end as version, the old page LSN.
    world.memory.store(0, 140, &page(100));
    let mut evictor = world.evictor(ALL, ROOM);
    assert_eq!(
        evictor.turn().expect("sparing").blocks + evictor.turn().expect("evicted").blocks,
        1
    );
}

#[test]
fn r4b_a_page_grown_but_not_written_and_an_imported_one_may_go() {
    let world = World::present(3);
    // Grown by a record that storage has; its content is in PostgreSQL's buffers.
    world.put(0, &[0; 8192]);
    // Imported: storage's version is the import's, the page is the same.
    world.memory.store(1, 16, &page(100));
    // A page that storage has only in an older state.
    world.memory.store(2, 16, &page(90));
    let done = world.evictor(ALL, ROOM).evict_everything().expect("evicted");
    assert_eq!(world.absent_blocks(3), [0, 1]);
    assert_eq!((done.blocks, done.pinned), (2, 1));
}

#[test]
fn r4c_nothing_goes_before_what_was_inserted_is_durable_nor_if_written_meanwhile() {
    let world = World::present(2);
    world.log.inserted.store(1200, SeqCst);
    std::thread::scope(|scope| {
        let evictor = world.evictor(ALL, ROOM);
        let eviction = scope.spawn(move || evictor.evict_everything());
        std::thread::sleep(std::time::Duration::from_millis(100));
        assert!(world.absent_blocks(2).is_empty(), "the log is durable to 1000 only");
        // The same bytes: only the mark tells that something may have been logged since.
        world.write(1, &page(100));
        world.log.durable.store(1200, SeqCst);
        let done = eviction.join().expect("no panic").expect("evicted");
        assert_eq!((done.blocks, done.pinned), (1, 1));
    });
    assert_eq!(world.absent_blocks(2), [0]);
}

#[test]
fn r4c_a_log_that_no_commit_flushes_is_hurried() {
    let world = World::present(2);
    world.log.inserted.store(1200, SeqCst);
    world.log.lazy.store(true, SeqCst);
    let done = world.evictor(ALL, ROOM).evict_everything().expect("evicted");
    assert_eq!(done.blocks, 2);
}

#[test]
fn r4b_a_page_whose_build_has_logged_it_without_its_lsn_goes() {
    let world = World::present(1);
    world.put(0, &page(1));
    world.evictor(ALL, ROOM).evict_everything().expect("evicted");
    assert_eq!(world.absent_blocks(1), [0]);
}

#[test]
fn r4c_a_replay_that_stands_still_keeps_only_what_its_record_has_changed() {
    let world = World::present(4);
    world.log.is_replay.store(true, SeqCst);
    world.log.inserted.store(1200, SeqCst);
    let mut marked = page(100);
    marked[10] = 4; // PD_ALL_VISIBLE
    world.put(1, &page(1200));
    world.put(2, &marked);
    world.put(3, &marked);
    world.memory.store(3, 140, &marked);
    world.evictor(ALL, ROOM).turn().expect("evicted");
    assert_eq!(world.absent_blocks(4), [0, 3]);
}

#[test]
fn r4d_command_ids_come_back_while_their_transaction_runs_even_under_another_daemon() {
    let mut world = World::present(3);
    for (block, xid) in [(0, 7), (1, 8), (2, 7)] {
        world.put(block, &row(200, xid, 5));
        world.memory.store(block, 200, &row(200, xid, 0));
    }
    world.log.oldest.store(150, SeqCst);
    world.log.running_xid.store(7, SeqCst);
    assert_eq!(world.evictor(ALL, ROOM).evict_everything().expect("evicted").blocks, 3);
    // Its transaction writes this one again, and what it needs changes.
    world.write(2, &row(300, 9, 0));
    world.memory.store(2, 300, &row(300, 9, 0));
    assert_eq!(world.evictor(ALL, ROOM).evict_everything().expect("evicted").blocks, 1);

    world.claimants = Claimants::new(world.board, world.instance);
    assert_eq!(world.filler().fetch(&NAME, 0, 3), Ok(()));
    let expected = [row(200, 7, 5), row(200, 8, 0), row(300, 9, 0)];
    assert!([0, 1, 2].map(|block| world.local(block)) == expected);
}

#[test]
fn r4d_a_page_stays_whose_writers_are_not_known_yet_or_have_not_logged_all_of_it() {
    let world = World::present(4);
    world.log.oldest.store(150, SeqCst);
    world.log.running_xid.store(7, SeqCst);
    world.log.routed.store(500, SeqCst);
    let mut undecided = row(200, 7, 0);
    undecided[8184..8186].copy_from_slice(&0xfffe_u16.to_le_bytes());
    let mut of_extension = page(200);
    of_extension[14..18].copy_from_slice(&[0xe0, 0x1f, 0xe0, 0x1f]); // 32 bytes of special space
    let mut built_on = of_extension.clone();
    built_on[8170] = 1;
    let pairs = [
        (page(600), page(600)),
        (undecided, row(200, 7, 0)),
        (built_on, of_extension.clone()),
        (of_extension.clone(), of_extension),
    ];
    for (block, (local, stored)) in (0..).zip(&pairs) {
        world.put(block, local);
        world.memory.store(block, compute::cache::page::lsn_of(stored).0, stored);
    }
    let mut evictor = world.evictor(ALL, ROOM);
    evictor.turn().expect("evicted");
    assert_eq!(world.absent_blocks(4), [3]);
}

#[test]
fn r4e_a_page_split_under_a_vacuum_stays_until_none_runs() {
    let world = World::present(2);
    let mut split = page(100);
    for at in [14, 16] {
        split[at..at + 2].copy_from_slice(&8176_u16.to_le_bytes());
    }
    world.memory.store(1, 100, &split); // the log does not have the mark
    split[8190..].copy_from_slice(&7_u16.to_le_bytes());
    world.put(1, &split);
    world.log.vacuuming.store(true, SeqCst);
    let evict = || world.evictor(ALL, ROOM).evict_everything().expect("evicted");
    assert_eq!((evict().pinned, world.absent_blocks(2)), (1, vec![0]));
    world.log.vacuuming.store(false, SeqCst);
    evict();
    assert_eq!(world.absent_blocks(2), [0, 1]);
}

#[test]
fn a_page_that_differs_from_storage_is_reported_and_stays() {
    let world = World::present(2);
    let mut marked = page(100);
    marked[10] = 4; // PD_ALL_VISIBLE, which storage's copy does not have
    world.put(1, &marked);
    let done = world.evictor(ALL, ROOM).evict_everything().expect("evicted");
    assert_eq!((done.blocks, done.different), (1, 1));
    assert_eq!(CacheStats::get(&world.stats.different), 1);
    assert_eq!(world.local(1), marked);
}

#[test]
fn a_sequence_is_never_evicted() {
    let world = World::present(1);
    let mut sequence = page(100);
    sequence[14..16].copy_from_slice(&8184u16.to_le_bytes());
    sequence[16..18].copy_from_slice(&8184u16.to_le_bytes());
    sequence[8184..8186].copy_from_slice(&0x1717u16.to_le_bytes());
    world.put(0, &sequence);
    world.memory.store(0, 100, &sequence);
    assert_eq!(world.evictor(ALL, ROOM).evict_everything().expect("evicted").blocks, 0);
}

#[test]
fn the_size_is_kept_by_sparing_what_is_used() {
    let world = World::present(100);
    let map = world.map();
    for block in 0..100 {
        world.write(block, &page(100)); // everything has just been used
    }
    let mut evictor = world.evictor(50 * 8192, ROOM);
    // The hand clears marks on its first way round; then these are used again.
    for block in 0..40 {
        assert!(!map.look(block).is_absent());
    }
    for _ in 0..5 {
        evictor.turn().expect("evicted");
        for block in 0..40 {
            if !map.state(block).is_absent() {
                assert!(!map.look(block).is_absent());
            }
        }
    }
    let gone = world.absent_blocks(100).len();
    assert!((50..60).contains(&gone), "{gone} blocks went, 50 were too many");
    assert!(CacheStats::get(&world.stats.resident_bytes) <= 50 * 8192);
}

#[test]
fn growth_is_refused_past_the_limit_and_allowed_again_below_it() {
    let world = World::present(100);
    world.log.routed.store(0, SeqCst); // everything is pinned
    let mut evictor = world.evictor(50 * 8192, 90 * 8192);
    evictor.turn().expect("nothing to do");
    evictor.turn().expect("nothing to do");
    assert!(world.board.no_room() && !world.board.await_room());
    world.log.routed.store(1000, SeqCst);
    evictor.turn().expect("evicted");
    evictor.turn().expect("evicted");
    assert!(!world.board.no_room());
}

#[test]
fn the_budget_is_the_room_below_the_limit_unless_eviction_is_stuck() {
    let world = World::present(100);
    let budget = world.board.cache_budget();
    let exceeds = |blocks| {
        budget.spend(0..blocks);
        budget.is_exceeded()
    };
    world.log.routed.store(0, SeqCst); // everything is pinned
    world.evictor(50 * 8192, 120 * 8192).turn().expect("nothing to do");
    assert!(!exceeds(15) && exceeds(6));
    world.evictor(50 * 8192, 90 * 8192).turn().expect("nothing to do");
    assert!(!exceeds(1));
}

#[test]
fn growth_is_refused_at_once_when_unlogged_tables_fill_the_cache() {
    let world = World::present(2);
    let unlogged = SegmentName { relation: 20_000, ..NAME };
    Map::create_absent(&world.instance, &unlogged, 0).expect("map");
    std::fs::write(world.instance.data(&unlogged).as_str(), page(0).repeat(100)).expect("written");
    let init = SegmentName { fork: 3, ..unlogged };
    std::fs::write(world.instance.data(&init).as_str(), []).expect("written");
    let mut evictor = world.evictor(50 * 8192, 90 * 8192);
    evictor.turn().expect("evicted");
    // What can be evicted comes back, and goes again.
    assert_eq!(world.filler().fetch(&NAME, 0, 2), Ok(()));
    assert_eq!(evictor.turn().expect("evicted").blocks, 2);
    // If it were to wait, it would get this room.
    std::thread::scope(|scope| {
        let growth = scope.spawn(|| world.board.await_room());
        for _ in (0..2_000).take_while(|_| !growth.is_finished()) {
            std::thread::sleep(Duration::from_millis(10));
        }
        world.board.set_cache_full(None, false);
        assert!(!growth.join().expect("no panic"));
    });
}

#[test]
fn growth_at_the_limit_waits_for_an_eviction_that_is_under_way() {
    let world = World::present(100);
    world.log.inserted.store(1200, SeqCst);
    let mut evictor = world.evictor(50 * 8192, 90 * 8192);
    std::thread::scope(|scope| {
        scope.spawn(move || evictor.turn().expect("evicted"));
        while !world.board.no_room() {
            std::thread::yield_now();
        }
        let growth = scope.spawn(|| world.board.await_room());
        std::thread::sleep(Duration::from_millis(50));
        assert!(!growth.is_finished(), "eviction waits for the log");
        world.log.durable.store(1200, SeqCst);
        assert!(growth.join().expect("no panic"));
    });
}

/// PostgreSQL's crash restart ended a backend while it grew a file, and nobody ever used that block.
#[test]
fn a_claim_of_a_dead_process_is_undone_though_nobody_waits_for_it() {
    let world = World::present(2);
    let map = world.map();
    // SAFETY: the child makes system calls and writes shared memory only, and ends without a return.
    unsafe {
        if libc::fork() == 0 {
            if let Some(claimant) = Claimant::enter(world.board, &world.instance) {
                claimant.publish(&NAME, 1, 1);
                map.claim_write(1, claimant);
            }
            libc::_exit(0);
        }
    }
    let (evictor, stop) = (world.evictor(ROOM, ROOM), AtomicBool::new(false));
    std::thread::scope(|scope| {
        scope.spawn(|| evictor.run(&stop));
        for _ in (0..3_000).take_while(|_| !map.state(1).is_absent()) {
            std::thread::sleep(Duration::from_millis(10));
        }
        stop.store(true, SeqCst);
    });
    assert_eq!(world.absent_blocks(2), [1]);
}
