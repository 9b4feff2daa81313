//! Matches the servers' messages with what was sent, and passes on those that the client is waiting for.

use std::sync::Arc;

use pgwire::frames::{Piece, body, field, kind, report, string};

use super::statements::Name;
use super::{Event, Message, STAND_IN, Session, Side};
use crate::sql::{Class, Effect, Parameter};

/// A local request's replies are held back up to this size, so that it can still be run on the writer.
const HELD_BYTES_MAX: usize = 64 << 10;
/// What a standby says to work that only a writer can do: a write, an unlogged table or serializable isolation, and
/// a lock or function that recovery excludes. If the error has another cause, the writer gives it too.
const REFUSALS: [&[u8]; 3] = [b"25006", b"0A000", b"55000"];

/// An outstanding reply.
#[derive(Debug)]
pub(super) enum Expected {
    Parsed(Name, Message),
    Bound,
    Described,
    /// With a name for a statement, without for a portal.
    Closed(Option<Name>),
    Executed(Effects),
    Synced,
    /// To a `Query` or `FunctionCall`.
    Answered(Effects),
    /// To the proxy's copy of an earlier `Parse`.
    Repeated(Name, Message),
    /// To the proxy's `Parse` of an empty statement.
    Placeholder(Name),
    /// To the proxy's `Close` of an outdated statement.
    Cleanup,
}

/// A text's effects, which take place one by one as its statements complete.
#[derive(Debug)]
pub(super) struct Effects {
    class: Option<Arc<Class>>,
    next: usize,
}

impl Effects {
    pub fn of(class: Option<Arc<Class>>) -> Effects {
        Effects { class, next: 0 }
    }
}

/// A request that is being tried on the replica (F4).
#[derive(Debug)]
pub(super) struct Retry {
    request: Vec<Message>,
    replies: Vec<u8>,
    /// The statements that it has replaced or closed.
    undo: Vec<(Name, Option<Message>)>,
    is_refused: bool,
}

impl Retry {
    pub fn new(request: Vec<Message>) -> Retry {
        Retry { request, replies: Vec::new(), undo: Vec::new(), is_refused: false }
    }
}

impl Session {
    /// Takes what a server has sent.
    pub fn on_server(&mut self, side: Side, piece: Piece<'_>) {
        if self.is_closed || side == Side::Writer && !self.has_writer {
            return;
        }
        let is_internal = self.internal.as_ref().is_some_and(|internal| internal.side == side);
        let bytes = match piece {
            Piece::Whole(bytes) => bytes,
            Piece::Part { .. } if is_internal || side != self.active => return,
            Piece::Part { bytes, is_last } => return self.deliver_part(bytes, is_last),
        };
        match kind(bytes) {
            b'E' if matches!(field(bytes, b'V'), b"FATAL" | b"PANIC") => {
                self.lose(side, Some(bytes))
            }
            b'A' => self.deliver(bytes),
            b'S' => {
                let is_role = string(body(bytes), 0) == b"in_hot_standby";
                if side == Side::Replica || !is_role {
                    self.on_parameter(bytes);
                    // The proxy's own queries only repeat changes that the client already knows.
                    if !is_internal || is_role {
                        self.deliver(bytes);
                    }
                }
            }
            _ if is_internal => self.on_internal(bytes),
            _ if side == self.active && !self.is_idle() => self.on_reply(bytes),
            b'N' if side == Side::Replica => self.deliver(bytes),
            _ => {}
        }
    }

    /// Notes a `ParameterStatus` message.
    pub fn on_parameter(&mut self, bytes: &[u8]) {
        let is_off = string(body(bytes), 1) == b"off";
        match string(body(bytes), 0) {
            b"standard_conforming_strings" => self.has_backslash_strings = is_off,
            b"in_hot_standby" => self.is_promoted = is_off,
            _ => {}
        }
    }

    fn on_reply(&mut self, bytes: &[u8]) {
        let kind = kind(bytes);
        if kind == b'C' {
            self.on_complete(string(body(bytes), 0));
        }
        let is_last = |expected: &mut Expected| match expected {
            Expected::Parsed(..) | Expected::Repeated(..) | Expected::Placeholder(_) => {
                kind == b'1'
            }
            Expected::Bound => kind == b'2',
            Expected::Closed(_) | Expected::Cleanup => kind == b'3',
            Expected::Described => matches!(kind, b'T' | b'n'),
            Expected::Executed(_) => matches!(kind, b'C' | b'I' | b's'),
            Expected::Synced | Expected::Answered(_) => kind == b'Z',
        };
        let done = self.expected.pop_front_if(is_last);
        let is_visible = done.is_none_or(|done| self.confirm(done));
        match kind {
            b'E' => self.on_error(bytes),
            _ if is_visible => self.deliver(bytes),
            _ => {}
        }
        match kind {
            b'G' => self.on_copy_in(),
            b'Z' => self.on_ready(body(bytes) != b"I"),
            _ => {}
        }
    }

    /// Records a message's success; returns whether the message was the client's.
    fn confirm(&mut self, done: Expected) -> bool {
        let side = self.active;
        let is_own =
            matches!(done, Expected::Repeated(..) | Expected::Placeholder(_) | Expected::Cleanup);
        match done {
            Expected::Parsed(name, parse) => {
                self.note_undo(&name);
                self.statements.define(name.clone(), parse);
                self.statements.add_to(side, name);
            }
            Expected::Closed(Some(name)) => {
                self.note_undo(&name);
                self.statements.forget(&name, Some(side));
            }
            // A `Query` drops the unnamed statement.
            Expected::Answered(Effects { class: Some(_), .. }) => {
                self.statements.forget(b"", Some(self.active))
            }
            Expected::Repeated(name, _) => self.statements.add_to(side, name),
            Expected::Placeholder(name) => self.statements.add_outdated(side, name),
            _ => {}
        }
        !is_own
    }

    fn note_undo(&mut self, name: &[u8]) {
        if let Some(retry) = &mut self.retry {
            retry.undo.push((name.to_vec(), self.statements.get(name).cloned()));
        }
    }

    /// A statement has succeeded with this command tag.
    fn on_complete(&mut self, tag: &[u8]) {
        let side = self.active;
        if matches!(tag, b"DISCARD ALL" | b"DEALLOCATE ALL") {
            self.statements.forget_all(side);
        }
        if tag == b"DISCARD ALL" {
            // Later requests of a pipeline have been held back, so none of them has pinned the session.
            self.pin = None;
            self.settings.change(side, &[]);
        }
        let Some(Expected::Executed(effects) | Expected::Answered(effects)) =
            self.expected.front_mut()
        else {
            return;
        };
        let Some(class) = effects.class.clone() else { return };
        let has_effect = matches!(tag, b"SET" | b"RESET" | b"DEALLOCATE");
        let effect = class.effects.get(effects.next).filter(|_| has_effect);
        effects.next += usize::from(has_effect);
        let mut is_tracked =
            class.configures.is_empty() || self.settings.change(side, &class.configures);
        match effect {
            Some(Effect::Set(names)) => is_tracked &= self.settings.change(side, names),
            Some(Effect::Deallocate(name)) => self.statements.forget(name, Some(side)),
            Some(Effect::Transient) | None => {}
        }
        if !is_tracked {
            self.pin_to(side);
        }
    }

    fn on_error(&mut self, error: &[u8]) {
        self.is_copying = false;
        if let Some(retry) = &mut self.retry {
            retry.is_refused |= REFUSALS.contains(&field(error, b'C'));
        }
        match invalid_parameter(error) {
            Some(parameter) => {
                let text = format!("invalid value for parameter \"{}\"", parameter.name);
                self.deliver(&report("ERROR", "22023", &text, &parameter.hint()));
            }
            None => self.deliver(error),
        }
        match self.expected.front() {
            None | Some(Expected::Synced | Expected::Answered(_)) => return,
            // A `Parse` drops the unnamed statement even if it fails.
            Some(Expected::Parsed(name, _)) if name.is_empty() => {
                self.note_undo(b"");
                self.statements.forget(b"", Some(self.active));
            }
            Some(_) => {}
        }
        // The server skips everything up to the next `Sync`.
        while self.expected.pop_front_if(|next| !matches!(next, Expected::Synced)).is_some() {}
        if self.expected.is_empty() {
            (self.is_skipping, self.is_open) = (true, true);
        }
        self.statements.clear_pending();
        for expected in &self.expected {
            match expected {
                Expected::Parsed(name, parse) | Expected::Repeated(name, parse) => {
                    self.statements.expect(name.clone(), Some(parse.clone()));
                }
                Expected::Closed(Some(name)) | Expected::Placeholder(name) => {
                    self.statements.expect(name.clone(), None);
                }
                Expected::Answered(Effects { class: Some(_), .. }) => {
                    self.statements.expect(Name::new(), None)
                }
                _ => {}
            }
        }
    }

    /// The server ignores the `Sync` that followed the `Execute` of a copy, and needs another after the data.
    fn on_copy_in(&mut self) {
        self.is_copying = true;
        if matches!(self.expected.front(), Some(Expected::Executed(_))) {
            self.expected.retain(|expected| !matches!(expected, Expected::Synced));
            self.is_open = true;
        }
    }

    fn on_ready(&mut self, in_transaction: bool) {
        self.in_transaction = in_transaction;
        if !self.expected.is_empty() {
            return;
        }
        self.has_barrier = false;
        self.statements.clear_pending();
        if self.is_idle() {
            self.portals.clear();
        }
        let Some(retry) = self.retry.take_if(|retry| retry.is_refused && !in_transaction) else {
            return self.release();
        };
        for (name, before) in retry.undo.into_iter().rev() {
            match before {
                Some(parse) => self.statements.define(name, parse),
                None => self.statements.forget(&name, None),
            }
        }
        for message in retry.request.into_iter().rev() {
            self.input_bytes += message.size();
            self.input.push_front(message);
        }
        self.attempt.needs_writer = true;
        self.output.events.push(Event::Retried);
    }

    /// Sends a whole message to the client.
    pub(super) fn deliver(&mut self, bytes: &[u8]) {
        match (&mut self.deferred, &mut self.retry) {
            (Some(deferred), _) => deferred.extend_from_slice(bytes),
            // A notification is no reply, and must not be dropped with the replies.
            (None, Some(retry)) if kind(bytes) != b'A' => {
                retry.replies.extend_from_slice(bytes);
                if retry.replies.len() > HELD_BYTES_MAX && !retry.is_refused {
                    self.release();
                }
            }
            (None, _) => self.output.client.extend_from_slice(bytes),
        }
    }

    fn deliver_part(&mut self, bytes: &[u8], is_last: bool) {
        self.release();
        self.output.client.extend_from_slice(bytes);
        let deferred = self.deferred.take().unwrap_or_default();
        match is_last {
            true => self.output.client.extend(deferred),
            false => self.deferred = Some(deferred),
        }
    }

    /// Gives the client the replies that were held back. The request can no longer be run again.
    pub(super) fn release(&mut self) {
        if let Some(retry) = self.retry.take() {
            self.output.client.extend(retry.replies);
        }
    }
}

/// The forwarding setting whose invalid value caused this error; see `Message::new`.
fn invalid_parameter(error: &[u8]) -> Option<&'static Parameter> {
    if field(error, b'C') != b"22023" {
        return None;
    }
    let text = String::from_utf8_lossy(field(error, b'M'));
    let is_named =
        |parameter: &&Parameter| text.contains(STAND_IN) && text.contains(parameter.name);
    Parameter::ALL.into_iter().find(is_named)
}
