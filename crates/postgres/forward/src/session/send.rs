//! Sends the client's messages to the active server, after whatever prepared statements that server lacks, and
//! notes which replies they will have.

use pgwire::frames::message;

use super::receive::Expected;
use super::statement::{self, Description};
use super::statements::STATEMENT_BYTES_MAX;
use super::{Attempt, Event, Message, Session, Side};
use crate::sql::Effect;

impl Session {
    /// Starts a request on this server.
    pub(super) fn begin(&mut self, side: Side) {
        (self.active, self.is_open, self.attempt) = (side, true, Attempt::default());
        if side == Side::Writer {
            (self.has_relied_on_writer, self.writer.is_used) = (true, true);
            self.writer.is_final = self.writer.idle.is_none() || !self.settings.is_known();
        }
        self.output.events.push(if side == Side::Writer { Event::Forwarded } else { Event::Local });
        for name in self.statements.take_outdated(side) {
            self.send(&statement::close(&name), Expected::Cleanup);
        }
    }

    /// Sends the next message of the open request, or what must precede it.
    pub(super) fn send_next(&mut self) {
        let Some(next) = self.input.front().cloned() else { return };
        let (kind, name) = (next.kind(), next.statement().map(<[u8]>::to_vec));
        let used = name.as_deref().filter(|_| matches!(kind, b'B' | b'D') && !self.is_skipping);
        if used.is_some_and(|name| self.repeat(name)) {
            return;
        }
        self.pop_input();
        if self.is_skipping && kind != b'S' {
            return;
        }
        let expected = match (kind, name) {
            (b'P', Some(name)) => return self.parse(name, next),
            (b'B', Some(name)) => {
                if let Some(parse) = self.statements.parse(&name).cloned() {
                    self.run(&parse);
                }
                Expected::Bound
            }
            (b'D', _) => Expected::Described,
            (b'C', name) => {
                if let Some(name) = &name {
                    self.statements.expect(name.clone(), None);
                }
                Expected::Closed(name)
            }
            (b'E', _) => Expected::Executed,
            (b'Q' | b'F', _) => {
                if kind == b'Q' {
                    self.run(&next);
                    self.statements.expect(Vec::new(), None);
                }
                self.is_open = false;
                Expected::Answered { is_query: kind == b'Q' }
            }
            // During a copy the server ignores `Sync`.
            (b'S', _) if !self.is_copying => {
                (self.is_open, self.is_skipping) = (false, false);
                Expected::Synced
            }
            _ => {
                self.is_copying &= !matches!(kind, b'c' | b'f');
                return self.write_to(self.active, &next.bytes);
            }
        };
        self.send(&next.bytes, expected);
    }

    pub(super) fn send(&mut self, bytes: &[u8], expected: Expected) {
        self.write_to(self.active, bytes);
        self.expected.push_back(expected);
    }

    /// Sends a `Parse`, and asks for the types that the statement must keep.
    fn parse(&mut self, name: Vec<u8>, parse: Message) {
        // The server must find a duplicate name.
        if !name.is_empty() {
            self.occupy(&name);
        }
        if self.statements.bytes() > STATEMENT_BYTES_MAX {
            let limit = STATEMENT_BYTES_MAX >> 20;
            let text = format!("this session has more than {limit} MB of prepared statements");
            return self.end("54000", &text);
        }
        self.statements.expect(name.clone(), Some(parse.clone()));
        self.send(&parse.bytes, Expected::Parsed(name.clone(), parse.clone()));
        self.send(&statement::describe(&name), Expected::Noted(name, Description::default()));
    }

    /// Prepares a statement again if the active server lacks it; returns whether it did.
    fn repeat(&mut self, name: &[u8]) -> bool {
        let Some(known) = self.statements.missing(self.active, name) else { return false };
        let (original, repeat) = (known.parse.clone(), known.repeat(self.syntax));
        self.has_barrier = true;
        let Some([parse, describe]) = repeat else {
            self.reject_statement(name.to_vec());
            return true;
        };
        self.statements.expect(name.to_vec(), Some(original.clone()));
        self.send(&parse, Expected::Repeated(name.to_vec(), original));
        self.send(&describe, Expected::Checked(name.to_vec(), Description::default()));
        self.write_to(self.active, &message(b'H', &[]));
        true
    }

    /// Notes that the text of this `Query` or `Parse` is about to run.
    fn run(&mut self, text: &Message) {
        let Some(class) = &text.class else { return };
        self.activity.running = (self.active == Side::Replica).then(|| text.clone());
        self.has_barrier |= class.is_barrier;
        if class.drops_statements {
            self.statements.expect_none();
        }
        for effect in &class.effects {
            if let Effect::Deallocate(name) = effect {
                self.occupy(name);
            }
        }
    }

    /// Gives the active server an empty statement of this name, if it lacks the client's. That is enough where only
    /// the name matters, and unlike the real text it cannot fail.
    fn occupy(&mut self, name: &[u8]) {
        if self.statements.missing(self.active, name).is_some() {
            self.has_barrier = true;
            self.statements.expect(name.to_vec(), None);
            self.send(&message(b'P', &[name, &[0; 4]]), Expected::Placeholder(name.to_vec()));
        }
    }
}
