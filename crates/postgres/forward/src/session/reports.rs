//! What a server's preload library has reported since its last `ReadyForQuery`, and what follows from it.

use pgwire::frames::{body, kind, report};
use pgwire::report::{Idle, Origin, REPORT, Report};

use super::internal::Purpose;
use super::settings::{Defaults, State};
use super::{Session, Side, WriterSession};

#[derive(Debug, Default)]
pub(super) struct Reports {
    pub idle: Option<Idle>,
    pub state: State,
    pub defaults: Defaults,
}

impl Reports {
    fn of_login(messages: &[Vec<u8>]) -> Reports {
        let mut reports = Reports::default();
        let bodies = messages.iter().filter(|message| kind(message) == REPORT);
        bodies.filter_map(|message| Report::decode(body(message))).for_each(|one| reports.add(one));
        reports
    }

    pub fn add(&mut self, report: Report<'_>) {
        match report {
            Report::Setting { origin, name, value } => {
                let (name, value) = (name.to_ascii_lowercase(), value.to_vec());
                match origin {
                    Origin::Identity if name == b"role" => self.state.role.name = value,
                    Origin::Identity => self.state.user.name = value,
                    Origin::Session => drop(self.state.values.insert(name, Some(value))),
                    Origin::Declared => drop(self.state.values.insert(name, None)),
                    _ => drop(self.defaults.insert(name, (origin, value))),
                }
            }
            Report::Idle(idle) => {
                (self.state.user.oid, self.state.role.oid) = (idle.session_user, idle.role);
                self.idle = Some(idle);
            }
            _ => {}
        }
    }

    /// The session's settings, if they were reported.
    pub fn into_state(self) -> Option<State> {
        self.idle.filter(|idle| idle.has_settings).map(|_| self.state)
    }
}

impl Session {
    /// A session whose replica has sent these messages between authentication and its first `ReadyForQuery`, which
    /// the client is now sent. If no reports are among them, everything runs on the writer (F11).
    #[must_use]
    pub fn from_login(messages: &[Vec<u8>]) -> Session {
        let mut session = Session::default();
        let statuses = messages.iter().filter(|message| kind(message) == b'S');
        statuses.for_each(|status| session.on_parameter(status));
        let Reports { idle, state, defaults } = Reports::of_login(messages);
        if let Some(idle) = idle {
            session.settings.on_login(idle.database, defaults, state);
        }
        session.deliver_ready();
        session
    }

    /// The writer has accepted a connection, and sent these messages before its `ReadyForQuery`. If it has given the
    /// session other defaults than the replica did, the connection is not used, and another one is asked for (F12).
    pub fn on_writer_login(&mut self, messages: &[Vec<u8>]) {
        let reports = Reports::of_login(messages);
        self.has_writer = true;
        self.attempt.connections += u8::from(!self.input.is_empty());
        self.statements.reconnect();
        self.writer = WriterSession { idle: reports.idle, ..Default::default() };
        self.reports[Side::Writer as usize] = Reports::default();
        match reports.idle {
            _ if !self.settings.is_known() => {}
            Some(idle) => {
                self.check_login((idle.database, idle.session_user), &reports.defaults);
                self.settings.on_connected(Some(reports.state));
            }
            None => {
                self.settings.on_connected(None);
                self.ask(Side::Writer, Purpose::Defaults);
            }
        }
    }

    /// Gives up the new connection to the writer, unless it began as the replica's session did.
    pub(super) fn check_login(&mut self, database_and_user: (u32, u32), defaults: &Defaults) {
        let obstacle = if self.settings.is_login_of(database_and_user) {
            match self.settings.override_defaults(defaults) {
                Ok(false) => return,
                Ok(true) => None,
                Err(name) => {
                    Some(format!("{name} has been given a default since this session began"))
                }
            }
        } else {
            Some("this session's database or role has been replaced since it began".to_owned())
        };
        self.drop_writer();
        if let Some(text) = obstacle.filter(|_| self.is_waiting()) {
            self.fail("08004", &text, "Reconnect.");
        }
    }

    /// Takes a report; those about settings wait for their `ReadyForQuery`.
    pub(super) fn on_report(&mut self, side: Side, report: Report<'_>, is_internal: bool) {
        match report {
            Report::NeedsWriter if side == Side::Replica && !is_internal => self.on_refusal(),
            Report::Terminated if side == Side::Writer => self.writer.is_terminated = true,
            Report::Canceled => {
                self.must_cancel_replica =
                    self.active == Side::Replica && !self.expected.is_empty();
            }
            Report::Deallocated(name) => self.forget_statement(name),
            Report::DeallocatedAll => {
                self.statements.names().iter().for_each(|name| self.forget_statement(name));
            }
            Report::Discarded if side == Side::Writer => self.writer.is_used = false,
            // The writer's session would keep its sequence values.
            Report::Discarded if self.writer.is_used => self.drop_writer(),
            _ => self.reports[side as usize].add(report),
        }
    }

    /// Makes what the active server has reported the session's state.
    pub(super) fn adopt(&mut self, reports: Reports) {
        let Some(idle) = reports.idle else { return };
        let was_fixed = self.fixed_side() == Some(Side::Replica);
        if let Some(state) = reports.into_state() {
            self.settings.adopt(self.active, state);
        }
        if self.active == Side::Writer {
            self.writer.idle = Some(idle);
            self.freshness.position = self.freshness.position.max(Some(idle.position));
            return;
        }
        self.has_replica_state = idle.has_state;
        if idle.has_state && !was_fixed {
            let text = "this session now has state on the replica, so its writes are not forwarded";
            self.deliver(&report("WARNING", "01000", text, "DISCARD ALL restores forwarding."));
        }
    }
}
