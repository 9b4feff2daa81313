//! The proxy's own queries. They run in the client's sessions, with its rights, only between transactions, and the
//! client sees nothing of them.

use std::collections::VecDeque;

use pgwire::frames::{body, columns, field, kind, message};
use pgwire::report::Origin;

use super::reports::Reports;
use super::settings::{Defaults, from_hex};
use super::statement::{self, Description};
use super::statements::Name;
use super::{Session, Side};

/// A standby refuses every query if the session's default isolation level is serializable.
const PREFIX: &str = "/* sixfold */ SET TRANSACTION ISOLATION LEVEL READ COMMITTED; ";
const POSITION: &str = "SELECT pg_catalog.pg_current_wal_flush_lsn()";
/// The database and the user, and the defaults that they have given the session. `pg_settings` lacks custom ones.
const DEFAULTS: &str = "WITH ids AS (SELECT d.oid AS db, r.oid AS usr \
    FROM pg_catalog.pg_database d, pg_catalog.pg_roles r \
    WHERE datname = pg_catalog.current_database() AND rolname = SESSION_USER), \
    defaults AS (SELECT name, setting FROM pg_catalog.pg_settings \
    WHERE source IN ('global', 'database', 'user', 'database user') \
    UNION SELECT name, pg_catalog.current_setting(name, true) \
    FROM ids, pg_catalog.pg_db_role_setting, pg_catalog.unnest(setconfig) entry, \
    pg_catalog.split_part(entry, '=', 1) name \
    WHERE setdatabase IN (0, db) AND setrole IN (0, usr) AND name LIKE '%.%' \
    AND name NOT IN (SELECT name FROM pg_catalog.pg_settings)) \
    SELECT db, usr, \
    pg_catalog.encode(pg_catalog.convert_to(name, pg_catalog.getdatabaseencoding()), 'hex'), \
    pg_catalog.encode(pg_catalog.convert_to(setting, pg_catalog.getdatabaseencoding()), 'hex') \
    FROM ids LEFT JOIN defaults ON true";
/// A request must not wait for a lock that only another statement needs.
const WITHOUT_WAITING: &[u8] = b"SELECT pg_catalog.set_config('lock_timeout', '10ms', true)";
const CANCELED: &str = "57014";
const DENIED: &str = "42501";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Purpose {
    /// Reads what a writer without reports would have reported at login.
    Defaults,
    ApplySettings,
    /// Gives the writer the statements that were prepared on the replica.
    Prepare,
    /// Reads the writer's WAL position.
    Position,
    /// Gets a new report from the writer.
    Probe,
    /// Ends a transaction in which the replica has refused a request.
    Rollback,
    /// Begins that transaction again.
    Reopen,
}

/// A query that is under way.
#[derive(Debug)]
pub(super) struct Internal {
    pub side: Side,
    /// It was sent after the waiting request arrived, and for it.
    pub is_for_request: bool,
    purpose: Purpose,
    /// The statements that are being prepared. Each has a `ReadyForQuery` of its own.
    statements: VecDeque<Name>,
    description: Description,
    rows: Vec<Vec<u8>>,
    error: Option<Vec<u8>>,
}

impl Session {
    pub(super) fn ask(&mut self, side: Side, purpose: Purpose) {
        let query = |text: &str| message(b'Q', &[PREFIX.as_bytes(), text.as_bytes(), b"\0"]);
        let mut statements = VecDeque::new();
        let bytes = match purpose {
            Purpose::Defaults => query(DEFAULTS),
            Purpose::ApplySettings => {
                query(&self.settings.apply_query(self.attempt.denied_on == Some(side)))
            }
            Purpose::Prepare => self.prepare_unsent(&mut statements),
            Purpose::Position if self.writer.idle.is_none() => query(POSITION),
            Purpose::Position | Purpose::Probe => message(b'S', &[]),
            Purpose::Rollback => message(b'Q', &[b"ROLLBACK\0"]),
            Purpose::Reopen => {
                message(b'Q', &[self.reopening.as_deref().unwrap_or_default(), b"\0"])
            }
        };
        if bytes.is_empty() {
            return;
        }
        if kind(&bytes) != b'S' {
            self.statements.lose_unnamed(side);
        }
        self.write_to(side, &bytes);
        self.internal = Some(Internal {
            side,
            is_for_request: self.is_waiting(),
            purpose,
            statements,
            description: Description::default(),
            rows: Vec::new(),
            error: None,
        });
    }

    /// The messages that prepare on the writer what it lacks; adds the statements' names to `names`.
    fn prepare_unsent(&mut self, names: &mut VecDeque<Name>) -> Vec<u8> {
        let mut bytes = Vec::new();
        for name in self.statements.take_unsent() {
            let repeat = self.statements.get(&name).and_then(|known| known.repeat(self.syntax));
            let Some([parse, describe]) = repeat else { continue };
            let messages = [
                statement::close(&name),
                message(b'P', &[b"\0", WITHOUT_WAITING, &[0; 3]]),
                message(b'B', &[&[0; 8]]),
                message(b'E', &[&[0; 5]]),
                parse,
                describe,
                message(b'S', &[]),
            ];
            bytes.extend(messages.concat());
            names.push_back(name);
            // The client must not find the proxy's unnamed statement.
            self.statements.add_outdated(Side::Writer, Name::new());
        }
        bytes
    }

    /// Whether the writer owes the answer to one of the proxy's queries.
    #[must_use]
    pub fn is_asking_writer(&self) -> bool {
        self.internal.as_ref().is_some_and(|internal| internal.side == Side::Writer)
    }

    pub(super) fn on_internal(&mut self, bytes: &[u8]) {
        let Some(internal) = &mut self.internal else { return };
        match kind(bytes) {
            b'D' => internal.rows.push(bytes.to_vec()),
            b'E' => internal.error = Some(bytes.to_vec()),
            b'Z' => {
                let Some(internal) = self.internal.take() else { return };
                let reports = std::mem::take(&mut self.reports[internal.side as usize]);
                if internal.purpose == Purpose::Prepare {
                    return self.on_prepared(internal);
                }
                if self.on_answer(&internal, reports, body(bytes)).is_none() {
                    self.on_failure(&internal);
                }
            }
            _ => drop(internal.description.add(bytes)),
        }
    }

    /// A statement that has failed here is tried again when the client uses it, and then the client gets the error.
    fn on_prepared(&mut self, mut internal: Internal) {
        let Some(name) = internal.statements.pop_front() else { return };
        let description = std::mem::take(&mut internal.description);
        let fits = self.statements.get(&name).is_some_and(|known| known.fits(&description));
        if internal.error.take().is_none() && fits {
            self.statements.add_to(Side::Writer, name);
        } else {
            self.statements.add_outdated(Side::Writer, name);
        }
        internal.rows.clear();
        self.internal = Some(internal).filter(|internal| !internal.statements.is_empty());
    }

    /// Returns none if the query has failed.
    fn on_answer(&mut self, internal: &Internal, reports: Reports, status: &[u8]) -> Option<()> {
        let (side, idle) = (internal.side, reports.idle);
        if internal.purpose == Purpose::ApplySettings && internal.error.is_none() {
            return self.settings.on_applied(side, reports.into_state()).then_some(());
        }
        if let Some(state) = reports.into_state() {
            self.settings.disown(side, state);
        }
        if internal.error.is_some() {
            return None;
        }
        let rows: Vec<_> = internal.rows.iter().filter_map(|row| columns(row)).collect();
        match internal.purpose {
            Purpose::Defaults => {
                let (database_and_user, defaults) = parse_defaults(&rows)?;
                self.check_login(database_and_user, &defaults);
            }
            Purpose::Position => {
                let reported = idle.map(|idle| idle.position);
                let position = reported.or_else(|| parse_position((*rows.first()?.first()?)?))?;
                self.freshness.position = self.freshness.position.max(Some(position));
                self.attempt.has_position = internal.is_for_request;
            }
            Purpose::Probe => self.writer.idle = idle.or(self.writer.idle),
            Purpose::Reopen => {
                (status == b"T").then_some(())?;
                (self.active, self.in_transaction, self.reopening) = (side, true, None);
            }
            Purpose::ApplySettings | Purpose::Prepare | Purpose::Rollback => {}
        }
        Some(())
    }

    fn on_failure(&mut self, internal: &Internal) {
        let part = |code| {
            internal.error.as_deref().map(|error| String::from_utf8_lossy(field(error, code)))
        };
        let (sqlstate, text) = match (part(b'C').zip(part(b'M')), internal.purpose) {
            (Some(error), _) => error,
            (None, Purpose::ApplySettings) => ("0P000".into(), "its role has been replaced".into()),
            (None, _) => ("XX000".into(), "unexpected reply".into()),
        };
        if internal.purpose == Purpose::Defaults {
            self.drop_writer();
        }
        match internal.purpose {
            Purpose::Rollback | Purpose::Reopen => {
                self.end(&sqlstate, &format!("cannot move a transaction to the writer: {text}"));
            }
            _ if !internal.is_for_request => {}
            // The session's present role may have the right. The server is still stale, so it is asked again.
            Purpose::ApplySettings
                if sqlstate == DENIED && self.attempt.denied_on != Some(internal.side) =>
            {
                self.attempt.denied_on = Some(internal.side);
            }
            _ if sqlstate == CANCELED => self.refuse(CANCELED, &text, ""),
            // The replica's report of it then ends the writer's session, if that has been used.
            Purpose::ApplySettings
                if internal.side == Side::Writer && self.may_discard_on_replica() =>
            {
                self.attempt.must_discard_on_replica = true;
            }
            Purpose::Defaults | Purpose::ApplySettings if internal.side == Side::Writer => {
                let text = format!("it refuses this session's settings: {text}");
                self.fail(&sqlstate, &text, "Run DISCARD ALL, or reconnect.");
            }
            _ => self.prefer_writer(&sqlstate, &text, ""),
        }
    }
}

fn parse_defaults(rows: &[Vec<Option<&[u8]>>]) -> Option<((u32, u32), Defaults)> {
    let number = |digits| std::str::from_utf8(digits).ok()?.parse().ok();
    let [Some(database), Some(user), ..] = rows.first()?[..] else { return None };
    let defaults = rows.iter().filter_map(|row| {
        let [_, _, Some(name), Some(value)] = row[..] else { return None };
        Some((from_hex(name).to_ascii_lowercase(), (Origin::Role, from_hex(value))))
    });
    Some(((number(database)?, number(user)?), defaults.collect()))
}

/// Parses a `pg_lsn`.
fn parse_position(text: &[u8]) -> Option<u64> {
    let (high, low) = std::str::from_utf8(text).ok()?.split_once('/')?;
    let half = |digits| u32::from_str_radix(digits, 16).ok().map(u64::from);
    Some(half(high)? << 32 | half(low)?)
}
