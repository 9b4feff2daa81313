//! The session's settings. A server reports all that the session has set, and the other is given exactly those
//! before its next request (F6). So statements, functions, savepoints and errors need no tracking here.
//!
//! Names and values travel in hexadecimal, which no client encoding or string syntax affects.

use std::collections::BTreeMap;
use std::fmt::Write as _;

use pgwire::report::Origin;

use super::Side;
use crate::sql::{CONSISTENCY, Parameter, ROUTE};

/// The values that a session began with, and that `RESET` returns to.
pub(super) type Defaults = BTreeMap<Vec<u8>, (Origin, Vec<u8>)>;

#[derive(Clone, Debug, Default)]
pub(super) struct Role {
    pub oid: u32,
    pub name: Vec<u8>,
}

/// A name may since have passed to another role.
impl PartialEq for Role {
    fn eq(&self, other: &Role) -> bool {
        self.oid == other.oid
    }
}

/// What a session has made of its settings.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct State {
    pub user: Role,
    pub role: Role,
    /// None for a custom setting that exists without a value.
    pub values: BTreeMap<Vec<u8>, Option<Vec<u8>>>,
}

/// The settings that choose a request's server.
#[derive(Clone, Copy, Debug)]
pub(super) struct Routing {
    pub route: &'static str,
    pub consistency: &'static str,
    pub is_serializable: bool,
    pub is_read_only: bool,
}

impl Default for Routing {
    fn default() -> Routing {
        let (route, consistency) = (ROUTE.default, CONSISTENCY.default);
        Routing { route, consistency, is_serializable: false, is_read_only: false }
    }
}

#[derive(Debug, Default)]
pub(super) struct Settings {
    pub routing: Routing,
    /// The object IDs of the database and the user at login; none if the replica sends no reports.
    login: Option<(u32, u32)>,
    defaults: Defaults,
    /// Defaults that the writer must be given at login, because the role's or the database's have changed.
    overrides: BTreeMap<Vec<u8>, Vec<u8>>,
    /// What the client has been led to expect.
    wanted: State,
    /// What each server has last reported.
    reported: [State; 2],
    is_stale: [bool; 2],
}

impl Settings {
    pub fn on_login(&mut self, database: u32, defaults: Defaults, state: State) {
        (self.login, self.defaults) = (Some((database, state.user.oid)), defaults);
        self.reported[Side::Replica as usize] = state.clone();
        self.want(state);
    }

    pub fn is_known(&self) -> bool {
        self.login.is_some()
    }

    pub fn is_login_of(&self, database_and_user: (u32, u32)) -> bool {
        self.login == Some(database_and_user)
    }

    fn want(&mut self, state: State) {
        self.wanted = state;
        self.routing = Routing {
            route: self.parameter(&ROUTE),
            consistency: self.parameter(&CONSISTENCY),
            is_serializable: self.value("default_transaction_isolation") == b"serializable",
            is_read_only: self.value("default_transaction_read_only") == b"on",
        };
    }

    fn value(&self, name: &str) -> &[u8] {
        let set = self.wanted.values.get(name.as_bytes()).and_then(Option::as_deref);
        set.unwrap_or_else(|| self.default_of(name.as_bytes()))
    }

    fn default_of(&self, name: &[u8]) -> &[u8] {
        self.defaults.get(name).map_or(&[], |(_, value)| value)
    }

    /// The value of a forwarding setting.
    fn parameter(&self, parameter: &Parameter) -> &'static str {
        parameter.parse(self.value(parameter.name)).unwrap_or_else(|| self.at_login(parameter))
    }

    pub fn at_login(&self, parameter: &Parameter) -> &'static str {
        parameter.parse(self.default_of(parameter.name.as_bytes())).unwrap_or(parameter.default)
    }

    pub fn overrides(&self) -> impl Iterator<Item = (&[u8], &[u8])> {
        self.overrides.iter().map(|(name, value)| (&name[..], &value[..]))
    }

    /// Compares the role's and the database's defaults on the writer with those that the session began with.
    /// Returns whether there are new differences.
    ///
    /// # Errors
    /// With the name of a custom setting that the session lacks. No login can keep that from existing.
    pub fn override_defaults(&mut self, on_writer: &Defaults) -> Result<bool, String> {
        let before = self.overrides.len();
        for (name, (origin, _)) in self.defaults.iter().chain(on_writer) {
            let (ours, theirs) = (self.defaults.get(name), on_writer.get(name));
            let is_given = [ours, theirs].iter().flatten().any(|(from, _)| *from == Origin::Client);
            let is_same = ours.map(|(_, value)| value) == theirs.map(|(_, value)| value);
            if *origin != Origin::Role || is_given || is_same {
                continue;
            }
            let value = match ours {
                Some((_, value)) => value.clone(),
                None if self.wanted.values.contains_key(name) => Vec::new(),
                None if name.contains(&b'.') => return Err(String::from_utf8_lossy(name).into()),
                // Only superusers may see it, so the replica has not reported it.
                None => continue,
            };
            self.overrides.insert(name.clone(), value);
        }
        Ok(self.overrides.len() > before)
    }

    /// The writer has a new session, with this state if it has said so.
    pub fn on_connected(&mut self, state: Option<State>) {
        self.is_stale[Side::Writer as usize] = state.as_ref() != Some(&self.wanted);
        self.reported[Side::Writer as usize] = state.unwrap_or_default();
    }

    /// Takes a server's state after a request of the client's.
    pub fn adopt(&mut self, side: Side, state: State) {
        if self.reported[side as usize] == state {
            return;
        }
        let other = side.other() as usize;
        self.is_stale[other] |= self.reported[other] != state;
        self.reported[side as usize] = state.clone();
        self.want(state);
    }

    /// Takes a server's state after work whose effects the client must not see.
    pub fn disown(&mut self, side: Side, state: State) {
        self.is_stale[side as usize] |= self.reported[side as usize] != state;
        self.reported[side as usize] = state;
    }

    pub fn set_stale(&mut self, side: Side) {
        self.is_stale[side as usize] = true;
    }

    pub fn is_stale(&self, side: Side) -> bool {
        self.is_stale[side as usize]
    }

    /// The statements that give a server the session's state. They need no right that the client lacks: it could
    /// return to its login role at any time. The values are set as that role, or with `is_role_first` as the present one.
    pub fn apply_query(&self, is_role_first: bool) -> String {
        let State { user, role, values } = &self.wanted;
        let is_other_user = self.login.is_some_and(|(_, at_login)| at_login != user.oid);
        let user = is_other_user.then_some((&b"session_authorization"[..], Some(&user.name[..])));
        let role = (&b"role"[..], Some(if role.oid == 0 { &b"none"[..] } else { &role.name }));
        let values = values.iter().map(|(name, value)| (&name[..], value.as_deref()));
        let identity = user.into_iter().chain([role]);
        let ordered: Vec<_> = if is_role_first {
            identity.chain(values).collect()
        } else {
            values.chain(identity).collect()
        };
        let rows = ordered.into_iter().map(|(name, value)| {
            format!("({}, {})", to_literal(name), value.map_or("NULL".to_owned(), to_literal))
        });
        let text = |column| {
            format!(
                "pg_catalog.convert_from(pg_catalog.decode({column}, 'hex'), pg_catalog.getdatabaseencoding())"
            )
        };
        format!(
            "SET SESSION AUTHORIZATION DEFAULT; SET ROLE NONE; RESET ALL; \
             SELECT pg_catalog.count(pg_catalog.set_config({}, {}, false)) FROM (VALUES {}) AS settings",
            text("column1"),
            text("column2"),
            rows.collect::<Vec<_>>().join(", ")
        )
    }

    /// That query has succeeded. Returns false if the names have led to other roles than the session's.
    pub fn on_applied(&mut self, side: Side, state: Option<State>) -> bool {
        let is_right =
            |state: &State| state.user == self.wanted.user && state.role == self.wanted.role;
        self.is_stale[side as usize] = !state.as_ref().is_none_or(is_right);
        self.reported[side as usize] = state.unwrap_or_default();
        !self.is_stale(side)
    }
}

pub(super) fn to_literal(bytes: &[u8]) -> String {
    let mut literal = "'".to_owned();
    for byte in bytes {
        write!(literal, "{byte:02x}").expect("writing to a String does not fail");
    }
    literal + "'"
}

pub(super) fn from_hex(text: &[u8]) -> Vec<u8> {
    let digit = |byte: u8| char::from(byte).to_digit(16).unwrap_or(0) as u8;
    text.as_chunks::<2>().0.iter().map(|[high, low]| digit(*high) << 4 | digit(*low)).collect()
}
