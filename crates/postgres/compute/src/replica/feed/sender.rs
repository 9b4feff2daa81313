//! Serves a standby's WAL receiver from the volume (D102).
//!
//! A receiver always asks for a segment from its beginning. What the server has already replayed of it is sent back
//! from its own `pg_wal`, so a session keeps no state from the one before and needs no older log from the nodes.

use std::fs::File;
use std::io::{self, BufReader, Read, Write as _};
use std::net::Shutdown;
use std::os::unix::net::{UnixListener, UnixStream};
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, channel};
use std::sync::{Arc, Weak};
use std::thread::Builder;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use anyhow::{Context as _, anyhow, ensure};
use pgwal::layout::op::{rm, xlog};
use pgwal::layout::{record, segment_name, segment_start};
use pgwal::{Record, SegmentBuilder};
use pgwire::messages::fatal;
use pgwire::replies;
use rustix::net::sockopt::socket_peercred;
use types::{GroupId, History, Lsn, Timeline};
use volume::LogRecord;

use super::protocol::{self, Command};
use super::source::Source;
use super::start;
use super::tail::Tail;
use crate::bootstrap::rebuild::{self, begins};
use crate::bootstrap::timelines::Lineage;

/// Pause between two looks at the durable point while it moves, and once it has stood still for [`QUIET_AFTER`].
const POLL_BUSY: Duration = Duration::from_millis(2);
const POLL_QUIET: Duration = Duration::from_millis(20);
const QUIET_AFTER: Duration = Duration::from_secs(1);
const KEEPALIVE_EVERY: Duration = Duration::from_millis(500);
const ACCEPT_AGAIN_AFTER: Duration = Duration::from_millis(200);
/// Longest message of a WAL receiver.
const MESSAGE_BYTES_MAX: usize = 10_000;
/// WAL in one message.
const SEND_BYTES_MAX: usize = 128 << 10;
/// Longest beginning of a record, cut off by a crash of PostgreSQL, that is rebuilt in memory.
const CUT_OFF_BYTES_MAX: u64 = 64 << 20;
/// PostgreSQL counts time from the year 2000.
const POSTGRES_EPOCH: Duration = Duration::from_secs(946_684_800);

/// Serves sessions until the listener is shut down; they end with `wanted`.
pub(super) fn accept(listener: &UnixListener, source: &Arc<Source>, wanted: &Weak<()>) {
    for socket in listener.incoming() {
        let (source, wanted) = (Arc::clone(source), wanted.clone());
        let thread = Builder::new().name("feed".to_owned());
        match socket.and_then(|socket| thread.spawn(move || serve(&socket, &source, &wanted))) {
            Ok(_) => {}
            Err(error) if error.kind() == io::ErrorKind::InvalidInput => return, // shut down
            Err(_) => std::thread::sleep(ACCEPT_AGAIN_AFTER),
        }
    }
}

fn serve(mut socket: &UnixStream, source: &Source, wanted: &Weak<()>) {
    // The log is not for other local users.
    if !socket_peercred(socket).is_ok_and(|peer| peer.uid == rustix::process::geteuid()) {
        return;
    }
    let (said, heard) = channel();
    std::thread::scope(|scope| {
        let reader = Builder::new().name("feed".to_owned());
        let outcome = reader.spawn_scoped(scope, move || listen(socket, &said).ok());
        let session = Session { socket, source, heard, wanted };
        if let Err(error) = outcome.map_err(anyhow::Error::from).and_then(|_| session.run())
            && !error.is::<io::Error>()
        {
            let error = format!("{error:#}");
            tracing::warn!(error, "cannot stream WAL from the volume");
            socket.write_all(&fatal("58000", &error, "")).ok(); // it may be gone
        }
        socket.shutdown(Shutdown::Both).ok(); // ends the reader
    });
}

/// Passes on the receiver's messages, its startup packet first. Its status reports are dropped.
fn listen(socket: &UnixStream, to: &Sender<(u8, Vec<u8>)>) -> io::Result<()> {
    let (mut socket, mut kind) = (BufReader::new(socket), [0]);
    loop {
        let mut length = [0; 4];
        socket.read_exact(&mut length)?;
        let length = (u32::from_be_bytes(length) as usize).checked_sub(4);
        let length = length.filter(|length| *length <= MESSAGE_BYTES_MAX);
        let mut body = vec![0; length.ok_or(io::ErrorKind::InvalidData)?];
        socket.read_exact(&mut body)?;
        if kind != *b"d" && to.send((kind[0], body)).is_err() {
            return Ok(());
        }
        socket.read_exact(&mut kind)?;
    }
}

struct Session<'a> {
    socket: &'a UnixStream,
    source: &'a Source,
    heard: Receiver<(u8, Vec<u8>)>,
    wanted: &'a Weak<()>,
}

/// The log as it is known at one moment.
struct View {
    history: History,
    durable: Lsn,
    lineage: Lineage,
    /// The newest timeline that the server may follow.
    newest: Timeline,
}

impl Session<'_> {
    fn send(&self, bytes: &[u8]) -> anyhow::Result<()> {
        let mut socket = self.socket;
        Ok(socket.write_all(bytes)?)
    }

    fn view(&self) -> View {
        let known = self.source.known();
        let lineage = Lineage::of(&known.history, self.source.segment_size, known.durable);
        let own = known.own.and_then(|own| lineage.range(own));
        let newest =
            own.map_or(lineage.newest(), |(at, _)| lineage.at(Lsn(at.0.saturating_sub(1))));
        View { history: known.history.clone(), durable: known.durable, lineage, newest }
    }

    fn run(&self) -> anyhow::Result<()> {
        let Ok(_startup) = self.heard.recv() else { return Ok(()) };
        // The history must cover what the server has replayed, whatever it has followed so far.
        let replayed = self.source.log.replayed();
        let standing = self.source.whereabouts.standing_as_of(GroupId(0), replayed);
        let standing = standing.map_err(anyhow::Error::msg)?;
        self.source.learn(&standing.history, standing.durable.max(replayed));
        self.send(&replies::welcome())?;
        while let Ok((b'Q', body)) = self.heard.recv() {
            let view = self.view();
            let row = match Command::parse(&body).context("unsupported replication command")? {
                Command::Identify => {
                    let (id, durable) =
                        (self.source.system_id.to_string(), view.durable.to_string());
                    vec![id, view.newest.to_string(), durable, String::new()]
                }
                Command::History(timeline) => {
                    ensure!(timeline <= view.newest, "timeline {timeline} has not begun");
                    // The volume's first timeline has no known parents.
                    let text = view.lineage.history_file(timeline).unwrap_or_default();
                    vec![format!("{:08X}.history", timeline.0), text]
                }
                Command::Start(from, timeline) => {
                    let Some((next, begins)) = self.stream(from, timeline)? else { break };
                    self.send(protocol::STREAM_ENDS)?;
                    let Ok((b'c', _)) = self.heard.recv() else { break };
                    self.send(&protocol::next_timeline(next, begins))?;
                    continue;
                }
            };
            self.send(&replies::result(&[row]))?;
        }
        Ok(())
    }

    /// Streams a timeline. Returns the next one and where it begins, or `None` when the session is over.
    fn stream(&self, from: Lsn, timeline: Timeline) -> anyhow::Result<Option<(Timeline, Lsn)>> {
        let Source { version, system_id, segment_size, .. } = *self.source;
        let range = |view: &View| {
            view.lineage.range(timeline).with_context(|| format!("there is no timeline {timeline}"))
        };
        let view = self.view();
        let replayed = self.source.log.replayed().min(range(&view)?.1);
        self.send(protocol::STREAM_BEGINS)?;
        let mut sent = self.send_replayed(&view, (from, replayed), timeline)?;
        let mut wal =
            SegmentBuilder::for_version(version, timeline, system_id, segment_size, replayed);
        let (mut tail, mut open) = (Tail::new(self.source, replayed), None);
        let (mut moved, mut spoke) = (Instant::now(), Instant::now());
        while self.wanted.strong_count() > 0 {
            let view = self.view();
            let end = range(&view)?.1;
            if from > end && replayed < end {
                return Err(
                    self.give_up(format!("the WAL record after {replayed} was never finished"))
                );
            }
            if wal.position() >= end && timeline < view.newest {
                return Ok(Some((view.lineage.at(end), end)));
            }
            let records = tail.read(&view.history, view.durable.min(end));
            for record in &records {
                self.lay((&mut wal, &mut open), &view.lineage, record)?;
            }
            while sent < wal.position() {
                let bytes = wal.written_from(sent).context("WAL was dropped before it was sent")?;
                sent = self.send_wal(sent, view.durable, bytes)?;
            }
            wal.take_complete();
            if !records.is_empty() {
                (moved, spoke) = (Instant::now(), Instant::now());
                continue;
            }
            if spoke.elapsed() > KEEPALIVE_EVERY {
                self.send(&protocol::keepalive(view.durable, now()))?;
                spoke = Instant::now();
            }
            let pause = if moved.elapsed() < QUIET_AFTER { POLL_BUSY } else { POLL_QUIET };
            if self.heard.recv_timeout(pause) != Err(RecvTimeoutError::Timeout) {
                break; // the receiver is gone or has had enough
            }
            tail.watch();
        }
        Ok(None)
    }

    /// Sends `from..to` out of the server's own files; returns where the stream goes on.
    fn send_replayed(
        &self,
        view: &View,
        (mut from, to): (Lsn, Lsn),
        timeline: Timeline,
    ) -> anyhow::Result<Lsn> {
        let size = self.source.segment_size;
        ensure!(from == segment_start(from, size), "{from} is not the start of a segment");
        while from < to {
            let end = to.min(from.plus(size.into()));
            // A timeline's first segment begins as a copy of its parent's.
            let owners = [view.lineage.at(Lsn(end.0 - 1)), timeline];
            let names = owners.map(|of| segment_name(of, from.0 / u64::from(size), size));
            let directory = self.source.pgdata.join("pg_wal");
            let file = names.iter().find_map(|name| File::open(directory.join(name)).ok());
            let mut bytes = vec![0; end.bytes_since(from) as usize];
            if file.is_none_or(|mut file| file.read_exact(&mut bytes).is_err()) {
                let why = format!("cannot read the replayed WAL in {}", names[0]);
                return Err(self.give_up(why));
            }
            from = self.send_wal(from, view.durable, &bytes)?;
        }
        Ok(from)
    }

    fn send_wal(&self, mut at: Lsn, durable: Lsn, bytes: &[u8]) -> anyhow::Result<Lsn> {
        for piece in pieces(at, bytes) {
            self.send(&protocol::wal(at, durable, now(), piece))?;
            at = at.plus(piece.len() as u64);
        }
        Ok(at)
    }

    /// Has the replica attach anew, and ends the session.
    fn give_up(&self, why: String) -> anyhow::Error {
        self.source.known().stuck = Some(why.clone());
        anyhow!(why)
    }

    /// Appends a record to the WAL, and notes the limits that it raises. `open` is the start of a large record of
    /// which some pieces, but not all, have been appended.
    fn lay(
        &self,
        (wal, open): (&mut SegmentBuilder, &mut Option<Lsn>),
        lineage: &Lineage,
        next: &LogRecord,
    ) -> anyhow::Result<()> {
        let (expected, span) = (wal.next_start(), next.span);
        ensure!(begins(next) == expected, "record {span} does not begin at {expected}");
        // Pieces are sent before it is known whether their record will be finished (D173).
        let piece = rebuild::piece(next);
        let live = piece.filter(|piece| !rebuild::is_unfinished(lineage, piece));
        let continued = live.filter(|piece| !piece.is_first()).map(|piece| piece.record.start);
        let follows_filler = wal.position() == self.source.started_at;
        if continued != *open
            || follows_filler && rebuild::wal_link(next) != next.prev
            || span.start.bytes_since(expected) > CUT_OFF_BYTES_MAX
        {
            let why = format!("replay cannot pass the large WAL record before {}", span.start);
            return Err(self.give_up(why));
        }
        *open = live.filter(|piece| !piece.is_last()).map(|piece| piece.record.start);
        rebuild::append(wal, next, live.is_none())?;
        let kind = (next.bytes[record::RMID], next.bytes[record::INFO] & 0xf0);
        if kind == (rm::XLOG, xlog::PARAMETER_CHANGE) {
            let main = Record::parse(span, next.bytes.clone())?.main;
            let values =
                main.as_chunks::<4>().0.first_chunk().context("a short parameter record")?;
            self.source.known().least = start::limits(values.map(u32::from_le_bytes));
        }
        Ok(())
    }
}

/// Cuts WAL that begins at `at` into messages, at page boundaries. Replay takes a record that is cut anywhere else for
/// a damaged one, and restarts the stream.
fn pieces(at: Lsn, bytes: &[u8]) -> impl Iterator<Item = &[u8]> {
    let to_boundary = at.0.next_multiple_of(SEND_BYTES_MAX as u64) - at.0;
    let (first, rest) = bytes.split_at(bytes.len().min(to_boundary as usize));
    first.chunks(SEND_BYTES_MAX).chain(rest.chunks(SEND_BYTES_MAX))
}

/// The time in a sender's messages, which the receiver only displays.
fn now() -> i64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH + POSTGRES_EPOCH);
    since.map_or(0, |since| i64::try_from(since.as_micros()).unwrap_or(i64::MAX))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn messages_are_cut_only_at_page_boundaries() {
        let lengths = |at, bytes| Vec::from_iter(pieces(Lsn(at), &vec![0; bytes]).map(<[u8]>::len));
        assert_eq!(lengths(72, 300_000), [131_000, 131_072, 37_928]);
        assert_eq!(lengths(1 << 24, 131_073), [131_072, 1]);
        assert_eq!(lengths(72, 100), [100]);
    }
}
