//! Fixed work for `cargo xtask instructions`: `ship ship-JOB TIMES` prints the records of a job.
//!
//! It ships real WAL as the daemon does, from the files to the batches for six members, and takes their acknowledgements.
//! The first run records that WAL from a stock server, into a directory beside the program.

#[path = "../tests/it/shipping/jobs.rs"]
mod jobs;
#[path = "../tests/it/shipping/members.rs"]
mod members;

use compute::catalog::Catalog;
use compute::ingest::split::Router;
use compute::ingest::turn;
use compute::ingest::xids::Xids;
use types::GroupId;

use crate::jobs::{JOBS, Recording};

const ROWS: u32 = 100_000;
const USAGE: &str = "usage: ship ship-(copy|insert|update|tpcb|varied) TIMES";

/// Returns the catalog after a job, and the number of its records.
fn ship(recording: &Recording, job: usize, catalog: Catalog) -> (Catalog, u64) {
    let (last, mut tail, end) = recording.job(job);
    let (mut writer, mut records) = (members::writer(2, last), 0);
    let mut router = Router::new(catalog, Xids::new(0), false);
    while tail.position() < end {
        records += turn::submit(&mut tail, &mut router, &mut writer, end).expect("stored").records;
        members::deliver(&mut writer, &mut drop);
    }
    (router.catalog, records)
}

fn main() {
    let mut arguments = std::env::args().skip(1);
    let (kind, times) = arguments.next().zip(arguments.next()).expect(USAGE);
    let job = JOBS.iter().position(|job| kind.strip_prefix("ship-") == Some(job)).expect(USAGE);
    let dir = std::env::current_exe().expect("a path").with_file_name("ship-wal");
    let recording = Recording::of(&dir, ROWS).expect("PostgreSQL 15 is installed");
    let empty = Catalog::new(10 << 30, [GroupId(0), GroupId(1)]);
    let catalog = (0..job).fold(empty, |catalog, before| ship(&recording, before, catalog).0);
    let rounds =
        (0..times.parse().expect(USAGE)).map(|_: u32| ship(&recording, job, catalog.clone()).1);
    println!("{}", rounds.max().unwrap_or(0));
}
