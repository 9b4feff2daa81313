//! Blocks that the local disk has damaged: which are fetched again, and which give an error.

use std::fs::File;
use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;

use seam::repair::RepairRequest;
use seam::{Mode, SegmentName};

use super::world::{BLOCK, NAME, World, page, row};

const ROOM: u64 = 1 << 40;
/// Long enough for a repair that does not wait.
const A_WHILE: Duration = Duration::from_millis(100);

fn repair_as(world: &World, first: u32, count: u32, is_replay: bool) -> Result<(), i32> {
    world.evictor(ROOM, ROOM).repair(&RepairRequest { name: NAME, first, count, is_replay })
}

fn repair(world: &World, block: u32) -> Result<(), i32> {
    repair_as(world, block, 1, false)
}

/// The server has written `written` to block 0, storage has `stored`, and the disk has lost the write.
fn lost(written: &[u8], stored: Option<&[u8]>) -> World {
    let world = World::checked(1);
    world.write(0, written);
    stored.inspect(|stored| world.memory.store(0, 200, stored));
    world.put(0, &page(90));
    world
}

/// The repair of block 0 does not end before `release` has run, and then succeeds.
fn waits_for(world: &World, release: impl FnOnce()) {
    std::thread::scope(|scope| {
        let repaired = scope.spawn(|| repair(world, 0));
        std::thread::sleep(A_WHILE);
        assert!(world.absent_blocks(1).is_empty(), "it did not wait");
        release();
        assert_eq!(repaired.join().expect("no panic"), Ok(()));
    });
    assert_eq!(world.absent_blocks(1), [0]);
}

/// A B-tree's leaf, with the mark of a split under this `VACUUM`.
fn leaf(lsn: u64, cycle: u8) -> Vec<u8> {
    let mut leaf = page(lsn);
    leaf[16..18].copy_from_slice(&8176u16.to_le_bytes());
    (leaf[BLOCK - 4], leaf[BLOCK - 2]) = (1, cycle);
    leaf
}

#[test]
fn zeroed_stale_and_flipped_blocks_are_fetched_again_and_intact_ones_stay() {
    let world = World::checked(4);
    (0..4).for_each(|block| world.memory.store(block, 100, &row(100, 7, 0)));
    assert_eq!(world.filler().fetch(&NAME, 0, 4), Ok(()));
    let mut flipped = row(100, 7, 0);
    flipped[4000] ^= 1;
    for (block, found) in [(0, vec![0; BLOCK]), (1, page(90)), (3, flipped)] {
        world.put(block, &found);
    }
    assert_eq!(repair_as(&world, 0, 4, false), Ok(()));
    assert_eq!(world.absent_blocks(4), [0, 1, 3]);
    assert_eq!(world.filler().fetch(&NAME, 0, 4), Ok(()));
    assert!((0..4).all(|block| world.local(block) == row(100, 7, 0)));
}

#[test]
fn a_file_that_has_lost_its_end_gets_its_length_back() {
    let world = World::checked(3);
    world.memory.store(2, 100, &page(100));
    world.write(2, &page(100));
    File::options().write(true).open(world.path()).unwrap().set_len(BLOCK as u64).unwrap();
    assert_eq!(repair_as(&world, 0, 0, false), Ok(()));
    assert_eq!(world.path().metadata().unwrap().len(), 3 * BLOCK as u64);
    assert_eq!(repair(&world, 2), Ok(()));
    assert_eq!(world.absent_blocks(3), [0, 1, 2]);
}

#[test]
fn what_storage_lacks_is_an_error() {
    let unlogged = lost(&row(0, 7, 0), None);
    std::fs::write(unlogged.instance.data(&SegmentName { fork: 3, ..NAME }).as_str(), []).unwrap();
    let being_built = lost(&leaf(1, 0), None);
    let being_rebuilt = lost(&leaf(0, 0), Some(&leaf(50, 0)));
    let never_sent = lost(&row(200, 7, 0), None);
    for world in [unlogged, being_built, being_rebuilt, never_sent] {
        assert_eq!(repair(&world, 0), Err(libc::EIO));
        assert!(world.absent_blocks(1).is_empty());
    }
    assert_eq!(repair(&lost(&page(0), None), 0), Ok(()), "an empty page is as good as zeros");
    let imported = lost(&row(0, 7, 1), Some(&row(0, 7, 0)));
    assert_eq!(repair(&imported, 0), Ok(()));
}

#[test]
fn a_repair_waits_for_the_log_unless_replay_is_the_reader() {
    let world = lost(&page(200), Some(&page(200)));
    world.log.inserted.store(1200, SeqCst);
    waits_for(&world, || world.log.durable.store(1200, SeqCst));

    let world = lost(&page(200), Some(&page(200)));
    world.log.inserted.store(1200, SeqCst);
    assert_eq!(repair_as(&world, 0, 1, true), Ok(()));
}

#[test]
fn a_repair_waits_for_the_transaction_whose_command_ids_are_lost() {
    let world = lost(&row(200, 7, 5), Some(&row(200, 7, 0)));
    world.log.oldest.store(150, SeqCst);
    world.log.running_xid.store(7, SeqCst);
    waits_for(&world, || world.log.running_xid.store(0, SeqCst));
}

#[test]
fn a_repair_waits_for_the_vacuum_whose_mark_is_lost() {
    let world = lost(&leaf(200, 0), Some(&leaf(210, 0)));
    world.log.vacuuming.store(true, SeqCst);
    assert_eq!(repair(&world, 0), Ok(()), "it had no mark");

    let world = lost(&leaf(200, 3), Some(&leaf(200, 0)));
    world.log.vacuuming.store(true, SeqCst);
    waits_for(&world, || world.log.vacuuming.store(false, SeqCst));
}

/// A standby has written this page to a block while the record that ends at 1200 was under way, and has lost block 0.
fn standby(block: u32, written: &[u8], stored: &[u8]) -> World {
    let world = lost(written, Some(stored));
    world.board.set_mode(Mode::Follow);
    let checks = world.board.checks().expect("checked");
    checks.note_markable(&NAME, block, 1200);
    checks.note_under_way(&NAME, block, written.try_into().ok(), 1200);
    world
}

#[test]
fn a_replica_waits_only_for_a_record_that_has_changed_the_block() {
    let mut marked = page(200);
    marked[10] = 4;
    assert_eq!(repair(&standby(1, &page(1200), &page(200)), 0), Ok(()));
    // The record may be waiting for this block, and so for its repair.
    assert_eq!(repair(&standby(0, &page(200), &page(200)), 0), Ok(()));
    assert_eq!(repair(&standby(0, &marked, &marked), 0), Ok(()));
    for changed in [page(1200), marked, page(0)] {
        let world = standby(0, &changed, &page(200));
        waits_for(&world, || world.log.durable.store(1200, SeqCst));
    }
}

/// Other processes write dirty buffers while replay waits for a block's repair, and a map's page does not show its age.
#[test]
fn a_replica_does_not_wait_because_another_block_was_written() {
    let world = standby(0, &page(200), &page(200));
    let checks = world.board.checks().expect("checked");
    for (fork, block) in [(0, 1024), (1, 256), (1, 768), (2, 512)] {
        checks.note_under_way(&SegmentName { fork, ..NAME }, block, None, 1200);
    }
    assert_eq!(repair(&world, 0), Ok(()));
    assert!((1..1024).all(|block| checks.under_way(&NAME, block) < 1200));
}

/// A query that holds replay up evicts many pages, and so does a restartpoint.
#[test]
fn a_replica_does_not_wait_because_many_blocks_with_older_marks_were_written() {
    let world = standby(0, &page(200), &page(200));
    let checks = world.board.checks().expect("checked");
    let mut marked = page(200);
    marked[10] = 4;
    for block in 1..20_000 {
        checks.note_markable(&NAME, block, 300);
        checks.note_under_way(&NAME, block, marked[..].try_into().ok(), 1200);
    }
    assert_eq!(repair(&world, 0), Ok(()));
}

#[test]
fn a_block_that_is_written_during_its_repair_stays() {
    let world = lost(&page(200), Some(&page(200)));
    world.log.inserted.store(1200, SeqCst);
    std::thread::scope(|scope| {
        let repaired = scope.spawn(|| repair(&world, 0));
        std::thread::sleep(A_WHILE);
        world.write(0, &page(1100));
        world.log.durable.store(1200, SeqCst);
        assert_eq!(repaired.join().expect("no panic"), Ok(()));
    });
    assert_eq!((world.absent_blocks(1), world.local(0)), (vec![], page(1100)));
}

#[test]
fn eviction_does_not_judge_a_block_by_what_the_disk_says() {
    // By its stale content it could go, and the running transaction would lose its command ID.
    let world = lost(&row(200, 7, 5), Some(&row(200, 7, 0)));
    world.log.oldest.store(150, SeqCst);
    world.log.running_xid.store(7, SeqCst);
    let evictor = world.evictor(0, ROOM);
    evictor.evict_everything().expect("evicted");
    assert!(world.absent_blocks(1).is_empty());
    world.log.running_xid.store(0, SeqCst);
    evictor.evict_everything().expect("evicted");
    assert_eq!(world.absent_blocks(1), [0]);
}

#[test]
fn command_ids_that_the_disk_has_lost_are_an_error_while_they_are_needed() {
    let world = World::checked(1);
    world.write(0, &row(200, 7, 5));
    world.memory.store(0, 200, &row(200, 7, 0));
    world.log.oldest.store(150, SeqCst);
    world.log.running_xid.store(7, SeqCst);
    assert_eq!(world.evictor(0, ROOM).evict_everything().expect("evicted").blocks, 1);
    let path =
        format!("{}/command_ids/{}", world.instance.maps().as_str(), NAME.map_name().as_str());
    let saved = std::fs::read(&path).unwrap();
    std::fs::write(&path, vec![0; saved.len()]).unwrap();
    assert_eq!(world.filler().fetch(&NAME, 0, 1), Err(libc::EIO));
    std::fs::write(&path, saved).unwrap();
    assert_eq!(world.filler().fetch(&NAME, 0, 1), Ok(()));
    assert_eq!(world.local(0), row(200, 7, 5));
}
