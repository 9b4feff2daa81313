//! A volume's writer with a made-up log, over the daemon's own connections: pages put, commits waited for.

use std::hash::{BuildHasher as _, RandomState};
use std::time::{Duration, Instant};

use anyhow::Result;
use bytes::Bytes;
use pgwal::keys::{Fork, Key, Rel};
use protocol::Record;
use registry::Client;
use types::{GroupId, Lsn, Span};
use volume::{Session, find_volume};
use wire::Change;

const TIMEOUT: Duration = Duration::from_secs(600);

/// Bytes of a page.
pub const PAGE: usize = 8192;

/// Different contents of pages, so that no batch has one twice.
const NOISE_PAGES: usize = 64;

/// Pages that do not compress.
fn noise() -> Bytes {
    let random = RandomState::new();
    (0..NOISE_PAGES * PAGE / 8).flat_map(|at| random.hash_one(at).to_le_bytes()).collect()
}

/// A writer.
pub struct Writer {
    session: Session,
    last: Span,
    noise: Bytes,
}

impl Writer {
    /// Makes and opens a volume of this name.
    ///
    /// # Errors
    /// When the control plane or the nodes refuse.
    pub fn open(control: &Client, name: &str) -> Result<Writer> {
        let volume = find_volume(control, name, None, &|| true)?;
        let mut session = Session::open(control, &volume, name, TIMEOUT)?;
        Ok(Writer { last: session.log().vdl(), session, noise: noise() })
    }

    /// Adds a record that gives a page its content.
    pub fn put(&mut self, page: u32, bytes: usize) {
        let start = self.last.end.max(Lsn(8)); // nothing starts at zero
        let rel = Rel { tablespace: 1663, database: 5, relation: 16_384 };
        let key = Key::Block(rel, Fork::Main, page).encode();
        let content =
            self.noise.slice(page as usize % NOISE_PAGES * PAGE..).slice(..bytes.clamp(8, PAGE));
        let body = Bytes::copy_from_slice(&start.0.to_le_bytes());
        let span = Span { start, end: start.plus((bytes as u64).next_multiple_of(8)) };
        let parts = vec![(GroupId(0), vec![Change::Put(key, content)], body)];
        self.session.log().writer().submit(Record { span, prev: self.last.start, parts }, 3);
        self.last = span;
    }

    /// Bytes of log that are not yet durable.
    #[must_use]
    pub fn lead(&mut self) -> u64 {
        self.session.log().writer().lead_bytes()
    }

    /// The time for each MiB that the nodes ask for.
    pub fn pace(&mut self) -> Duration {
        self.session.log().bulk_pace()
    }

    /// Sends what there is and takes in what the nodes say, for at most so long.
    ///
    /// # Errors
    /// When fenced.
    pub fn turn(&mut self, timeout: Duration) -> Result<()> {
        self.session.log().send();
        let pause = self.session.log().idle().min(timeout);
        self.session.log().turn(pause)?;
        Ok(())
    }

    /// Waits until all of it is durable at four of six; returns how long that took.
    ///
    /// # Errors
    /// When fenced.
    pub fn commit(&mut self) -> Result<Duration> {
        let begun = Instant::now();
        self.session.commit(TIMEOUT)?;
        let took = begun.elapsed();
        self.session.log().idle();
        Ok(took)
    }
}
