//! The shape of a dialect.

use std::path::Path;

use anyhow::Result;
use innodb::Flavor;
use mysql::programs::Programs;

use crate::import::remote::{Address, Place, Remote, Wait};
use crate::import::rows::{Load, Unstaging};
use crate::import::tables::SystemTable;

/// Work on the copy in this directory, for which the source is read.
pub type Step = fn(&mut Remote, &Programs, &Path, Wait<'_>) -> Result<()>;

type FromRow = fn(Vec<String>) -> Option<String>;

pub struct Dialect {
    /// The server's name, as [`Programs::name`] has it.
    pub name: &'static str,
    pub flavor: Flavor,
    pub clients: Clients,
    pub source: Source,
    pub checks: Checks,
    pub settings: Settings,
    pub system: System,
    pub loading: Loading,
    pub replication: Replication,
    pub comparison: Comparison,
}

/// The server's client programs.
pub struct Clients {
    /// An installation whose programs can reach any source.
    pub programs: fn() -> Result<Programs>,
    /// The program that runs SQL, and its options for a session that reads the source and for one that loads the copy.
    pub sql: &'static str,
    pub reading: &'static [&'static str],
    pub loading: &'static [&'static str],
    /// The program that fetches a binary log, and its options.
    pub log: (&'static str, &'static [&'static str]),
    /// The options of both for TLS and the login, given whether the server's certificate is verified.
    pub remote: fn(&Programs, bool) -> Vec<String>,
    /// Those for the copy's socket.
    pub local: &'static [&'static str],
}

/// What a session on the source says.
pub struct Source {
    /// Makes a session independent of the source's settings.
    pub session: fn() -> String,
    /// The statement that shows the end of the binary log, in a series.
    pub log_end: fn((u32, u32)) -> &'static str,
    /// A text that changes with every logged transaction.
    pub position: fn(&mut Remote) -> Result<String>,
    /// Shows the place of the session's snapshot in the log. A server that cannot tell needs a lock for an exact one.
    pub snapshot_place: Option<&'static str>,
    /// Given tables, keeps writes out of them.
    pub lock: fn(&[String]) -> String,
    /// Lists the prepared XA transactions, and gives the identifier in a row of that list.
    pub prepared: (&'static str, FromRow),
    /// Given the end of a query for the users' tables, shows something that DDL changes.
    pub ddl_marks: fn(&str) -> String,
}

pub struct Checks {
    /// Whether this is a release of this server that can be imported.
    pub is_supported: fn(&str) -> bool,
    /// Whether a copy can replace a volume of an earlier series.
    pub replaces_earlier: bool,
    /// The longest password that a replica can log in with.
    pub password_bytes_max: usize,
    /// Without these, the copy would leave things out in silence.
    pub privileges: &'static [&'static str],
    /// Shows a server's own sources, and the variable that makes it log what it gets from them.
    pub sources: (&'static str, &'static str),
    /// Conditions for tables that are refused, and what those have.
    pub refused_tables: &'static [(&'static str, &'static str)],
    /// Queries for the names of other things that are refused, and the error.
    pub refused: &'static [(&'static str, &'static str)],
    /// The same for warnings.
    pub warnings: &'static [(&'static str, &'static str)],
    /// Expressions for further settings that the source needs for whole rows in its log, or NULL.
    pub whole_rows: &'static str,
    /// The definer of the views that come with the database `sys`.
    pub sys_definer: &'static str,
}

pub struct Settings {
    /// Lists the global variables with their values and their defaults.
    pub variables: &'static str,
    /// The reasons and the names of those that only this server has and that are not compared.
    pub never_compared: &'static [(&'static str, &'static str)],
    /// A user must hear of these, though a list exempts them or a cluster cannot have them.
    pub always_compared: &'static str,
    /// The values with which a later release behaves like one that does not have the variable yet.
    pub before_it_existed: &'static [(&'static str, &'static str)],
    /// Those that decide what grants mean, each with a query for the accounts that depend on it.
    pub of_access: &'static [(&'static str, &'static str)],
    /// A login method that is off unless the option of its name is given, and a query for the accounts that use it.
    pub optional_login: Option<(&'static str, &'static str)>,
    /// An option that must keep the value with which a volume was made.
    pub permanent: Option<&'static str>,
    /// Lists the libraries of the plugins that are loaded by an option.
    pub plugins: &'static str,
    /// The further options of the copy's server.
    pub of_copy: fn() -> Vec<String>,
}

/// The tables of the database `mysql`.
pub struct System {
    /// These are copied at the snapshot, follow by replication, and are compared in the cutover.
    pub compared: &'static [SystemTable],
    /// These are only copied.
    pub only_copied: &'static [&'static str],
    /// Replication leaves these out. Their rows are replaced after the snapshot, and again in the cutover.
    pub synchronized: &'static [SystemTable],
    /// Regular expressions for those that are not copied, and why.
    pub left_behind: &'static [(&'static str, &'static str)],
}

/// How the copy is filled.
pub struct Loading {
    /// Given a user's name and a password, replaces that account on `localhost`.
    pub define_account: fn(&str, &str) -> String,
    /// Prepares a session for rows.
    pub before_rows: &'static str,
    /// Whether the database `mysql` may be created like any other.
    pub creates_own_database: bool,
    /// Whether a table's definition lacks the wide characters of its defaults.
    pub hides_wide_defaults: bool,
    /// Whether every `ALTER TABLE` rounds the default of a `FLOAT`.
    pub rounds_defaults_again: bool,
    /// Takes what Sixfold does not store out of a line of a table's definition.
    pub definition_line: fn(&[u8]) -> Vec<u8>,
    /// Moves rows with generated columns from the stage into their table.
    pub unstage: fn(&Unstaging<'_>) -> String,
    /// Loads what tables' definitions may refer to.
    pub before_tables: fn(&mut Remote, &Path, Load<'_>) -> Result<()>,
    /// Comes between the rows and the views.
    pub after_rows: Step,
    /// Comes when the copy has replayed everything, also without a comparison.
    pub before_cutover: Step,
}

/// The copy's statements for its replication.
pub struct Replication {
    /// Given a session whose snapshot is at this place, the statements that follow the source from there.
    pub follow: fn(&Address, &mut Remote, &Place) -> Result<String>,
    pub status: &'static str,
    /// Given MariaDB's name for a column of the status, this server's.
    pub column: fn(&str) -> String,
    /// Gives the message of a failed replay, if the status has only a summary.
    pub failure: Option<&'static str>,
    pub pause: &'static str,
    /// Given the mode for rows that do not fit, goes on for good or up to a place.
    pub resume: fn(&str, Option<&Place>) -> String,
    pub skip: &'static str,
    /// The errors with which replay stops at a definer that the copy's synchronized accounts do not have yet.
    pub access_errors: &'static [&'static str],
    /// Whether the copy in this directory has replayed up to a position of the source.
    pub has_reached: fn(&Path, &str) -> Result<bool>,
}

pub struct Comparison {
    /// The parts of a definition that depend on neither engine nor series: a view of `information_schema`, its fields and
    /// a condition for its rows.
    pub definition: &'static [(&'static str, &'static str, &'static str)],
    /// Gives a row if the users have stored functions.
    pub functions: &'static str,
    /// Gives a row if replaying a parent's rows may cascade to other rows than the source's statement did.
    pub doubts_cascades: Option<&'static str>,
    /// The fields of `information_schema` that must be equal for a view and for a trigger, besides the name.
    pub of_view: &'static str,
    pub of_trigger: &'static str,
}
