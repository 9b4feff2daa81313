//! One client's session over two servers, as a state machine without I/O.
//!
//! The caller passes in messages and events, calls [`Session::advance`], sends what is in [`Session::output`], and
//! does what the returned [`Step`] says.
//!
//! A *request* is the client's messages up to a `Query`, `Sync` or `FunctionCall`. All of a request goes to one
//! server, and the server changes only while no transaction is open and no reply is outstanding (F3).
//!
//! What a request has done is learnt from the servers' reports, never from its text, which only suggests a server.
//!
//! Reading order: here (state and events), `route` (which server), `send`, `receive`, `reports`, `retry`, `internal`
//! (the proxy's own queries), `statement`, `statements`, `settings`, `activity`.

mod activity;
mod internal;
mod receive;
mod reports;
mod retry;
mod route;
mod send;
mod settings;
mod statement;
mod statements;

use std::collections::VecDeque;
use std::sync::Arc;

use pgwire::frames::{body, kind, message, report, string};
use pgwire::report::{Idle, REQUEST};

use crate::sql::{Class, NAME_BYTES_MAX, Parameter, classify};
use activity::Activity;
use internal::{Internal, Purpose};
use receive::Expected;
use reports::Reports;
use retry::Retry;
use settings::Settings;
use statement::Syntax;
use statements::Statements;

/// Longest message, except for a server's rows.
pub const MESSAGE_BYTES_MAX: usize = 256 << 20;
/// A request that is longer than this goes to the writer without waiting for its end.
const REQUEST_BYTES_MAX: usize = 1 << 20;
/// Memory that a message takes beside its bytes, roughly.
const MESSAGE_OVERHEAD_BYTES: usize = 64;

/// One of a session's two servers.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Side {
    /// The PostgreSQL that the client connected to.
    #[default]
    Replica,
    /// The volume's writer, or the primary region's.
    Writer,
}

impl Side {
    fn other(self) -> Side {
        match self {
            Side::Replica => Side::Writer,
            Side::Writer => Side::Replica,
        }
    }
}

/// What a session needs next.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step {
    /// More messages.
    Receive,
    /// A connection to the writer: [`Session::on_writer_login`], or [`Session::fail`].
    Connect,
    /// Whether the replica has replayed this far: [`Session::on_replay`].
    Replay {
        /// A WAL position.
        position: u64,
        /// Whether to wait for it, or to look only once.
        waits: bool,
    },
    /// The session is over.
    Close,
}

/// What is counted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Event {
    /// A request was sent to the replica.
    Local,
    /// A request was sent to the writer.
    Forwarded,
    /// The replica refused a request, which then went to the writer.
    Retried,
    /// The replica was too far behind for a read.
    Behind,
    /// A request failed, or a session ended, because the writer could not be used.
    Failed,
}

/// What the caller takes after each call.
#[derive(Debug, Default)]
pub struct Output {
    /// Bytes for the client.
    pub client: Vec<u8>,
    /// Bytes for the replica.
    pub replica: Vec<u8>,
    /// Bytes for the writer.
    pub writer: Vec<u8>,
    /// What happened.
    pub events: Vec<Event>,
}

/// A client's message.
#[derive(Clone, Debug)]
struct Message {
    bytes: Arc<[u8]>,
    /// Of a `Query` or `Parse`.
    class: Option<Arc<Class>>,
}

impl Message {
    fn new(bytes: &[u8], standard_strings: bool) -> Message {
        let (kind, body) = (kind(bytes), body(bytes));
        let start = match kind {
            b'Q' => 0,
            b'P' => body.len().min(string(body, 0).len() + 1),
            _ => return Message { bytes: bytes.into(), class: None },
        };
        let class = classify(string(&body[start..], 0), standard_strings);
        Message { bytes: bytes.into(), class: Some(Arc::new(class)) }
    }

    fn kind(&self) -> u8 {
        kind(&self.bytes)
    }

    fn size(&self) -> usize {
        self.bytes.len() + MESSAGE_OVERHEAD_BYTES
    }

    /// The prepared statement that it creates, uses or closes.
    fn statement(&self) -> Option<&[u8]> {
        let name = match (self.kind(), body(&self.bytes)) {
            (b'P', body) => string(body, 0),
            (b'B', body) => string(body, 1),
            (b'D' | b'C', [b'S', name @ ..]) => string(name, 0),
            _ => return None,
        };
        Some(&name[..name.len().min(NAME_BYTES_MAX)])
    }
}

/// What has been done for the request that is waiting to be sent.
#[derive(Clone, Copy, Debug, Default)]
struct Attempt {
    /// The server that has denied the session's settings to the login role.
    denied_on: Option<Side>,
    has_position: bool,
    /// The replica refused it, or cannot serve it now.
    needs_writer: bool,
    connections: u8,
    /// It is `DISCARD ALL`, and the writer has refused the settings that it would discard.
    must_discard_on_replica: bool,
}

/// How new the replica must be for this session.
#[derive(Clone, Copy, Debug, Default)]
struct Freshness {
    /// The position that the replica is not yet known to have replayed.
    position: Option<u64>,
    /// The last wait for it timed out.
    is_behind: bool,
}

/// What is known about the present connection to the writer.
#[derive(Clone, Copy, Debug, Default)]
struct WriterSession {
    /// Its last report; none if it sends no reports.
    idle: Option<Idle>,
    /// It has run a request of the client's since it began or was discarded.
    is_used: bool,
    /// It has run one whose effects cannot be known or copied, because a server sends no reports (F11).
    is_final: bool,
    is_terminated: bool,
    /// Requests of the proxy's whose replies are dropped.
    unawaited: usize,
}

/// See the module's description.
#[derive(Debug, Default)]
#[expect(clippy::struct_excessive_bools, reason = "independent parts of the protocol's state")]
pub struct Session {
    /// What to send and count.
    pub output: Output,
    input: VecDeque<Message>,
    input_bytes: usize,

    /// The server that got the last request.
    active: Side,
    /// Its outstanding replies.
    expected: VecDeque<Expected>,
    in_transaction: bool,
    /// It has a request's beginning, but not its end.
    is_open: bool,
    /// It ignores messages until `Sync`, after an error.
    is_skipping: bool,
    /// It reads `CopyData`.
    is_copying: bool,
    /// No request may be sent before the outstanding replies have come.
    has_barrier: bool,
    /// The client has a part of a long row; other messages wait here.
    deferred: Option<Vec<u8>>,
    retry: Option<Retry>,
    /// The replica has refused a request that cannot be run again.
    is_stranded: bool,
    /// The `BEGIN` of the replica's transaction, while nothing else has run in it.
    opening: Option<Vec<u8>>,
    /// The same, while that transaction is being moved to the writer.
    reopening: Option<Vec<u8>>,
    internal: Option<Internal>,
    attempt: Attempt,
    /// The rest of a request that failed here is dropped.
    is_discarding: bool,

    statements: Statements,
    /// A statement was closed on the active server because its result would have had other types.
    has_rejected_statement: bool,
    activity: Activity,
    settings: Settings,
    syntax: Syntax,
    reports: [Reports; 2],
    freshness: Freshness,
    has_replica_state: bool,
    must_cancel_replica: bool,
    has_writer: bool,
    writer: WriterSession,
    has_relied_on_writer: bool,
    is_promoted: bool,
    /// The client is `pg_dump`, which leaves out unlogged tables if its server is a standby.
    is_dump: bool,
    has_hung_up: bool,
    is_closed: bool,
}

impl Session {
    /// [`Session::from_login`] for a replica that sends no reports.
    #[must_use]
    pub fn new() -> Session {
        Session::from_login(&[])
    }

    /// Takes a whole message from the client.
    pub fn on_client(&mut self, bytes: &[u8]) {
        let message = Message::new(bytes, !self.syntax.has_backslash_strings);
        self.input_bytes += message.size();
        self.input.push_back(message);
    }

    /// The client's connection has ended. What it has sent is still passed on, but no reply is waited for.
    pub fn on_hangup(&mut self) {
        if !std::mem::replace(&mut self.has_hung_up, true) {
            self.on_client(&message(b'X', &[]));
        }
    }

    /// Whether more should be read from the client.
    #[must_use]
    pub fn wants_input(&self) -> bool {
        self.input_bytes < REQUEST_BYTES_MAX
    }

    /// The forwarding settings as the session began, for the writer's startup packet.
    #[must_use]
    pub fn startup_settings(&self) -> [(&'static str, &'static str); 2] {
        Parameter::ALL.map(|parameter| (parameter.name, self.settings.at_login(parameter)))
    }

    /// Everything that the writer's startup packet needs after the client's options.
    #[must_use]
    pub fn startup_options(&self) -> Vec<(Vec<u8>, Vec<u8>)> {
        let own = self.startup_settings().into_iter().filter(|_| self.settings.is_known());
        let own = own.chain([REQUEST]).map(|(name, value)| (name.as_bytes(), value.as_bytes()));
        let all = self.settings.overrides().chain(own);
        all.map(|(name, value)| (name.to_vec(), value.to_vec())).collect()
    }

    /// [`Session::on_writer_login`] for a writer that sends no reports.
    pub fn on_connected(&mut self) {
        self.on_writer_login(&[]);
    }

    /// Whether the session has written, or read what the writer had; a mere connection does not count.
    #[must_use]
    pub fn has_relied_on_writer(&self) -> bool {
        self.has_relied_on_writer
    }

    /// Whether the writer has last reported that more than half of its connections are in use.
    #[must_use]
    pub fn is_writer_crowded(&self) -> bool {
        self.writer.idle.is_some_and(|idle| idle.is_crowded)
    }

    /// The connection to the writer has long been unused. It is given back if others may need it.
    pub fn on_writer_unused(&mut self) {
        if self.writer.idle.is_none_or(|idle| idle.is_crowded) {
            self.on_lost(Side::Writer);
        } else if self.has_writer && self.is_idle() && self.internal.is_none() {
            self.ask(Side::Writer, Purpose::Probe);
        }
    }

    /// Always false: the writer reports its position after every transaction.
    #[must_use]
    pub fn wants_pause(&self) -> bool {
        false
    }

    /// Does nothing; see [`Session::wants_pause`].
    pub fn on_pause(&mut self) {}

    /// Whether nothing can happen until the replica has answered a complete request.
    #[cfg(feature = "proxy")]
    pub(crate) fn awaits_only_replica(&self) -> bool {
        self.active == Side::Replica
            && !self.expected.is_empty()
            && !self.is_open
            && self.input.is_empty()
            && !self.is_copying
            && self.internal.is_none()
    }

    /// Whether the connection to the writer is still in use.
    #[must_use]
    pub fn has_writer(&self) -> bool {
        self.has_writer
    }

    /// The replica has become the writer.
    pub fn on_promoted(&mut self) {
        self.is_promoted = true;
    }

    /// The answer to [`Step::Replay`].
    pub fn on_replay(&mut self, is_reached: bool) {
        self.freshness.is_behind = !is_reached;
        if is_reached {
            self.freshness.position = None;
            return;
        }
        self.output.events.push(Event::Behind);
        let text = "the replica is too far behind for this session's consistency level";
        self.prefer_writer("55000", text, "Try again, or set sixfold.consistency to eventual.");
    }

    /// The client has sent a cancel request. The servers get it too; this ends a wait in the proxy.
    pub fn on_cancel(&mut self) {
        if self.is_idle() && self.is_waiting() {
            self.refuse("57014", "canceling statement due to user request", "");
        }
    }

    /// Whether the statement on the replica is to be cancelled, because of `pg_cancel_backend` on the writer.
    pub fn take_replica_cancel(&mut self) -> bool {
        std::mem::take(&mut self.must_cancel_replica)
    }

    /// Answers the request that is waiting for the writer with an error.
    pub fn fail(&mut self, sqlstate: &str, text: &str, hint: &str) {
        self.output.events.push(Event::Failed);
        self.refuse(sqlstate, &format!("cannot forward to the writer: {text}"), hint);
    }

    /// Whether the session would be damaged by losing its connection to the writer.
    #[must_use]
    pub fn depends_on_writer(&self) -> bool {
        self.has_writer
            && (self.is_pinned_to_writer()
                || self.settings.routing.route == "writer"
                || self.writer.is_terminated
                || self.writer.idle.is_some_and(|idle| idle.has_shown_pid)
                || self.active == Side::Writer && !self.is_idle())
    }

    /// A server's connection has ended, or is to be dropped.
    pub fn on_lost(&mut self, side: Side) {
        self.lose(side, None);
    }

    /// Ends the session with an error, or with 08007 if the writer may be committing (F7).
    pub fn end(&mut self, sqlstate: &str, text: &str) {
        let error = if self.is_forwarding() {
            let text = format!("{text}; the outcome of the transaction is unknown");
            report("FATAL", "08007", &text, "Reconnect and check whether it committed.")
        } else {
            report("FATAL", sqlstate, text, "")
        };
        self.close(&error);
    }

    fn lose(&mut self, side: Side, last_error: Option<&[u8]>) {
        if side == Side::Writer && !self.depends_on_writer() {
            return self.drop_writer();
        }
        if side == Side::Writer && !self.is_closed {
            self.output.events.push(Event::Failed);
        }
        match (side, last_error) {
            (Side::Writer, Some(error)) => self.close(error),
            (Side::Replica, Some(error)) if !self.is_forwarding() => self.close(error),
            (Side::Writer, None) => self.end("08006", "lost the connection to the writer"),
            (Side::Replica, _) => self.end("08006", "the replica has closed the connection"),
        }
    }

    fn drop_writer(&mut self) {
        (self.has_writer, self.writer) = (false, WriterSession::default());
        self.output.writer.clear();
        self.internal.take_if(|internal| internal.side == Side::Writer);
    }

    fn is_pinned_to_writer(&self) -> bool {
        self.writer.is_final || self.writer.idle.is_some_and(|idle| idle.has_state)
    }

    /// Whether a request has arrived that has been neither sent nor refused.
    fn is_waiting(&self) -> bool {
        !self.input.is_empty() && !self.is_discarding
    }

    fn close(&mut self, error: &[u8]) {
        if !std::mem::replace(&mut self.is_closed, true) && self.deferred.is_none() {
            self.release();
            self.output.client.extend_from_slice(error);
        }
    }

    fn is_forwarding(&self) -> bool {
        self.active == Side::Writer && !self.expected.is_empty()
    }

    /// No transaction is open, and no request is under way.
    fn is_idle(&self) -> bool {
        !self.in_transaction && !self.is_open && self.expected.is_empty()
    }

    fn pop_input(&mut self) -> Option<Message> {
        self.input.pop_front().inspect(|message| self.input_bytes -= message.size())
    }

    fn write_to(&mut self, side: Side, bytes: &[u8]) {
        match side {
            Side::Replica => self.output.replica.extend_from_slice(bytes),
            Side::Writer => self.output.writer.extend_from_slice(bytes),
        }
    }
}
