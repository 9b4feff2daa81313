//! The little that backup must know about a database engine.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use protocol::Record;
use types::PageKey;

use crate::time::Time;

/// How far a writer's clock may be ahead of the archiver's before its commit times are distrusted.
const CLOCK_SKEW_MAX: Duration = Duration::from_secs(2);

/// The engine's functions.
#[derive(Clone, Copy, Debug)]
pub struct Engine {
    /// When this record committed or prepared a transaction; `None` for every other record. The time must be taken
    /// after the client asked, and before the record gets its place in the log.
    pub commit_time: fn(&[u8]) -> Option<Time>,
    /// The content that a restored volume gets wherever the backup stores a whole page.
    pub restored_page: fn(&PageKey, Bytes) -> Bytes,
}

impl Engine {
    /// The commit time of a record that had been written by `archived` (rule B6).
    pub(crate) fn time_of(&self, record: &Record, archived: Time) -> Option<Time> {
        let (_, _, body) = record.parts.iter().find(|(_, _, body)| !body.is_empty())?;
        Some(Engine::trusted((self.commit_time)(body)?, archived))
    }

    /// What a record's own commit time counts as.
    pub(crate) fn trusted(time: Time, archived: Time) -> Time {
        time.min(archived.plus(CLOCK_SKEW_MAX))
    }
}

/// What applies records to pages, if the caller has given it (rule B26).
#[derive(Clone, Default)]
pub(crate) struct Redo(pub Option<Arc<dyn types::Engine>>);

impl Redo {
    pub fn get(&self) -> Option<&dyn types::Engine> {
        self.0.as_deref()
    }
}

impl fmt::Debug for Redo {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Redo").field(&self.0.is_some()).finish()
    }
}
