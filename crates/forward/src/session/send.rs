//! Sends the client's messages to the active server, after whatever prepared statements that server lacks, and
//! notes which replies they will have.

use std::sync::Arc;

use pgwire::frames::{body, message, report, string};

use super::receive::{Effects, Expected};
use super::statements::STATEMENT_BYTES_MAX;
use super::{Attempt, Event, Session, Side};
use crate::sql::{Class, Effect};

impl Session {
    /// Starts a request on this server.
    pub(super) fn begin(&mut self, side: Side) {
        (self.active, self.is_open, self.attempt) = (side, true, Attempt::default());
        if side == Side::Writer {
            (self.freshness.has_used_writer, self.freshness.has_asked) = (true, false);
        }
        self.output.events.push(if side == Side::Writer { Event::Forwarded } else { Event::Local });
        for name in self.statements.take_outdated(side) {
            self.send(&message(b'C', &[b"S", &name, b"\0"]), Expected::Cleanup);
        }
    }

    /// Sends the next message of the open request.
    pub(super) fn send_next(&mut self) {
        let Some(next) = self.pop_input() else { return };
        let (kind, name) = (next.kind(), next.statement().map(<[u8]>::to_vec));
        if self.is_skipping && kind != b'S' {
            return;
        }
        let expected = match (kind, name) {
            (b'P', Some(name)) => {
                // The server must find a duplicate name.
                if !name.is_empty() {
                    self.occupy(&name);
                }
                if self.statements.bytes() > STATEMENT_BYTES_MAX {
                    let limit = STATEMENT_BYTES_MAX >> 20;
                    let text =
                        format!("this session has more than {limit} MB of prepared statements");
                    return self.end("54000", &text);
                }
                self.statements.expect(name.clone(), Some(next.clone()));
                Expected::Parsed(name, next.clone())
            }
            (b'B', Some(name)) => {
                self.bind(string(body(&next.bytes), 0), &name);
                Expected::Bound
            }
            (b'D', name) => {
                if let Some(name) = name {
                    self.prepare(&name);
                }
                Expected::Described
            }
            (b'C', name) => {
                if let Some(name) = &name {
                    self.statements.expect(name.clone(), None);
                }
                Expected::Closed(name)
            }
            (b'E', _) => {
                let class = self.portals.get(string(body(&next.bytes), 0));
                Expected::Executed(Effects::of(class.cloned()))
            }
            (b'Q' | b'F', _) => {
                if let Some(class) = &next.class {
                    self.run(class);
                    self.statements.expect(Vec::new(), None);
                }
                self.is_open = false;
                Expected::Answered(Effects::of(next.class.clone()))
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

    fn send(&mut self, bytes: &[u8], expected: Expected) {
        self.write_to(self.active, bytes);
        self.expected.push_back(expected);
    }

    /// Repeats a statement's `Parse` if the active server lacks it.
    fn prepare(&mut self, name: &[u8]) {
        if let Some(parse) = self.statements.missing(self.active, name).cloned() {
            self.has_barrier = true;
            self.statements.expect(name.to_vec(), Some(parse.clone()));
            self.send(&Arc::clone(&parse.bytes), Expected::Repeated(name.to_vec(), parse));
        }
    }

    fn bind(&mut self, portal: &[u8], statement: &[u8]) {
        self.prepare(statement);
        self.portals.remove(portal);
        let Some(class) = self.statements.class(statement).cloned() else { return };
        self.run(&class);
        if !class.effects.is_empty() || !class.configures.is_empty() {
            self.portals.insert(portal.to_vec(), class);
        }
    }

    /// Notes that text of this class is about to run.
    fn run(&mut self, class: &Class) {
        self.has_barrier |= class.is_barrier;
        self.freshness.may_commit_asynchronously |= class.may_commit_asynchronously;
        if class.pins {
            self.pin_to(self.active);
        }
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

    /// Keeps the session on this server until `DISCARD ALL`.
    pub(super) fn pin_to(&mut self, side: Side) {
        if side == Side::Replica && self.fixed_side() != Some(side) {
            let text = "this session now has state on the replica, so its writes are not forwarded";
            self.deliver(&report("WARNING", "01000", text, "DISCARD ALL restores forwarding."));
        }
        self.pin = Some(side);
    }
}
