//! The proxy's own queries. They run in the client's sessions, with its rights, only between transactions, and the
//! client sees nothing of them.

use pgwire::frames::{columns, field, kind, message, report};

use super::{Session, Side};
use crate::sql::CONSISTENCY;

/// A standby refuses every query if the session's default isolation level is serializable.
const PREFIX: &str = "/* sixfold */ SET TRANSACTION ISOLATION LEVEL READ COMMITTED; ";
const POSITION: &str = "SELECT pg_catalog.pg_current_wal_flush_lsn(), \
    pg_catalog.pg_current_wal_insert_lsn(), pg_catalog.current_setting('synchronous_commit')";
const CANCELED: &str = "57014";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Purpose {
    /// Reads the settings that routing depends on, after login.
    Start,
    ReadSettings,
    ApplySettings,
    /// Reads the writer's WAL position.
    Position,
}

/// A query that is under way.
#[derive(Debug)]
pub(super) struct Internal {
    pub side: Side,
    /// It was sent after the waiting request arrived, and for it.
    pub is_for_request: bool,
    purpose: Purpose,
    row: Vec<u8>,
    error: Option<Vec<u8>>,
}

impl Session {
    pub(super) fn ask(&mut self, side: Side, purpose: Purpose) {
        let query = match purpose {
            Purpose::Start => self.settings.read_query(true),
            Purpose::ReadSettings => self.settings.read_query(false),
            Purpose::ApplySettings => self.settings.apply_query(side),
            Purpose::Position => POSITION.to_owned(),
        };
        self.write_to(side, &message(b'Q', &[PREFIX.as_bytes(), query.as_bytes(), b"\0"]));
        self.statements.lose_unnamed(side);
        let is_for_request = !self.input.is_empty() && !self.is_discarding;
        self.internal =
            Some(Internal { side, is_for_request, purpose, row: Vec::new(), error: None });
    }

    /// Whether the writer owes the answer to one of the proxy's queries.
    #[must_use]
    pub fn is_asking_writer(&self) -> bool {
        self.internal.as_ref().is_some_and(|internal| internal.side == Side::Writer)
    }

    /// Whether [`Session::on_pause`] has something to do.
    #[must_use]
    pub fn wants_pause(&self) -> bool {
        self.freshness.has_used_writer
            && !self.freshness.has_asked
            && self.has_writer
            && self.is_idle()
            && self.input.is_empty()
            && self.internal.is_none()
            && self.fixed_side() != Some(Side::Writer)
            && self.settings.parameter(&CONSISTENCY) == "session"
    }

    /// The client has been silent for a moment. Reading the writer's position now saves its next read a round
    /// trip, and lets that read succeed even if the writer has failed by then.
    pub fn on_pause(&mut self) {
        if self.wants_pause() {
            self.freshness.has_asked = true;
            self.ask(Side::Writer, Purpose::Position);
        }
    }

    pub(super) fn on_internal(&mut self, bytes: &[u8]) {
        match (kind(bytes), &mut self.internal) {
            (b'D', Some(internal)) => internal.row = bytes.to_vec(),
            (b'E', Some(internal)) => internal.error = Some(bytes.to_vec()),
            (b'Z', internal) => {
                if let Some(internal) = internal.take() {
                    self.finish(&internal);
                }
            }
            _ => {}
        }
    }

    fn finish(&mut self, internal: &Internal) {
        let row = columns(&internal.row).filter(|_| internal.error.is_none());
        let succeeded = row.and_then(|row| self.on_row(internal, &row));
        if succeeded.is_none() {
            self.on_failure(internal);
        }
        let is_read = matches!(internal.purpose, Purpose::Start | Purpose::ReadSettings);
        if let Some((parameter, value)) = self.settings.invalid().filter(|_| is_read) {
            let text = format!("invalid value for parameter \"{}\": \"{value}\"", parameter.name);
            if internal.purpose == Purpose::Start {
                return self.close(&report("FATAL", "22023", &text, &parameter.hint()));
            }
            let text = format!("{text}; using \"{}\"", self.settings.parameter(parameter));
            self.deliver(&report("WARNING", "22023", &text, &parameter.hint()));
        }
        if internal.purpose == Purpose::Start {
            self.deliver(&message(b'Z', &[b"I"]));
        }
    }

    fn on_row(&mut self, internal: &Internal, row: &[Option<&[u8]>]) -> Option<()> {
        match internal.purpose {
            Purpose::Start | Purpose::ReadSettings => {
                self.settings.on_read(internal.side, internal.purpose == Purpose::Start, row);
                self.settings.changed_on = None;
            }
            Purpose::ApplySettings => self.settings.on_applied(internal.side),
            Purpose::Position => {
                let [Some(flushed), Some(inserted), Some(mode)] = *row else { return None };
                // An asynchronous commit may lie beyond the flush position.
                let is_asynchronous = mode == b"off" || self.freshness.may_commit_asynchronously;
                let position = parse_position(if is_asynchronous { inserted } else { flushed })?;
                self.freshness.position = self.freshness.position.max(Some(position));
                self.freshness.has_used_writer = false;
                self.attempt.has_position = internal.is_for_request;
            }
        }
        Some(())
    }

    fn on_failure(&mut self, internal: &Internal) {
        let part = |code| {
            internal.error.as_deref().map(|error| String::from_utf8_lossy(field(error, code)))
        };
        let sqlstate = part(b'C').unwrap_or("XX000".into());
        let text = part(b'M').unwrap_or("unexpected reply".into());
        match internal.purpose {
            // The client's cancel request has hit this query. It will be sent again.
            Purpose::ReadSettings if text.contains("user request") => {}
            // Only this server is known to have the right values.
            Purpose::Start | Purpose::ReadSettings => {
                self.settings.changed_on = None;
                self.pin_to(internal.side);
            }
            _ if !internal.is_for_request => {}
            _ if sqlstate == CANCELED => self.refuse(CANCELED, &text, ""),
            Purpose::ApplySettings if internal.side == Side::Writer => {
                self.fail(&sqlstate, &format!("it refuses this session's settings: {text}"), "");
            }
            Purpose::ApplySettings | Purpose::Position => self.prefer_writer(&sqlstate, &text, ""),
        }
    }
}

/// Parses a `pg_lsn`.
fn parse_position(text: &[u8]) -> Option<u64> {
    let (high, low) = std::str::from_utf8(text).ok()?.split_once('/')?;
    let half = |digits| u32::from_str_radix(digits, 16).ok().map(u64::from);
    Some(half(high)? << 32 | half(low)?)
}
