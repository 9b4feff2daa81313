//! Many blocks at once: scans, dense chunks, blocks that are passed on, runs that a write interrupts, and files that are kept open.

use std::io::{Read as _, Write as _};
use std::os::unix::net::UnixStream;
use std::sync::atomic::Ordering::SeqCst;
use std::time::{Duration, Instant};

use compute::cache::{CacheStats, Server};
use seam::bypass::{Accepts, PAGE_FOLLOWS};
use seam::{Map, Reply, Request};

use super::world::{BLOCK, NAME, World, page};

/// A file that is absent, and whose blocks in storage each have their own LSN.
pub(super) fn stored(blocks: u32) -> World {
    let world = World::absent(blocks);
    (0..blocks).for_each(|block| world.memory.store(block, 100, &page(u64::from(block) + 100)));
    world
}

pub(super) fn wait_until(what: &str, mut condition: impl FnMut() -> bool) {
    let begun = Instant::now();
    while !condition() {
        assert!(begun.elapsed() < Duration::from_secs(120), "waited in vain until {what}");
        std::thread::sleep(Duration::from_millis(2));
    }
}

/// Reads blocks as a backend with the library of release 0.3.0 does.
struct Backend {
    stream: UnixStream,
    map: Map,
    _server: Server,
}

impl Backend {
    fn of(world: &World) -> Backend {
        let server = Server::start(world.instance, world.board, world.filler(), Box::new(|_| 0));
        let stream = UnixStream::connect(world.instance.socket().as_str()).expect("connected");
        Backend { stream, map: world.map(), _server: server.expect("started") }
    }

    fn read(&mut self, first: u32) {
        if self.map.look(first).is_absent() {
            self.miss(first);
        }
    }

    fn miss(&mut self, first: u32) {
        let request = Request::Fetch { name: NAME, first, count: 1, hint: 0 };
        self.stream.write_all(&request.encode()).expect("sent");
        let mut bytes = [0; Reply::SIZE];
        self.stream.read_exact(&mut bytes).expect("answered");
        assert_eq!(Reply::decode(&bytes).map(|reply| reply.errno), Some(0));
    }

    /// The page, if it is sent instead of being cached.
    fn ask_for_page(&mut self, block: u32) -> Option<Vec<u8>> {
        self.stream.write_all(&Accepts::Page.request(&NAME, &(block..block + 1))).expect("sent");
        let (mut bytes, mut page) = ([0; Reply::SIZE], vec![0; BLOCK]);
        self.stream.read_exact(&mut bytes).expect("answered");
        match Reply::decode(&bytes).expect("a reply").errno {
            0 => return None,
            errno => assert_eq!(errno, PAGE_FOLLOWS),
        }
        self.stream.read_exact(&mut page).expect("the page");
        Some(page)
    }
}

#[test]
fn a_full_cache_takes_in_a_block_only_at_its_second_miss() {
    let world = stored(100);
    let mut backend = Backend::of(&world);
    world.stats.reachable_bytes.store(1 << 30, SeqCst);
    assert_eq!(backend.ask_for_page(90), None, "there is room");
    world.stats.resident_bytes.store(7 << 27, SeqCst);
    assert_eq!(backend.ask_for_page(50), Some(page(150)));
    assert_eq!(world.absent_blocks(100).len(), 99);
    assert_eq!(backend.ask_for_page(50), None);
    assert_eq!((world.local(50), world.absent_blocks(100).len()), (page(150), 98));
}

#[test]
fn scans_go_on_while_eviction_is_stalled() {
    let world = stored(8000);
    let mut backend = Backend::of(&world);
    world.stats.reachable_bytes.store(1 << 20, SeqCst);
    world.stats.resident_bytes.store(1 << 30, SeqCst);
    for block in (0..100).chain(0..100) {
        assert_eq!(backend.ask_for_page(block), Some(page(u64::from(block) + 100)));
    }
    // With a pause before each, these would outlast the wait.
    let filler = world.filler();
    let scan = std::thread::spawn(move || (0..8000).try_for_each(|at| filler.fetch(&NAME, at, 1)));
    wait_until("the scan ends", || scan.is_finished());
    assert_eq!(world.absent_blocks(8000), [0; 0]);
}

#[test]
fn a_page_is_not_passed_on_if_its_block_was_written_meanwhile() {
    let world = stored(9);
    let mut backend = Backend::of(&world);
    std::thread::scope(|scope| {
        let gate = world.memory.gate.lock().expect("not poisoned");
        scope.spawn(|| assert_eq!(backend.ask_for_page(4), None));
        wait_until("storage is asked", || world.memory.requests.load(SeqCst) == 1);
        world.write(4, &page(900));
        drop(gate);
    });
    assert_eq!(world.local(4), page(900));
}

#[test]
fn a_scan_fetches_each_block_once_in_chunks() {
    const BLOCKS: u32 = 1500;
    let world = stored(BLOCKS);
    world.stats.reachable_bytes.store(1 << 30, SeqCst);
    let mut backend = Backend::of(&world);
    for block in 0..BLOCKS {
        backend.read(block);
        assert_eq!(world.local(block), page(u64::from(block) + 100), "block {block}");
    }
    assert_eq!(world.memory.asked.load(SeqCst), u64::from(BLOCKS));
    let requests = world.memory.requests.load(SeqCst);
    assert!(requests <= u64::from(BLOCKS / 32), "{requests} requests");
}

#[test]
fn a_chunk_that_is_missed_often_is_fetched_whole_only_while_the_cache_has_room() {
    let world = stored(128);
    let mut backend = Backend::of(&world);
    world.stats.reachable_bytes.store(1 << 30, SeqCst);
    world.stats.resident_bytes.store(7 << 27, SeqCst);
    // Backwards, so that it is no scan.
    (1..=10).rev().for_each(|block| backend.read(block * 5));
    backend.miss(5);
    world.stats.resident_bytes.store(0, SeqCst);
    (1..=6).rev().for_each(|block| backend.read(64 + block * 5));
    wait_until("the second chunk is there", || world.absent_blocks(128).last() < Some(&64));
    assert_eq!(world.absent_blocks(128).len(), 54);
    assert_eq!(world.local(127), page(227));
}

#[test]
fn a_write_in_the_middle_of_a_run_wins() {
    let world = stored(9);
    let filler = world.filler();
    std::thread::scope(|scope| {
        let gate = world.memory.gate.lock().expect("not poisoned");
        scope.spawn(|| filler.prefetch(&NAME, 0, 9));
        wait_until("storage is asked", || world.memory.requests.load(SeqCst) == 1);
        world.write(4, &page(900));
        drop(gate);
    });
    for block in 0..9 {
        let lsn = if block == 4 { 900 } else { u64::from(block) + 100 };
        assert_eq!(world.local(block), page(lsn), "block {block}");
    }
    assert_eq!(CacheStats::get(&world.stats.too_late), 1);
    assert!(world.absent_blocks(9).is_empty() && !seam::slot::has_claims(world.board));
}

#[test]
fn a_file_that_was_replaced_under_the_same_map_gets_its_pages() {
    let world = stored(2);
    let filler = world.filler();
    assert_eq!(filler.fetch(&NAME, 0, 1), Ok(()));
    std::fs::remove_file(world.path()).expect("removed");
    let file = std::fs::File::create(world.path()).expect("created");
    file.set_len(2 * BLOCK as u64).expect("sparse");
    assert_eq!(filler.fetch(&NAME, 1, 1), Ok(()));
    assert_eq!(world.local(1), page(101));
}

#[test]
fn eviction_punches_the_runs_around_a_block_that_must_stay() {
    let world = World::present(9);
    world.put(4, &page(900));
    let evicted = world.evictor(0, u64::MAX).evict_everything().expect("evicts");
    assert_eq!((evicted.blocks, evicted.pinned), (8, 1));
    assert_eq!(world.absent_blocks(9), [0, 1, 2, 3, 5, 6, 7, 8]);
    assert_eq!([3, 4, 5].map(|at| world.local(at)), [vec![0; BLOCK], page(900), vec![0; BLOCK]]);
}

#[test]
fn a_cache_of_many_files_is_kept_to_its_size_by_an_estimate() {
    let world = World::present(64);
    // Only their names count.
    for relation in 100_000..108_000 {
        let name = seam::SegmentName { relation, fork: 1, ..NAME };
        std::fs::File::create(world.instance.map(&name).as_str()).expect("created");
    }
    let mut evictor = world.evictor(68 * BLOCK as u64, u64::MAX);
    assert_eq!(evictor.turn().expect("measures").blocks, 0);
    for block in 64..96 {
        world.put(block, &page(100));
        world.memory.store(block, 100, &page(100));
    }
    world.board.count_grown(32);
    assert!(evictor.turn().expect("evicts").blocks >= 32);
    assert!((32..=64).contains(&(96 - world.absent_blocks(96).len())));
}
