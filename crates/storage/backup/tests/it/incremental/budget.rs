//! What a backup costs: requests, stored bytes, and the requests of a restore.

use std::sync::Mutex;
use std::time::Duration;

use backup::archive::incremental::Tuning;
use backup::{Plan, Target};
use bytes::Bytes;
use types::PageKey;

use super::{Rig, look, restore_both_ways};
use crate::simulation::quiet;
use crate::world::{ENGINE, Shared, World};

const HOUR: Duration = Duration::from_secs(3600);
const PAGE_BYTES: usize = 1024;

/// A world that changes only when it is told to.
pub fn still_world() -> Shared {
    let mut world = World::new(1);
    (world.moving, world.block_bytes) = (false, 4 << 10);
    Shared(Mutex::new(world))
}

/// Commits incompressible pages.
fn write(shared: &Shared, numbers: impl IntoIterator<Item = u64>, page_bytes: usize) {
    write_to(shared, 0, numbers, page_bytes);
}

pub fn write_to(
    shared: &Shared,
    group: usize,
    numbers: impl IntoIterator<Item = u64>,
    page_bytes: usize,
) {
    let mut world = shared.lock();
    let page = |number: u64| {
        let mut key = PageKey::MIN;
        key.0[12..].copy_from_slice(&number.to_be_bytes());
        (key, (0..page_bytes).map(|_| world.below(256) as u8).collect::<Bytes>())
    };
    let pages = numbers.into_iter().map(page).collect();
    world.commit_to(group, pages);
}

/// The requests of a month, from those of four hours after as many of warming up. `second` runs for a second or more.
fn monthly_requests(second: impl Fn(&Shared, &mut Rig<'_>)) -> u64 {
    let shared = still_world();
    let mut rig = Rig::new(&shared, HOUR);
    // The real periods, with a retention that the test can outlast. That makes indexes more frequent, not less.
    rig.tuning = Tuning { retention: HOUR * 3 / 2, ..Tuning::new(7 * 24 * HOUR) };
    write(&shared, 0..10, 100);
    let mut requests = 0;
    for _ in 0..2 {
        let until = shared.lock().now.plus(4 * HOUR);
        shared.lock().requests = 0;
        while shared.lock().now < until {
            second(&shared, &mut rig);
        }
        requests = shared.lock().requests;
    }
    let latest = rig.coordinator().complete_before().expect("a restorable time");
    assert!(
        shared.lock().now.since(latest) < Duration::from_secs(7),
        "the reported time is not current"
    );
    rig.coordinator().request();
    rig.run_for(Duration::from_secs(2));
    let latest = look(&shared, |index| index.latest_time()).expect("a restorable time");
    assert!(
        shared.lock().now.since(latest) <= Duration::from_secs(2),
        "a request is not answered promptly"
    );
    println!("{} requests a month", requests * 6 * 31);
    requests * 6 * 31
}

#[test]
fn an_idle_volume_takes_at_most_50_000_requests_a_month() {
    assert!(monthly_requests(|_, rig| rig.run_for(Duration::from_secs(1))) <= 50_000);
}

#[test]
fn one_commit_a_second_takes_at_most_1_500_000_requests_a_month() {
    let requests = monthly_requests(|shared, rig| {
        let number = rig.below(10);
        write(shared, [number], 100);
        rig.run_for(Duration::from_secs(1));
    });
    assert!(requests <= 1_500_000);
}

fn stored_besides_the_log(shared: &Shared) -> usize {
    let world = shared.lock();
    world
        .objects
        .iter()
        .filter(|(key, _)| !key.contains("/log/"))
        .map(|(_, object)| object.len())
        .sum()
}

/// A rig whose base has this many pages.
pub fn with_base(shared: &Shared, pages: u64, retention: Duration) -> Rig<'_> {
    write(shared, 0..pages, PAGE_BYTES);
    let mut rig = Rig::new(shared, retention);
    (rig.tuning.log_object_bytes, rig.tuning.save_bytes) = (32 << 10, 128 << 10);
    (rig.tuning.page_entries, rig.tuning.part_bytes) = (64, 32 << 10);
    rig.run_for(Duration::from_secs(30));
    rig
}

#[test]
fn seven_periods_that_each_change_a_hundredth_store_at_most_1_3_images() {
    const PAGES: u64 = 3000;
    let period = Duration::from_secs(60);
    for is_scattered in [true, false] {
        let shared = still_world();
        let mut rig = with_base(&shared, PAGES, 8 * period);
        let (image, first) = (stored_besides_the_log(&shared), shared.lock().now);
        for _ in 0..7 {
            let start = rig.below(PAGES - PAGES / 100);
            for next in start..start + PAGES / 100 {
                write(&shared, [if is_scattered { rig.below(PAGES) } else { next }], PAGE_BYTES);
            }
            rig.run_for(period);
        }
        let ratio = stored_besides_the_log(&shared) as f64 / image as f64;
        println!("scattered: {is_scattered}, {ratio:.2} images");
        assert!(ratio <= 1.3);
        look(&shared, |index| {
            [Target::Time(first), Target::Latest].map(|to| restore_both_ways(&shared, index, &to))
        });
    }
}

#[test]
fn under_a_sustained_load_a_lazy_restore_takes_few_requests_and_replays_little() {
    for pages in [300, 3000] {
        let shared = still_world();
        let mut rig = with_base(&shared, pages, HOUR);
        let mut targets = Vec::new();
        for round in 0..400 {
            write(&shared, (0..20).map(|_| rig.below(pages)).collect::<Vec<_>>(), PAGE_BYTES);
            rig.run_for(Duration::from_millis(500));
            targets.extend((round % 40 == 0).then(|| Target::Time(shared.lock().now)));
        }
        for target in targets.iter().chain([&Target::Latest]) {
            look(&shared, |index| {
                let before = shared.lock().requests;
                let plan =
                    Plan::new(&shared, index.clone(), target, ENGINE, &mut quiet).expect("a plan");
                assert!(shared.lock().requests - before <= 10, "planning is slow");
                let replayed = plan.end.bytes_since(plan.image.start);
                assert!(replayed <= 2 * rig.tuning.save_bytes, "{target} replays {replayed} bytes");
                restore_both_ways(&shared, index, target);
            });
        }
    }
}

#[test]
fn a_bulk_load_is_uploaded_once_as_log_and_once_as_pages() {
    const PAGES: u64 = 9000;
    let shared = still_world();
    let mut rig = with_base(&shared, 100, HOUR);
    rig.coordinator().counters.uploaded_bytes = 0;
    for first in (1000..1000 + PAGES).step_by(100) {
        write(&shared, [0, 2, 7].into_iter().chain(first..first + 100), PAGE_BYTES);
        rig.run_for(Duration::from_millis(500));
    }
    rig.run_for(Duration::from_secs(10));
    look(&shared, |index| restore_both_ways(&shared, index, &Target::Latest));
    let loaded = (PAGES as usize * PAGE_BYTES) as f64;
    let copies = rig.coordinator().counters.uploaded_bytes as f64 / loaded;
    println!("{copies:.2} bytes uploaded for each that was loaded");
    assert!(copies <= 2.5);
}

#[test]
fn a_new_volume_becomes_restorable_while_it_grows_faster_than_it_is_uploaded() {
    let shared = still_world();
    write(&shared, 0..6, PAGE_BYTES);
    shared.lock().added_per_scan = 3;
    let mut rig = Rig::new(&shared, HOUR);
    rig.tuning.part_bytes = PAGE_BYTES as u32;
    rig.steps(1);
    while rig.coordinator().complete_before().is_none() {
        assert!(shared.lock().log.len() < 1500, "the base does not end");
        rig.run_for(Duration::from_millis(500));
    }
}
