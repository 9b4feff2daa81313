//! Chooses the server for each request, and prepares that server for it (F3 to F6).

use std::collections::BTreeMap;

use pgwire::frames::{message, report};

use super::internal::Purpose;
use super::receive::Expected;
use super::settings::Routing;
use super::{Attempt, Session, Side, Step};
use crate::sql::Target;

/// A pipeline's next request waits while more replies than this are outstanding.
const EXPECTED_MAX: usize = 4096;
/// A request fails after losing this many new connections to the writer.
const CONNECTIONS_MAX: u8 = 3;

/// The request at the front of the input.
struct Request {
    target: Target,
    /// Its number of messages, if it is complete and may be run again.
    repeatable: Option<usize>,
}

impl Session {
    /// Sends whatever can be sent.
    pub fn advance(&mut self) -> Step {
        loop {
            if let Some(step) = self.advance_once() {
                return step;
            }
        }
    }

    /// Returns none after making progress.
    fn advance_once(&mut self) -> Option<Step> {
        let next = self.input.front().map(super::Message::kind);
        if self.is_closed {
            return Some(Step::Close);
        }
        if next == Some(b'X') {
            let is_reply_due = !self.expected.is_empty() && !self.is_open && !self.is_copying;
            return Some(if is_reply_due && !self.has_hung_up {
                Step::Receive
            } else {
                Step::Close
            });
        }
        if self.is_discarding && next.is_some() {
            if self.pop_input().is_some_and(|dropped| dropped.kind() == b'S') {
                self.finish_refusal();
            }
            return None;
        }
        if self.internal.is_some() || matches!(self.expected.back(), Some(Expected::Checked(..))) {
            return Some(Step::Receive);
        }
        match next {
            None => return Some(Step::Receive),
            Some(_) if self.is_copying => self.send_next(),
            // Copy data waits for the server to ask for it. After a failed copy the server would ignore it.
            Some(b'd' | b'c' | b'f') if self.expected.is_empty() => drop(self.pop_input()),
            Some(b'd' | b'c' | b'f') => return Some(Step::Receive),
            Some(_) if self.is_open => self.send_next(),
            Some(b'H') => drop(self.pop_input()),
            Some(_) if self.is_idle() => return self.route(),
            Some(_) if self.opening.is_some() => return self.continue_transaction(),
            Some(_) if self.expected.is_empty() || self.may_pipeline() => self.begin(self.active),
            Some(_) => return Some(Step::Receive),
        }
        None
    }

    /// The writer can run anything, so requests follow each other there without waiting.
    fn may_pipeline(&self) -> bool {
        self.active == Side::Writer
            && !self.has_barrier
            && self.expected.len() < EXPECTED_MAX
            && !self.depends_on_outstanding()
    }

    /// Whether the next request uses a statement that outstanding messages create or close, since they may fail.
    fn depends_on_outstanding(&self) -> bool {
        let mut has_unnamed = false;
        for message in &self.input {
            let name = message.statement();
            has_unnamed |= message.kind() == b'P' && name.is_some_and(<[u8]>::is_empty);
            let name = name.filter(|name| !(has_unnamed && name.is_empty()));
            let class = message.class.as_ref().or_else(|| self.statements.class(name?));
            if name.is_some_and(|name| self.statements.is_pending(name))
                || class.is_some_and(|class| class.is_barrier)
            {
                return true;
            }
            if matches!(message.kind(), b'S' | b'Q' | b'F') {
                break;
            }
        }
        false
    }

    /// What to do until the next request is complete.
    fn await_request(&self) -> Step {
        let has_left = self.input.iter().any(|message| message.kind() == b'X');
        if has_left { Step::Close } else { Step::Receive }
    }

    /// A transaction that has only begun can still move to the writer.
    fn continue_transaction(&mut self) -> Option<Step> {
        let Some(request) = self.next_request() else { return Some(self.await_request()) };
        let opening = self.opening.take();
        if let Some(count) = request.repeatable {
            self.hold(count, opening);
            self.begin(Side::Replica);
        } else {
            // It could not be moved later.
            self.move_to_writer(opening);
        }
        None
    }

    fn route(&mut self) -> Option<Step> {
        let Some(request) = self.next_request() else { return Some(self.await_request()) };
        let side = if self.attempt.must_discard_on_replica && !self.attempt.needs_writer {
            Side::Replica
        } else {
            self.fixed_side().unwrap_or_else(|| self.side_for(request.target))
        };
        let level = self.settings.routing.consistency;
        let is_read = side == Side::Replica && request.target > Target::Anywhere;
        if is_read && !self.is_promoted && level != "eventual" {
            let needs_position = level == "global" && !self.attempt.has_position;
            let is_behind = self.freshness.is_behind;
            if let Some(position) = self.freshness.position.filter(|_| is_behind || !needs_position)
            {
                let waits = !is_behind || self.fixed_side().is_some();
                return Some(Step::Replay { position, waits });
            }
            if needs_position {
                if !self.has_writer {
                    return self.connect();
                }
                self.has_relied_on_writer = true;
                self.ask(Side::Writer, Purpose::Position);
                return None;
            }
        }
        if side == Side::Writer && !self.has_writer {
            return self.connect();
        }
        if self.settings.is_stale(side) {
            self.ask(side, Purpose::ApplySettings);
        } else if side == Side::Writer && self.statements.has_unsent() {
            self.ask(side, Purpose::Prepare);
        } else if self.reopening.is_some() {
            self.ask(side, Purpose::Reopen);
        } else {
            let may_move = side == Side::Replica && self.fixed_side().is_none();
            if let Some(count) = request.repeatable.filter(|_| may_move) {
                self.hold(count, None);
            }
            self.begin(side);
        }
        None
    }

    fn connect(&mut self) -> Option<Step> {
        if self.attempt.connections < CONNECTIONS_MAX {
            return Some(Step::Connect);
        }
        self.fail("08006", "it keeps closing the connection", "");
        None
    }

    /// The server that gets every request, if there is one.
    pub(super) fn fixed_side(&self) -> Option<Side> {
        match self.settings.routing.route {
            _ if self.is_pinned_to_writer() => Some(Side::Writer),
            _ if self.has_replica_state || self.is_promoted => Some(Side::Replica),
            _ if !self.settings.is_known() => Some(Side::Writer),
            "writer" => Some(Side::Writer),
            "replica" => Some(Side::Replica),
            _ => self.is_dump.then_some(Side::Writer),
        }
    }

    fn side_for(&self, target: Target) -> Side {
        let Routing { is_serializable, is_read_only, .. } = self.settings.routing;
        let needs_writer = match target {
            Target::Anywhere => false,
            Target::Read => is_serializable,
            Target::Begin => is_serializable || !is_read_only,
            Target::Discard => self.writer.is_used,
            Target::Writer => true,
        };
        if needs_writer || self.attempt.needs_writer { Side::Writer } else { Side::Replica }
    }

    /// None while more of the request is worth waiting for.
    fn next_request(&self) -> Option<Request> {
        let (mut target, mut wants_reply, mut parsed) = (Target::Anywhere, false, BTreeMap::new());
        for (index, message) in self.input.iter().enumerate() {
            let class = match (message.kind(), message.statement()) {
                (b'P', Some(name)) => {
                    parsed.insert(name, message.class.as_ref());
                    message.class.as_ref()
                }
                (b'B' | b'D', Some(name)) => {
                    parsed.get(name).copied().unwrap_or_else(|| self.statements.class(name))
                }
                _ => message.class.as_ref(),
            };
            if let Some(class) = class {
                target = target.max(class.target);
            }
            match message.kind() {
                b'H' => wants_reply = true,
                b'F' => return Some(Request { target: Target::Writer, repeatable: None }),
                // After an error in an extended message, a `Query` is skipped and nothing ends the request.
                b'Q' if index > 0 => {
                    return Some(Request { target: Target::Writer, repeatable: None });
                }
                b'S' | b'Q' => return Some(Request { target, repeatable: Some(index + 1) }),
                b'X' => return None,
                _ => {}
            }
        }
        // What follows is unknown, so only the writer is sure to be able to run it.
        (wants_reply || !self.wants_input())
            .then_some(Request { target: Target::Writer, repeatable: None })
    }

    /// Whether the waiting request begins with `DISCARD ALL`, and the replica may run it.
    pub(super) fn may_discard_on_replica(&self) -> bool {
        let first = self.input.iter().find_map(|message| {
            message.class.as_ref().or_else(|| self.statements.class(message.statement()?))
        });
        !self.attempt.needs_writer
            && first.is_some_and(|class| class.target == Target::Discard && class.drops_statements)
            && self.next_request().is_some_and(|request| request.target == Target::Discard)
    }

    /// Sends the waiting request to the writer instead, or fails it if the session stays on the replica.
    pub(super) fn prefer_writer(&mut self, sqlstate: &str, text: &str, hint: &str) {
        match self.fixed_side() {
            Some(Side::Replica) => self.refuse(sqlstate, text, hint),
            _ => self.attempt.needs_writer = true,
        }
    }

    /// Answers the waiting request with an error, in a server's place. No server has a transaction open.
    pub(super) fn refuse(&mut self, sqlstate: &str, text: &str, hint: &str) {
        // The client believes that it is in a transaction.
        if self.reopening.is_some() {
            return self.close(&report("FATAL", sqlstate, text, hint));
        }
        self.deliver(&report("ERROR", sqlstate, text, hint));
        self.attempt = Attempt::default();
        if let Some(internal) = &mut self.internal {
            internal.is_for_request = false;
        }
        self.is_discarding = true;
        if self.input.front().is_some_and(|first| matches!(first.kind(), b'Q' | b'F')) {
            self.pop_input();
            self.finish_refusal();
        }
    }

    fn finish_refusal(&mut self) {
        self.is_discarding = false;
        self.deliver_ready();
    }

    pub(super) fn deliver_ready(&mut self) {
        self.deliver(&message(b'Z', &[b"I"]));
    }
}
