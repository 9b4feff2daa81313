//! The commit path: events in, batches out, the durable count to the server. One thread.
//!
//! A count of events is published only when the last record made from them is durable (rule M1). After an error
//! nothing more is published, so no sync in the server returns.

use std::collections::VecDeque;
use std::io::{ErrorKind, Read as _};
use std::os::fd::AsRawFd as _;
use std::os::unix::net::UnixStream;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{Receiver, Sender};
use std::time::{Duration, Instant, SystemTime};

use anyhow::{Context as _, bail};
use daemon::DaemonMetrics;
use daemon::activation::Stamp;
use daemon::maintenance::Command;
use mysql_seam::images::MysqlEvent;
use mysql_seam::{Board, Event, Note};
use types::{Lsn, WRITER_LEAD_BYTES_MAX};
use volume::VolumeLog;

use crate::activity::Tracker;
use crate::catalog::{Catalog, lock};
use crate::commits::Commits;
use crate::storage::Storage;
use crate::translate::Translator;

const READ_BYTES: usize = 256 << 10;
/// The pause while too much is not yet durable.
const BACK_PRESSURE: Duration = Duration::from_millis(5);
/// The longest pause while a noted statement runs.
const TICK: Duration = Duration::from_millis(50);

/// A stamp to store, and who is told the position that makes it durable.
pub type StampRequest = (Stamp, Sender<Lsn>);

pub struct Shipper {
    pub log: VolumeLog,
    pub translator: Translator,
    pub storage: Arc<Storage>,
    pub metrics: DaemonMetrics,
}

/// The part of the stream that has been read.
struct Incoming {
    stream: UnixStream,
    scratch: Vec<u8>,
    /// The start of an incomplete frame.
    pending: Vec<u8>,
    events: u64,
    commits: Commits,
    tracker: Tracker,
    waiting: VecDeque<Waiting>,
}

/// Events whose records are on their way.
struct Waiting {
    /// The count of all events up to these.
    events: u64,
    /// The position that makes them durable.
    end: Lsn,
    /// When they were read, if there is a commit among them.
    commit: Option<Instant>,
}

impl Shipper {
    /// Appends the records that `make` produces. They are sent with the next turn.
    pub fn append(
        &mut self,
        make: impl FnOnce(&mut Translator, &mut Catalog) -> anyhow::Result<()>,
    ) -> anyhow::Result<()> {
        let since = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
        self.translator.now = since.as_micros() as u64;
        make(&mut self.translator, &mut lock(&self.storage.catalog))?;
        self.metrics.records.inc_by(self.translator.records.len() as u64);
        for record in self.translator.records.drain(..) {
            volume::write::limits::check_length(&record)?;
            self.log.writer().submit(record, self.translator.innodb_lsn);
        }
        Ok(())
    }

    /// Waits until everything appended is durable.
    pub fn commit(&mut self, stop: &dyn Fn() -> bool) -> anyhow::Result<()> {
        self.log.send();
        while self.log.vdl() != self.log.writer().submitted() {
            if stop() {
                bail!("asked to stop while waiting for a write quorum");
            }
            let pause = self.log.idle();
            self.log.turn(pause)?;
            self.log.send();
        }
        Ok(())
    }

    /// Ships a server's events until `stop` is set.
    pub fn run(
        mut self,
        stream: UnixStream,
        board: &Board,
        (commands, stamps): (&Receiver<Command>, &Receiver<StampRequest>),
        stop: &AtomicBool,
    ) -> anyhow::Result<()> {
        stream.set_nonblocking(true)?;
        self.log.links().watch(stream.as_raw_fd())?;
        let (scratch, pending, waiting) = (vec![0; READ_BYTES], Vec::new(), VecDeque::new());
        let tracker = Tracker::new(self.translator.activity, self.translator.end(), Instant::now());
        let mut incoming = Incoming {
            stream,
            scratch,
            pending,
            events: 0,
            commits: Commits::default(),
            tracker,
            waiting,
        };
        let mut is_readable = true;
        while !stop.load(Ordering::Relaxed) {
            commands.try_iter().for_each(|command| command.apply(&mut self.log));
            for (stamp, stored) in stamps.try_iter() {
                self.append(|translator, catalog| translator.stamp(catalog, stamp))?;
                stored.send(self.log.writer().submitted().end).ok(); // the writer may be ending
            }
            incoming.tracker.tick(Instant::now());
            self.append(|translator, _| translator.set_activity(incoming.tracker.activity))?;
            let has_room = self.log.writer().lead_bytes() < WRITER_LEAD_BYTES_MAX;
            if is_readable && has_room {
                is_readable = self.read(&mut incoming)?;
            }
            board
                .wants_quiet
                .store(incoming.tracker.wants_quiet(Instant::now()), Ordering::Relaxed);
            self.log.send();
            self.publish(&mut incoming, board);
            let idle = self.log.idle().min(if incoming.tracker.activity.is_busy {
                TICK
            } else {
                Duration::MAX
            });
            let busy = if has_room { Duration::ZERO } else { BACK_PRESSURE };
            is_readable |= self.log.turn(if is_readable { busy } else { idle })?;
            self.publish(&mut incoming, board);
        }
        self.log.announce_before_closing();
        Ok(())
    }

    /// Appends what one read brings; returns whether there may be more.
    fn read(&mut self, incoming: &mut Incoming) -> anyhow::Result<bool> {
        let Incoming { stream, scratch, pending, events, commits, tracker, waiting } = incoming;
        let length = match stream.read(scratch) {
            Ok(length) => length,
            Err(error) if error.kind() == ErrorKind::Interrupted => return Ok(true),
            // The supervisor notices a server that has exited.
            Err(error)
                if matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::ConnectionReset) =>
            {
                0
            }
            Err(error) => return Err(error).context("cannot read the server's events"),
        };
        pending.extend_from_slice(&scratch[..length]);
        let (mut rest, noticed, mut committed) = (&pending[..], Instant::now(), 0);
        self.append(|translator, catalog| {
            while let Some(frame) = Event::take_frame(&mut rest) {
                *events += 1;
                if let Some(note) = Note::decode(frame) {
                    tracker.take(note, translator.end(), noticed);
                    translator.set_activity(tracker.activity)?;
                    continue;
                }
                if let Some(event) = MysqlEvent::decode(frame) {
                    translator.mysql_event(catalog, event)?;
                    continue;
                }
                let event = Event::decode(frame).context("unknown event")?;
                translator.event(catalog, event)?;
                committed += commits.count(event);
            }
            Ok(())
        })
        .context("the server wrote something that the volume cannot store")?;
        let taken = pending.len() - rest.len();
        if taken > 0 {
            pending.drain(..taken);
            self.metrics.commits.inc_by(committed);
            let (end, commit) =
                (self.log.writer().submitted().end, (committed > 0).then_some(noticed));
            waiting.push_back(Waiting { events: *events, end, commit });
        }
        Ok(length == scratch.len())
    }

    fn publish(&self, incoming: &mut Incoming, board: &Board) {
        if board.is_paused.load(Ordering::Relaxed) {
            return;
        }
        let durable = self.log.vdl().end;
        let mut reached = None;
        while let Some(waiting) = incoming.waiting.pop_front_if(|waiting| waiting.end <= durable) {
            if let Some(noticed) = waiting.commit {
                self.metrics.commit_wait.observe(noticed.elapsed().as_secs_f64());
            }
            reached = Some(waiting.events);
        }
        if let Some(events) = reached {
            board.set_durable(events);
        }
    }
}
