//! SQL sessions on the two servers of a logical copy. Both print every value in the same way.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::Context as _;

use crate::context::Context;
use crate::libpq::{Connection, Options, Received, first_row};

/// The target's bootstrap superuser.
pub(super) const SUPERUSER: &str = "postgres";

const POLL_EVERY: Duration = Duration::from_millis(100);
/// These override what users have set for roles and databases. A server skips those that it does not have.
const SETTINGS: &str = "SELECT pg_catalog.set_config(name, value, false) FROM (VALUES
    ('search_path', 'pg_catalog, pg_temp'), ('quote_all_identifiers', 'on'), ('client_min_messages', 'error'),
    ('DateStyle', 'ISO'), ('IntervalStyle', 'postgres'), ('TimeZone', 'UTC'), ('extra_float_digits', '3'),
    ('bytea_output', 'hex'), ('lc_monetary', 'C'), ('xmloption', 'content'), ('standard_conforming_strings', 'on'),
    ('array_nulls', 'on'), ('row_security', 'off'), ('jit', 'off'), ('synchronous_commit', 'local'),
    ('default_transaction_read_only', 'off'), ('default_transaction_isolation', 'read committed'),
    ('statement_timeout', '0'), ('lock_timeout', '0'), ('transaction_timeout', '0'), ('idle_session_timeout', '0'),
    ('idle_in_transaction_session_timeout', '0'), ('client_connection_check_interval', '1s')
    ) AS wanted (name, value) WHERE pg_catalog.current_setting(name, true) IS NOT NULL";
/// So that no trigger fires for the import's own changes.
const TARGET_OPTIONS: &str =
    "-c session_replication_role=replica -c role=none -c log_statement=none";

pub(super) type Rows = Vec<Vec<String>>;

/// What a session is for. Green is a clone that a superuser reads, so it has more than an import can copy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Purpose {
    Import,
    Green,
}

impl Purpose {
    /// The `application_name` of its sessions.
    pub const fn application(self) -> &'static str {
        match self {
            Purpose::Import => "sixfold import",
            Purpose::Green => "sixfold blue-green",
        }
    }
}

/// Marks a failure that a later attempt may not have.
#[derive(Debug, thiserror::Error)]
#[error("no connection to the source")]
pub(super) struct Unreachable;

/// A quoted name.
pub(super) fn identifier(name: &str) -> String {
    format!("\"{}\"", name.replace('"', "\"\""))
}

/// A string constant, whatever `standard_conforming_strings` is.
pub(super) fn literal(text: &str) -> String {
    format!("E'{}'", text.replace('\\', "\\\\").replace('\'', "''"))
}

/// An expression of the type `text[]`.
pub(super) fn array(texts: impl IntoIterator<Item = impl AsRef<str>>) -> String {
    let items: Vec<String> = texts.into_iter().map(|text| literal(text.as_ref())).collect();
    format!("ARRAY[{}]::text[]", items.join(", "))
}

/// A libpq connection URL. It is ASCII, so it means the same in a database of any encoding.
pub(super) fn connection_string<'a>(pairs: impl IntoIterator<Item = (&'a str, &'a str)>) -> String {
    let encode = |byte: u8| {
        if byte.is_ascii_alphanumeric() || b"./-_".contains(&byte) {
            char::from(byte).to_string()
        } else {
            format!("%{byte:02X}")
        }
    };
    let pair = |(name, value): (&str, &str)| {
        format!("{name}={}", value.bytes().map(encode).collect::<String>())
    };
    format!("postgresql://?{}", pairs.into_iter().map(pair).collect::<Vec<_>>().join("&"))
}

/// A server, and the role that logs in to it.
pub(super) struct Endpoint<'a> {
    pub context: &'a Context,
    options: Options,
    is_source: bool,
    purpose: Purpose,
}

impl<'a> Endpoint<'a> {
    pub fn source(context: &'a Context, given: &str) -> anyhow::Result<Endpoint<'a>> {
        Ok(Endpoint {
            context,
            options: Options::parse(context, given)?,
            is_source: true,
            purpose: Purpose::Import,
        })
    }

    /// A server of ours of this major version, on a Unix socket.
    pub fn local(
        context: &'a Context,
        (purpose, major): (Purpose, u32),
        [host, port, user, database]: [&str; 4],
    ) -> Endpoint<'a> {
        // The daemon ends this session when the claim is lost.
        let claim = context
            .control
            .claim()
            .map(compute::relay::administration::claim_option)
            .unwrap_or_default();
        // Even a login trigger that is enabled always would run a user's code in this session.
        let triggers = if major >= 17 { " -c event_triggers=off" } else { "" };
        let options = Options::of(&[
            ("host", host),
            ("hostaddr", ""),
            ("port", port),
            ("user", user),
            ("dbname", database),
            ("options", &format!("{TARGET_OPTIONS}{triggers}{claim}")),
            ("target_session_attrs", "any"),
            ("channel_binding", "disable"),
            ("gssencmode", "disable"),
        ]);
        Endpoint { context, options, is_source: false, purpose }
    }

    /// A connection with the server's own settings. `overrides` come after the user's options.
    pub fn open(&self, overrides: &[(&str, &str)]) -> anyhow::Result<Session<'a>> {
        let usual = [("application_name", self.purpose.application()), ("client_encoding", "UTF8")];
        let opened = Connection::open(self.context, &self.options, &[&usual, overrides].concat());
        let connection = if self.is_source { opened.context(Unreachable)? } else { opened? };
        Ok(Session {
            context: self.context,
            connection,
            is_source: self.is_source,
            purpose: self.purpose,
        })
    }

    pub fn connect(&self, database: &str) -> anyhow::Result<Session<'a>> {
        self.open(&[("dbname", database)])?.configured()
    }

    /// A session in the database that the user has named, or else in `template1`.
    pub fn connect_any(&self) -> anyhow::Result<Session<'a>> {
        self.connect_default().or_else(|_| self.connect("template1"))
    }

    /// A session in the database that the user has named.
    pub fn connect_default(&self) -> anyhow::Result<Session<'a>> {
        self.open(&[])?.configured()
    }
}

/// The server that receives the copy. It runs on this host, in `dir`.
pub(super) struct Target<'a> {
    pub endpoint: Endpoint<'a>,
    pub dir: PathBuf,
    sockets: String,
    port: String,
}

impl<'a> Target<'a> {
    /// The server whose data directory is `dir/pgdata`.
    pub fn find(context: &'a Context, dir: &Path) -> anyhow::Result<Target<'a>> {
        let lock = fs::read_to_string(dir.join("pgdata/postmaster.pid")).unwrap_or_default();
        let mut lines = lock.lines().skip(3);
        let (port, sockets) =
            lines.next().zip(lines.next()).context("the import's server is not running")?;
        // This is template0's. The daemon overwrites the one at the top once the server runs.
        let major = fs::read_to_string(dir.join("pgdata/base/4/PG_VERSION"))?;
        let major =
            major.trim().parse().context("cannot tell the version of the import's server")?;
        let endpoint = Endpoint::local(
            context,
            (Purpose::Import, major),
            [sockets, port, SUPERUSER, "postgres"],
        );
        Ok(Target {
            endpoint,
            dir: dir.to_owned(),
            sockets: sockets.to_owned(),
            port: port.to_owned(),
        })
    }

    pub fn connect(&self, database: &str) -> anyhow::Result<Session<'a>> {
        self.endpoint.connect(database)
    }

    /// A session in one of the two first databases, which are created again one after the other.
    pub fn connect_any(&self) -> anyhow::Result<Session<'a>> {
        self.endpoint.connect_any()
    }

    /// For PostgreSQL's programs.
    pub fn connection_string(&self, database: &str) -> String {
        connection_string([
            ("host", self.sockets.as_str()),
            ("port", &self.port),
            ("user", SUPERUSER),
            ("dbname", database),
            ("options", TARGET_OPTIONS),
        ])
    }
}

pub(super) struct Session<'a> {
    pub context: &'a Context,
    pub connection: Connection<'a>,
    pub purpose: Purpose,
    is_source: bool,
}

impl Session<'_> {
    fn configured(mut self) -> anyhow::Result<Self> {
        self.run(SETTINGS).map(|()| self)
    }

    pub fn send(&mut self, statements: &str) -> anyhow::Result<()> {
        let sent = self.connection.send(statements);
        self.marked(sent)
    }

    /// Whether [`Session::answer`] has begun to arrive, after up to `timeout`.
    pub fn is_answered(&mut self, timeout: Duration) -> anyhow::Result<bool> {
        let is_answered = self.connection.is_answered(timeout);
        self.marked(is_answered)
    }

    pub fn answer(&mut self) -> anyhow::Result<Rows> {
        let rows = self.connection.last_rows();
        self.marked(rows)
    }

    fn marked<T>(&self, outcome: anyhow::Result<T>) -> anyhow::Result<T> {
        if self.is_source && self.connection.is_broken() {
            outcome.context(Unreachable)
        } else {
            outcome
        }
    }

    pub fn rows<const N: usize>(&mut self, query: &str) -> anyhow::Result<Vec<[String; N]>> {
        self.rows_showing(query, "one of Sixfold's own queries is still running")
    }

    /// The same with a line of progress that says what takes so long.
    pub fn rows_showing<const N: usize>(
        &mut self,
        query: &str,
        doing: &str,
    ) -> anyhow::Result<Vec<[String; N]>> {
        let (begun, side) = (Instant::now(), if self.is_source { " on the source" } else { "" });
        self.send(query)?;
        while !self.is_answered(POLL_EVERY)? {
            match begun.elapsed().as_secs() {
                0 => self.context.check_interrupt()?,
                seconds => self.context.progress(|| format!("{doing}{side} ({seconds} s)"))?,
            }
        }
        self.answer()?.into_iter().map(|row| first_row(vec![row])).collect()
    }

    pub fn run(&mut self, statements: &str) -> anyhow::Result<()> {
        self.rows::<0>(statements).map(drop)
    }

    pub fn run_showing(&mut self, statements: &str, doing: &str) -> anyhow::Result<()> {
        self.rows_showing::<0>(statements, doing).map(drop)
    }

    pub fn column(&mut self, query: &str) -> anyhow::Result<Vec<String>> {
        Ok(self.rows(query)?.into_iter().map(|[value]| value).collect())
    }

    pub fn row<const N: usize>(&mut self, query: &str) -> anyhow::Result<[String; N]> {
        self.rows(query)?.into_iter().next().context("a query has returned no row")
    }

    pub fn value(&mut self, query: &str) -> anyhow::Result<String> {
        self.row(query).map(|[value]| value)
    }

    pub fn is_true(&mut self, query: &str) -> anyhow::Result<bool> {
        Ok(self.value(query)? == "t")
    }

    /// Runs a `COPY ... TO STDOUT` here, and gives its rows to a `COPY ... FROM STDIN` in another session.
    pub fn copy_to(
        &mut self,
        read: &str,
        (target, write): (&mut Session<'_>, &str),
    ) -> anyhow::Result<()> {
        self.send(read)?;
        self.connection.reply()?;
        target.send(write)?;
        target.connection.reply()?;
        loop {
            match self.connection.receive(POLL_EVERY)? {
                Received::Message(row) => target.connection.put(row.bytes())?,
                Received::Nothing => self.context.check_interrupt()?,
                Received::End => break,
            }
        }
        self.answer()?;
        target.connection.end_copy()?;
        target.answer().map(drop)
    }

    pub fn major(&mut self) -> anyhow::Result<u32> {
        Ok(self.value("SHOW server_version_num")?.parse::<u32>()? / 10_000)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_and_values_stay_text() {
        assert_eq!(identifier(r#"a"; drop"#), r#""a""; drop""#);
        assert_eq!(array([r"it's \"]), r"ARRAY[E'it''s \\']::text[]");
        assert_eq!(
            connection_string([("dbname", "é'&host=x"), ("port", "1")]),
            "postgresql://?dbname=%C3%A9%27%26host%3Dx&port=1"
        );
    }
}
