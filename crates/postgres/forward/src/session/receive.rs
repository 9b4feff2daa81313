//! Matches the servers' messages with what was sent, and passes on those that the client is waiting for.

use pgwire::frames::{Piece, body, field, kind, message, report, string};
use pgwire::report::{REPORT, Report};

use super::statement::{self, Description};
use super::statements::Name;
use super::{Message, Session, Side};

const STRANDED_HINT: &str = "Write forwarding cannot move a statement to the writer after the first of a read-only \
    transaction, after 64 kB of its result, or while the session has state on the replica. Set sixfold.route to writer.";

/// An outstanding reply.
#[derive(Debug)]
pub(super) enum Expected {
    Parsed(Name, Message),
    Bound,
    Described,
    /// With a name for a statement, without for a portal.
    Closed(Option<Name>),
    Executed,
    Synced,
    /// To a `Query` or `FunctionCall`.
    Answered {
        is_query: bool,
    },
    /// To the proxy's `Describe` of a new statement.
    Noted(Name, Description),
    /// To the proxy's copy of an earlier `Parse`.
    Repeated(Name, Message),
    /// To the proxy's `Describe` of that copy. Nothing more is sent before it has come.
    Checked(Name, Description),
    /// To the proxy's `Parse` of an empty statement.
    Placeholder(Name),
    /// To the proxy's `Close` of an outdated statement.
    Cleanup,
}

impl Expected {
    fn ends_with(&self, kind: u8) -> bool {
        match self {
            Expected::Parsed(..) | Expected::Repeated(..) | Expected::Placeholder(_) => {
                kind == b'1'
            }
            Expected::Bound => kind == b'2',
            Expected::Closed(_) | Expected::Cleanup => kind == b'3',
            Expected::Described | Expected::Noted(..) | Expected::Checked(..) => {
                matches!(kind, b'T' | b'n')
            }
            Expected::Executed => matches!(kind, b'C' | b'I' | b's'),
            Expected::Synced | Expected::Answered { .. } => kind == b'Z',
        }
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
        let report = (kind(bytes) == REPORT).then(|| Report::decode(body(bytes))).flatten();
        match kind(bytes) {
            b'E' if matches!(field(bytes, b'V'), b"FATAL" | b"PANIC") => {
                self.lose(side, Some(bytes))
            }
            b'A' => self.deliver(bytes),
            _ if side == Side::Writer && self.skip_reply(bytes, report) => {}
            REPORT => report.into_iter().for_each(|one| self.on_report(side, one, is_internal)),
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
        let value = string(body(bytes), 1);
        match string(body(bytes), 0) {
            b"standard_conforming_strings" => self.syntax.has_backslash_strings = value == b"off",
            b"client_encoding" => {
                self.syntax.encoding = std::array::from_fn(|at| *value.get(at).unwrap_or(&0));
            }
            b"application_name" => self.is_dump = matches!(value, b"pg_dump" | b"pg_dumpall"),
            b"in_hot_standby" => self.is_promoted = value == b"off",
            _ => {}
        }
    }

    fn on_reply(&mut self, bytes: &[u8]) {
        let kind = kind(bytes);
        let mut is_own = match self.expected.front_mut() {
            Some(Expected::Noted(_, description) | Expected::Checked(_, description)) => {
                description.add(bytes)
            }
            _ => false,
        };
        if let Some(done) = self.expected.pop_front_if(|expected| expected.ends_with(kind)) {
            is_own |= matches!(
                done,
                Expected::Repeated(..) | Expected::Placeholder(_) | Expected::Cleanup
            );
            self.confirm(done);
        }
        match kind {
            b'E' => self.on_error(bytes),
            b'Z' => self.on_ready(bytes),
            _ if is_own => {}
            _ => self.deliver(bytes),
        }
        if kind == b'G' {
            self.on_copy_in();
        }
    }

    /// Records a message's success.
    fn confirm(&mut self, done: Expected) {
        let side = self.active;
        match done {
            // Such a session never needs the statement elsewhere, and would not learn when it is dropped.
            Expected::Parsed(name, _) if self.writer.is_final => self.forget_statement(&name),
            Expected::Parsed(name, parse) => {
                self.note_undo(&name);
                self.statements.define(name.clone(), parse, self.syntax);
                self.statements.add_to(side, name);
            }
            Expected::Noted(name, description) => self.statements.describe(&name, description),
            Expected::Closed(Some(name)) => self.forget_statement(&name),
            // A `Query` drops the unnamed statement.
            Expected::Answered { is_query: true } => self.statements.forget(b"", Some(side)),
            Expected::Repeated(name, _) | Expected::Placeholder(name) => {
                self.statements.add_outdated(side, name);
            }
            Expected::Checked(name, description) => {
                if self.statements.get(&name).is_some_and(|known| known.fits(&description)) {
                    self.statements.add_to(side, name);
                } else {
                    self.reject_statement(name);
                }
            }
            _ => {}
        }
    }

    /// The active server has dropped the client's statement.
    pub(super) fn forget_statement(&mut self, name: &[u8]) {
        self.note_undo(name);
        self.statements.forget(name, Some(self.active));
    }

    /// Makes the client's next message, which uses this statement, fail on the server and so abort its transaction.
    pub(super) fn reject_statement(&mut self, name: Name) {
        self.send(&statement::close(&name), Expected::Cleanup);
        self.statements.expect(name, None);
        self.has_rejected_statement = true;
    }

    /// What the client gets in place of a server's error, if not that error itself.
    fn translate(&mut self, error: &[u8]) -> Option<Vec<u8>> {
        let sqlstate = field(error, b'C');
        if sqlstate == b"26000" && std::mem::take(&mut self.has_rejected_statement) {
            if self.retry.is_some() {
                self.on_refusal();
            }
            // Drivers prepare the statement again if they see this routine.
            let error = report("ERROR", "0A000", "cached plan must not change result type", "");
            return Some(with_field(&error, b'R', "RevalidateCachedQuery"));
        }
        if !std::mem::take(&mut self.is_stranded) {
            return None;
        }
        match sqlstate {
            b"40P01" => None,
            b"0A000" | b"55000" | b"40001" | b"25006" => {
                Some(with_field(error, b'H', STRANDED_HINT))
            }
            // A handler has caught the refusal, and this error is a consequence.
            _ => {
                let text = "a function has tried what only the writer can do";
                Some(report("ERROR", "25006", text, STRANDED_HINT))
            }
        }
    }

    fn on_error(&mut self, error: &[u8]) {
        self.is_copying = false;
        let translated = self.translate(error);
        self.deliver(translated.as_deref().unwrap_or(error));
        match self.expected.front() {
            None | Some(Expected::Synced | Expected::Answered { .. }) => return,
            // A `Parse` drops the unnamed statement even if it fails.
            Some(Expected::Parsed(name, _)) if name.is_empty() => self.forget_statement(b""),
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
                Expected::Answered { is_query: true } => self.statements.expect(Name::new(), None),
                _ => {}
            }
        }
    }

    /// The server ignores the `Sync` that followed the `Execute` of a copy, and needs another after the data.
    fn on_copy_in(&mut self) {
        self.is_copying = true;
        if matches!(self.expected.front(), Some(Expected::Executed)) {
            self.expected.retain(|expected| !matches!(expected, Expected::Synced));
            self.is_open = true;
        }
    }

    fn on_ready(&mut self, ready: &[u8]) {
        self.in_transaction = body(ready) != b"I";
        if self.expected.is_empty() {
            (self.has_barrier, self.has_rejected_statement) = (false, false);
            self.statements.clear_pending();
        }
        self.end_activity();
        let reports = std::mem::take(&mut self.reports[self.active as usize]);
        self.finish_request(ready, reports);
    }
}

/// The error with another field, unless it has one of this type.
fn with_field(error: &[u8], code: u8, value: &str) -> Vec<u8> {
    match body(error).strip_suffix(b"\0").filter(|_| field(error, code).is_empty()) {
        Some(fields) => message(b'E', &[fields, &[code], value.as_bytes(), b"\0\0"]),
        None => error.to_vec(),
    }
}
