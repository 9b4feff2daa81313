//! A reader loop: connections whose first request was a read live here, away from the log loop.

use std::sync::Arc;
use std::sync::mpsc::Receiver;
use std::time::Instant;

use link::LinkError;
use wire::{Message, frame};

use crate::net::channels::{LOG_LOOP, Mail, Post};
use crate::net::connections::Lines;
use crate::read::disk::answer_or_queue;
use crate::read::handlers::{self, Exports};
use crate::requester::{ConnectionId, Requester};
use crate::shared::Shared;

/// Bytes of questions read in one turn.
const TURN_BYTES: usize = 256 << 10;

/// One reader loop.
pub(crate) struct Reader {
    at: usize,
    shared: Arc<Shared>,
    lines: Lines,
    post: Post,
    mail: Receiver<Mail>,
    exports: Exports,
}

impl Reader {
    pub(crate) fn new(
        at: usize,
        shared: Arc<Shared>,
        lines: Lines,
        post: Post,
        mail: Receiver<Mail>,
    ) -> Reader {
        Reader { at, shared, lines, post, mail, exports: Exports::new() }
    }

    /// Serves until told to stop.
    pub(crate) fn run(mut self) -> anyhow::Result<()> {
        while !self.shared.stopping() {
            let woken = self.lines.wait(None)?;
            if woken.mail && !self.read_mail() {
                return Ok(());
            }
            let mut asked = Vec::new();
            let ended =
                self.lines.receive(TURN_BYTES, |line, messages| asked.push((line, messages)));
            for (line, messages) in asked {
                for (request, message) in messages {
                    self.take(line, request, message);
                }
                self.flush(); // one line's answers do not wait for another's pages
            }
            self.closed(ended); // after its last questions, which may have pinned files
            self.flush();
        }
        Ok(())
    }

    fn read_mail(&mut self) -> bool {
        while let Ok(mail) = self.mail.try_recv() {
            match mail {
                Mail::Stop => return false,
                Mail::Handover { line, connection, messages } => {
                    if let Err(error) = self.lines.add(line, *connection) {
                        tracing::warn!(%error, "cannot move a connection to a reader thread");
                        continue;
                    }
                    for (request, message) in messages {
                        self.take(line, request, message);
                    }
                }
                Mail::Ask { from, message } => {
                    if let Some(answer) =
                        answer_or_queue(&self.shared, &mut self.exports, (from, None), message)
                    {
                        self.answer(from, &answer);
                    }
                }
                Mail::Chain { to, job } => {
                    let answer = handlers::chain(&self.shared, job);
                    self.answer(to, &answer);
                }
                Mail::Answer { line, bytes } => self.lines.send_bytes(line, bytes),
                Mail::Assigned(_)
                | Mail::Deleted(_)
                | Mail::LowWater(_)
                | Mail::Hydrating { .. }
                | Mail::Hydrated { .. }
                | Mail::NotHydrated { .. }
                | Mail::CopyWhole { .. }
                | Mail::Seeded { .. }
                | Mail::Dropped(_) => {
                    tracing::error!("internal error: a log request reached a reader thread");
                }
            }
        }
        true
    }

    fn take(&mut self, line: ConnectionId, request: u64, message: Message) {
        let from = Requester { at: self.at, line, request };
        if handlers::is_read(&message) {
            let asker = (from, self.lines.version(line));
            if let Some(answer) = answer_or_queue(&self.shared, &mut self.exports, asker, message) {
                self.lines.send(line, request, &answer);
            }
            return;
        }
        // Gossip never comes to a reader loop, and a replica must not slow its writer.
        if let Message::Pull { segment, after, .. } = &message
            && self.lines.is_from_node(line)
        {
            self.shared
                .followers
                .note(self.shared.store.log_bytes_since(*segment, *after), Instant::now());
        }
        if !self.post.post(LOG_LOOP, Mail::Ask { from, message }) {
            self.drop_line(line);
        }
    }

    fn answer(&mut self, to: Requester, message: &Message) {
        if to.at == self.at {
            self.lines.send(to.line, to.request, message);
            return;
        }
        let bytes = frame::encode(to.request, message);
        if !self.post.post(to.at, Mail::Answer { line: to.line, bytes }) {
            tracing::warn!(at = to.at, "dropped a reply: queue is full; the client will retry");
        }
    }

    fn drop_line(&mut self, line: ConnectionId) {
        self.lines.remove(line);
        self.exports.retain(|(owner, _), _| *owner != line);
    }

    fn flush(&mut self) {
        let ended = self.lines.flush();
        self.closed(ended);
    }

    fn closed(&mut self, ended: Vec<(ConnectionId, LinkError)>) {
        for (line, error) in ended {
            tracing::debug!(%error, "read connection closed");
            self.exports.retain(|(owner, _), _| *owner != line);
        }
    }
}
