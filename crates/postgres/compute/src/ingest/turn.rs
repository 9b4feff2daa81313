//! One turn of shipping: about a MiB of local WAL is read, routed and submitted (rule D323).

use anyhow::Context as _;
use pgwal::Record;
use pgwal::layout::op;
use protocol::Writer;
use types::{Lsn, WRITER_LEAD_BYTES_MAX};
use volume::write::limits::check_length;

use crate::ingest::plain::PlainRun;
use crate::ingest::split::Router;
use crate::ingest::wal_tail::{Sink, WalTail};

pub(crate) const CANNOT_STORE: &str = "PostgreSQL wrote a record that the volume cannot store";

/// What a turn has submitted.
#[derive(Clone, Copy, Debug, Default)]
pub struct Turn {
    /// All records.
    pub records: u64,
    /// Those that were plain.
    pub plain: u64,
    /// Those that commit a transaction.
    pub commits: u64,
    /// Whether it has left small records for the next turn, or may have.
    pub has_more: bool,
}

struct Submitter<'a> {
    router: &'a mut Router,
    writer: &'a mut Writer,
    run: PlainRun,
    /// A record that ends here or later is the last: too much is not durable.
    limit: Lsn,
    turn: Turn,
    failure: Option<anyhow::Error>,
}

impl Sink for Submitter<'_> {
    #[inline]
    fn borrow(&mut self, record: &Record<&[u8]>) -> bool {
        let is_taken =
            record.span.end < self.limit && self.run.submit(self.router, self.writer, record);
        self.turn.plain += u64::from(is_taken);
        is_taken
    }

    fn take(&mut self, record: Record) -> bool {
        let split = self.router.route(&record).map_err(anyhow::Error::from);
        match split.and_then(|split| check_length(&split).map(|()| split)) {
            Ok(split) => self.writer.submit(split, self.router.xids.next()),
            Err(error) => self.failure = Some(error),
        }
        self.run.restart(self.router);
        self.turn.records += 1;
        self.turn.commits += u64::from(is_commit(&record));
        self.failure.is_none() && record.span.end < self.limit
    }
}

fn is_commit(record: &Record) -> bool {
    record.rmid == op::rm::XACT
        && matches!(
            record.info & op::xact_flags::OP_MASK,
            op::xact::COMMIT | op::xact::COMMIT_PREPARED
        )
}

/// Submits whole records below `written`, up to a large one.
///
/// # Errors
/// When the WAL cannot be read, or has a record that cannot be stored. The writer cannot go on then.
pub fn submit(
    tail: &mut WalTail,
    router: &mut Router,
    writer: &mut Writer,
    written: Lsn,
) -> anyhow::Result<Turn> {
    let (run, limit) = (PlainRun::new(router), writer.vdl().end.plus(WRITER_LEAD_BYTES_MAX));
    let mut submitter =
        Submitter { router, writer, run, limit, turn: Turn::default(), failure: None };
    let has_more =
        tail.read_turn(written, &mut submitter).context("cannot read PostgreSQL's log")?;
    let Submitter { turn, failure, .. } = submitter;
    let turn = Turn { records: turn.records + turn.plain, has_more, ..turn };
    failure.map_or(Ok(turn), |error| Err(error.context(CANNOT_STORE)))
}
