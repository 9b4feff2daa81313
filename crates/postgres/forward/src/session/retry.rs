//! Trying a request on the replica, and moving it to the writer if the replica refuses it (F4).
//!
//! The client sees no reply of the first run, and keeps none of its effects: its settings are not adopted, and its
//! changes to prepared statements are undone.

use pgwire::frames::{body, kind, string};

use super::internal::Purpose;
use super::reports::Reports;
use super::statement::Statement;
use super::statements::Name;
use super::{Event, Message, Session, Side};

/// A local request's replies are held back up to this size, so that it can still be run on the writer.
const HELD_BYTES_MAX: usize = 64 << 10;

/// A request that is being tried on the replica.
#[derive(Debug, Default)]
pub(super) struct Retry {
    request: Vec<Message>,
    /// The `BEGIN` of its transaction, if nothing else has run in that.
    opening: Option<Vec<u8>>,
    replies: Vec<u8>,
    /// How many statements it has completed.
    completed: usize,
    /// The statements that it has replaced or closed.
    undo: Vec<(Name, Option<Statement>)>,
    is_refused: bool,
}

impl Retry {
    /// The transaction's `BEGIN`, if nothing else has run in it.
    fn into_opening(self) -> Option<Vec<u8>> {
        let runs_nothing =
            |message: &Message| matches!(message.kind(), b'P' | b'D' | b'C' | b'H' | b'S');
        if self.request.iter().all(runs_nothing) {
            return self.opening;
        }
        let mut texts = self.request.iter().filter(|message| message.class.is_some());
        let only = texts.next().filter(|_| texts.next().is_none())?;
        let mut used = self.request.iter().filter_map(Message::statement);
        let is_opening = self.completed == 1
            && self.opening.is_none()
            && only.class.as_ref().is_some_and(|class| class.begins)
            && used.all(|name| Some(name) == only.statement());
        is_opening.then(|| string(body(&only.bytes), usize::from(only.kind() == b'P')).to_vec())
    }
}

impl Session {
    /// Holds back the replies to the request that consists of the next `count` messages.
    pub(super) fn hold(&mut self, count: usize, opening: Option<Vec<u8>>) {
        let request = self.input.iter().take(count).cloned().collect();
        self.retry = Some(Retry { request, opening, ..Retry::default() });
    }

    /// The next error is one that the writer might not give.
    pub(super) fn on_refusal(&mut self) {
        match &mut self.retry {
            Some(retry) => retry.is_refused = true,
            None => self.is_stranded = true,
        }
    }

    /// Notes that a statement is about to be replaced or closed.
    pub(super) fn note_undo(&mut self, name: &[u8]) {
        if let Some(retry) = &mut self.retry {
            retry.undo.push((name.to_vec(), self.statements.get(name).cloned()));
        }
    }

    /// The active server has finished a request, with this `ReadyForQuery`.
    pub(super) fn finish_request(&mut self, ready: &[u8], reports: Reports) {
        let has_state = reports.idle.is_some_and(|idle| idle.has_state);
        let Some(retry) = self.retry.take_if(|retry| retry.is_refused || has_state) else {
            self.adopt(reports);
            self.deliver(ready);
            let retry = self.release().filter(|_| body(ready) == b"T");
            self.opening = retry.and_then(Retry::into_opening);
            return;
        };
        if has_state {
            self.settings.set_stale(Side::Replica);
        }
        if let Some(state) = reports.into_state() {
            self.settings.disown(Side::Replica, state);
        }
        for (name, before) in retry.undo.into_iter().rev() {
            match before {
                Some(statement) => self.statements.restore(name, statement),
                None => self.statements.forget(&name, None),
            }
        }
        for message in retry.request.into_iter().rev() {
            self.input_bytes += message.size();
            self.input.push_front(message);
        }
        self.output.events.push(Event::Retried);
        self.move_to_writer(retry.opening);
    }

    /// Leaves the waiting request to the writer, together with the transaction that this `BEGIN` has opened.
    pub(super) fn move_to_writer(&mut self, opening: Option<Vec<u8>>) {
        (self.attempt.needs_writer, self.reopening) = (true, opening);
        if std::mem::take(&mut self.in_transaction) {
            self.ask(Side::Replica, Purpose::Rollback);
        }
    }

    /// Sends a whole message to the client.
    pub(super) fn deliver(&mut self, bytes: &[u8]) {
        match (&mut self.deferred, &mut self.retry) {
            (Some(deferred), _) => deferred.extend_from_slice(bytes),
            // A notification is no reply, and must not be dropped with the replies.
            (None, Some(retry)) if kind(bytes) != b'A' => {
                retry.replies.extend_from_slice(bytes);
                retry.completed += usize::from(kind(bytes) == b'C');
                if retry.replies.len() > HELD_BYTES_MAX && !retry.is_refused {
                    self.release();
                }
            }
            (None, _) => self.output.client.extend_from_slice(bytes),
        }
    }

    pub(super) fn deliver_part(&mut self, bytes: &[u8], is_last: bool) {
        self.release();
        self.output.client.extend_from_slice(bytes);
        let deferred = self.deferred.take().unwrap_or_default();
        if is_last {
            self.output.client.extend(deferred);
        } else {
            self.deferred = Some(deferred);
        }
    }

    /// Gives the client the replies that were held back. The request can no longer be run again.
    pub(super) fn release(&mut self) -> Option<Retry> {
        self.retry.take().inspect(|retry| self.output.client.extend_from_slice(&retry.replies))
    }
}
