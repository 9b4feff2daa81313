//! The session's settings. After a statement has changed some on one server, their values are read there and set
//! on the other before its next request (F6). So transactions, savepoints and errors need no tracking here.
//!
//! Values travel in hexadecimal, which no client encoding or string syntax affects. Names contain no quotes.

use std::collections::BTreeMap;
use std::fmt::Write as _;

use super::Side;
use crate::sql::{CONSISTENCY, Parameter, ROUTE};

/// A session that changes more settings than this is pinned.
const SETTINGS_MAX: usize = 512;
/// Who the session is. Setting the first resets the second, so they are copied together and in this order.
const IDENTITY: [&str; 2] = ["session_authorization", "role"];
/// What routing depends on.
const WATCHED: [&str; 4] = [
    CONSISTENCY.name,
    ROUTE.name,
    "default_transaction_isolation",
    "default_transaction_read_only",
];

#[derive(Debug, Default)]
struct Setting {
    /// None for a custom setting that does not exist.
    value: Option<Vec<u8>>,
    /// The value at login, for the settings that were read then.
    initial: Option<Vec<u8>>,
    /// The client has changed it. Other settings keep each server's own default.
    is_changed: bool,
    /// Which servers may have another value.
    is_stale: [bool; 2],
}

#[derive(Debug)]
pub(super) struct Settings {
    /// The server whose values have changed and not been read yet.
    pub changed_on: Option<Side>,
    all: BTreeMap<String, Setting>,
}

impl Default for Settings {
    fn default() -> Settings {
        let names = WATCHED.into_iter().chain(IDENTITY);
        let all = names.map(|name| (name.to_owned(), Setting::default())).collect();
        Settings { changed_on: None, all }
    }
}

impl Settings {
    fn value(&self, name: &str) -> &[u8] {
        self.all.get(name).and_then(|setting| setting.value.as_deref()).unwrap_or_default()
    }

    fn initial(&self, name: &str) -> &[u8] {
        self.all.get(name).and_then(|setting| setting.initial.as_deref()).unwrap_or_default()
    }

    pub fn is(&self, name: &str, value: &str) -> bool {
        self.value(name) == value.as_bytes()
    }

    /// The value of a forwarding setting. An invalid one counts as the value at login.
    pub fn parameter(&self, parameter: &Parameter) -> &'static str {
        parameter.parse(self.value(parameter.name)).unwrap_or_else(|| self.at_login(parameter))
    }

    fn at_login(&self, parameter: &Parameter) -> &'static str {
        parameter.parse(self.initial(parameter.name)).unwrap_or(parameter.default)
    }

    pub fn initial_parameters(&self) -> [(&'static str, &'static str); 2] {
        Parameter::ALL.map(|parameter| (parameter.name, self.at_login(parameter)))
    }

    /// A forwarding setting that has an invalid value, and that value.
    pub fn invalid(&self) -> Option<(&'static Parameter, String)> {
        Parameter::ALL.into_iter().find_map(|parameter| {
            let value = self.value(parameter.name);
            let is_invalid = !value.is_empty() && parameter.parse(value).is_none();
            is_invalid.then(|| (parameter, String::from_utf8_lossy(value).into_owned()))
        })
    }

    /// Notes that these settings, and any that were changed before, may have new values on this server. Returns
    /// false if there are too many to keep track of.
    pub fn change(&mut self, side: Side, names: &[String]) -> bool {
        let is_identity = names.iter().any(|name| IDENTITY.contains(&name.as_str()));
        let identity = IDENTITY.into_iter().filter(|_| is_identity);
        for name in names.iter().map(String::as_str).chain(identity) {
            if self.all.len() >= SETTINGS_MAX && !self.all.contains_key(name) {
                return false;
            }
            let setting = self.all.entry(name.to_owned()).or_default();
            setting.is_stale[side.other() as usize] |= !setting.is_changed;
            setting.is_changed = true;
        }
        if self.all.values().any(|setting| setting.is_changed) {
            self.changed_on = Some(side);
        }
        true
    }

    /// The query that reads the changed settings, or at login the watched ones.
    pub fn read_query(&self, is_login: bool) -> String {
        let names = self.all.iter().filter(|(_, setting)| is_login || setting.is_changed);
        let columns = names.map(|(name, _)| {
            format!(
                "pg_catalog.encode(pg_catalog.convert_to(pg_catalog.current_setting('{name}', true), \
                 pg_catalog.getdatabaseencoding()), 'hex')"
            )
        });
        format!("SELECT {}", columns.collect::<Vec<_>>().join(", "))
    }

    /// Takes that query's row.
    pub fn on_read(&mut self, side: Side, is_login: bool, row: &[Option<&[u8]>]) {
        let settings = self.all.values_mut().filter(|setting| is_login || setting.is_changed);
        for (setting, column) in settings.zip(row) {
            let value = column.map(from_hex);
            if is_login {
                setting.initial.clone_from(&value);
            } else {
                setting.is_stale[side as usize] = false;
                setting.is_stale[side.other() as usize] |= setting.value != value;
            }
            setting.value = value;
        }
    }

    pub fn is_stale(&self, side: Side) -> bool {
        self.all.values().any(|setting| setting.is_stale[side as usize] && setting.value.is_some())
    }

    /// The statements that bring a server up to date. They set other settings with the rights of the login role,
    /// which the client could return to at any time.
    pub fn apply_query(&self, side: Side) -> String {
        let mut query = String::new();
        let mut set = |name: &str, value: &[u8]| {
            query += "SELECT pg_catalog.set_config('";
            query += name;
            query += "', pg_catalog.convert_from(pg_catalog.decode('";
            for byte in value {
                write!(query, "{byte:02x}").expect("writing to a String does not fail");
            }
            query += "', 'hex'), pg_catalog.getdatabaseencoding()), false) IS NULL;";
        };
        let has_identity = self.all.get(IDENTITY[0]).is_some_and(|setting| setting.is_changed);
        let identity = IDENTITY.into_iter().filter(|_| has_identity);
        identity.clone().for_each(|name| set(name, self.initial(name)));
        for (name, setting) in &self.all {
            if let Some(value) = &setting.value
                && setting.is_stale[side as usize]
                && !IDENTITY.contains(&name.as_str())
            {
                set(name, value);
            }
        }
        identity.for_each(|name| set(name, self.value(name)));
        query
    }

    pub fn on_applied(&mut self, side: Side) {
        self.all.values_mut().for_each(|setting| setting.is_stale[side as usize] = false);
    }

    /// This server's next connection will have its defaults.
    pub fn disconnect(&mut self, side: Side) {
        self.all
            .values_mut()
            .for_each(|setting| setting.is_stale[side as usize] = setting.is_changed);
    }
}

fn from_hex(text: &[u8]) -> Vec<u8> {
    let digit = |byte: u8| char::from(byte).to_digit(16).unwrap_or(0) as u8;
    text.as_chunks::<2>().0.iter().map(|[high, low]| digit(*high) << 4 | digit(*low)).collect()
}
