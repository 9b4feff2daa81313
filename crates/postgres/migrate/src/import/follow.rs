//! Streams the source's WAL into the volume, split by group as a writer's own would be.

use std::time::{Duration, Instant};

use anyhow::{Context as _, bail, ensure};
use bytes::Bytes;
use compute::catalog::changes::Draft;
use compute::ingest::split::Router;
use input::size;
use pgwal::Decoder;
use pgwal::large::LargeRecord;
use pgwal::layout::op::{dbase, rm};
use types::Lsn;

use super::server::Server;
use super::target::Target;
use crate::libpq::{Connection, Received, Reply, SourceError};

const TURN: Duration = Duration::from_millis(20);
/// Between two status messages: when the durable point has moved, and when it has not.
const CONFIRM_EVERY: Duration = Duration::from_millis(200);
const HEARTBEAT_EVERY: Duration = Duration::from_secs(5);
/// Between two lines while the import keeps up.
const REPORT_EVERY: Duration = Duration::from_secs(10);
/// Less than this counts as caught up; it takes a fraction of a second to write.
const CAUGHT_UP_BYTES: u64 = 4 << 20;
/// Header of a message with WAL: its position, the server's flush position and its clock.
const DATA_HEADER: usize = 24;

/// A record whose effect is not in the WAL, so that only a new base backup has it.
#[derive(Debug, thiserror::Error)]
#[error("the source copied a database without logging it (STRATEGY file_copy or SET TABLESPACE)")]
pub(super) struct UnloggedCopy;

/// A volume with a complete base backup.
pub(super) struct Follower<'a> {
    pub target: Target<'a>,
    pub router: Router,
    /// Where the source's WAL begins in the volume.
    pub start: Lsn,
    /// Changes that go with the next record.
    pub pending: Draft,
}

impl Follower<'_> {
    /// Streams until everything below `until` is durable; without it, until something fails.
    ///
    /// A stream with an end does not use the slot, which a command that was just fenced may still hold.
    pub fn stream(&mut self, server: &mut Server<'_>, until: Option<Lsn>) -> anyhow::Result<()> {
        let (last, context) = (self.target.last(), self.target.context);
        let (prev, from) = self.router.catalog.resume_after(last);
        let (from, prev) =
            if last.end > self.start { (from, Some(prev)) } else { (self.start, None) };
        let (system_id, timeline) = (server.identity.system_id, server.identity.timeline);
        let mut decoder = Decoder::new(from, prev, server.segment_size, Some(system_id), None)
            .dialect(server.dialect());
        let (mut received, mut flushed) = (from, server.flushed()?);
        let mut connection = server.replication()?;
        let slot = if until.is_none() { format!("SLOT {} ", server.slot) } else { String::new() };
        connection.send(&format!("START_REPLICATION {slot}PHYSICAL {from} TIMELINE {timeline}"))?;
        ensure!(
            matches!(connection.reply()?, Some(Reply::Copy)),
            SourceError("the source sends no WAL".to_owned())
        );

        let (mut confirmed, mut reported) = ((Lsn::ZERO, Instant::now()), None::<(Lsn, Instant)>);
        while until.is_none_or(|until| received < until) {
            let mut is_asked = false;
            // Whatever has arrived together goes out in one batch.
            let wait =
                if self.target.last() == self.target.durable() { TURN } else { Duration::ZERO };
            match connection.receive(wait)? {
                Received::Message(message) => match message.bytes().split_first() {
                    Some((b'w', body)) if body.len() >= DATA_HEADER => {
                        let (at, wal) = (position(body, 0), &body[DATA_HEADER..]);
                        decoder.feed(at, wal)?;
                        (received, flushed) = (at.plus(wal.len() as u64), position(body, 8));
                        while let Some(record) =
                            decoder.next().context("cannot decode the source's WAL")?
                        {
                            self.write(&record, server.segment_size)?;
                        }
                        self.target.grow(&mut self.router.catalog)?;
                    }
                    Some((b'k', body)) => is_asked = body.last() == Some(&1),
                    _ => bail!("the WAL stream has a message of an unknown kind"),
                },
                Received::Nothing => {
                    self.target.flush()?;
                    self.target.turn(if wait.is_zero() { TURN / 10 } else { Duration::ZERO })?;
                }
                Received::End => {
                    connection.reply()?;
                    bail!(SourceError("the source ended the WAL stream".to_owned()));
                }
            }
            // The source must keep a record until all its pieces are durable.
            let durable = self.target.durable().end.min(decoder.position()).max(self.start);
            let every = if durable == confirmed.0 { HEARTBEAT_EVERY } else { CONFIRM_EVERY };
            if is_asked || confirmed.1.elapsed() >= every {
                self.target.flush()?;
                confirm(&mut connection, durable)?;
                confirmed = (durable, Instant::now());
            }
            let behind = flushed.0.saturating_sub(durable.0);
            context.note_caught_up(until.is_none() && behind <= CAUGHT_UP_BYTES);
            if behind > CAUGHT_UP_BYTES {
                context.progress(|| {
                    format!("following the WAL: at {durable}, {} behind", size::format(behind))
                })?;
            } else if until.is_none()
                && reported.is_none_or(|(at, when)| at != durable && when.elapsed() >= REPORT_EVERY)
            {
                context.say(&format!(
                    "caught up at {durable}; stop the source's writes, then add --cutover"
                ));
                reported = Some((durable, Instant::now()));
            }
            context.check_interrupt()?;
        }
        self.target.commit()
    }

    fn write(&mut self, record: &pgwal::Record, segment_size: u32) -> anyhow::Result<()> {
        // Also if the original is not in the volume: the base backup may have come too late for it, and too early for the copy.
        ensure!((record.rmid, record.op()) != (rm::DBASE, dbase::CREATE_FILE_COPY), UnloggedCopy);
        let Some(large) = LargeRecord::of(record.span.start, &record.bytes, segment_size) else {
            let split = self.router.route(record)?;
            return self.submit(split);
        };
        while let Some(piece) = large.piece_after(self.target.last().end) {
            let read = &mut |range| Ok(record.bytes.slice(range).to_vec());
            let split = self.router.route_piece(&piece, record.dialect(), read)?;
            self.submit(split)?;
        }
        self.target.commit()
    }

    fn submit(&mut self, mut split: protocol::Record) -> anyhow::Result<()> {
        for (group, changes) in std::mem::take(&mut self.pending).into_parts() {
            match split.parts.binary_search_by_key(&group, |(group, ..)| *group) {
                Ok(at) => split.parts[at].1.extend(changes),
                Err(at) => split.parts.insert(at, (group, changes, Bytes::new())),
            }
        }
        self.target.watermark = self.router.xids.next();
        self.target.write(split)
    }
}

fn position(body: &[u8], at: usize) -> Lsn {
    Lsn(body[at..].first_chunk().map_or(0, |bytes| u64::from_be_bytes(*bytes)))
}

/// Lets the slot release the WAL that is durable in the volume (rule M4).
fn confirm(connection: &mut Connection<'_>, durable: Lsn) -> anyhow::Result<()> {
    let position = durable.0.to_be_bytes();
    // Written, flushed, applied, the clock, and no request for an answer.
    connection.put(&[&b"r"[..], &position, &position, &position, &[0; 9]].concat())
}
