//! Reads a range of the log back from the storage nodes and merges the groups' parts into records.
//!
//! Members may hold parts beyond the durable point, so the caller ends the range at or below it. Unlike a tailer's,
//! the range may begin within a record, and has the records of only those groups that were read.

use std::collections::BTreeMap;

use anyhow::{bail, ensure};
use bytes::Bytes;
use protocol::Record;
use types::{Lsn, SegmentId, Span};

use super::fetch::{Fetched, LogRequest};
use crate::read::reports::Standing;
use crate::read::scan::NodeReader;

/// About how much of a group's log is requested at once.
const PULL_BYTES: u32 = 8 << 20;

/// One record of the log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LogRecord {
    /// Its position.
    pub span: Span,
    /// Start of the record before it.
    pub prev: Lsn,
    /// The engine's bytes; empty until a group that stores them has been read.
    pub bytes: Bytes,
}

impl From<Record> for LogRecord {
    fn from(Record { span, prev, parts }: Record) -> LogRecord {
        let bytes = parts.into_iter().map(|(_, _, body)| body).find(|body| !body.is_empty());
        LogRecord { span, prev, bytes: bytes.unwrap_or_default() }
    }
}

/// Collects the records of one range, group by group.
pub struct LogReader<'a, F> {
    nodes: &'a mut NodeReader,
    start: Lsn,
    is_past_end: F,
    records: BTreeMap<Lsn, LogRecord>,
}

impl<'a, F: Fn(&LogRecord) -> bool> LogReader<'a, F> {
    /// A reader of the records that end after `start`, up to the first one for which `is_past_end` holds.
    pub fn new(nodes: &'a mut NodeReader, start: Lsn, is_past_end: F) -> Self {
        LogReader { nodes, start, is_past_end, records: BTreeMap::new() }
    }

    /// Adds one group's parts.
    ///
    /// # Errors
    /// When no complete member answers, or none retains the range any more.
    pub fn pull(&mut self, segment: SegmentId, standing: &Standing) -> anyhow::Result<()> {
        let (group, mut after) = (segment.group, self.start);
        while after < standing.complete_to {
            let request = LogRequest::new(segment, &standing.history, after, PULL_BYTES);
            let message = request.message();
            let answers = self.nodes.race(&standing.readers, &message);
            let Fetched::Batches(batches, _) = request.first_with_log(answers)? else {
                bail!("group {group} no longer has its log after {after}");
            };
            let last = batches.last().map_or(after, |batch| batch.header.last);
            ensure!(last > after, "the log of group {group} does not continue after {after}");
            after = last;
            for part in batches.into_iter().flat_map(|batch| batch.parts) {
                let new =
                    LogRecord { span: part.meta.span, prev: part.meta.prev, bytes: part.body };
                if new.span.end <= self.start {
                    continue;
                }
                if (self.is_past_end)(&new) {
                    return Ok(());
                }
                if self.records.get(&new.span.start).is_none_or(|known| known.bytes.is_empty()) {
                    self.records.insert(new.span.start, new);
                }
            }
        }
        Ok(())
    }

    /// The records in log order.
    #[must_use]
    pub fn into_records(self) -> Vec<LogRecord> {
        self.records.into_values().collect()
    }
}
