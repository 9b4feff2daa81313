//! What a pooled endpoint and a server's daemon say to each other: who may log in, and when the pool must leave the server.
//!
//! Release 0.4.0 knows only [`Question`] and [`Answer`], and fewer of the fields. Those that it lacks have defaults.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

/// Where a daemon takes a [`Question`].
pub const QUESTION_PATH: &str = "/pooler";
/// Where a daemon takes a [`Confirm`].
pub const CONFIRM_PATH: &str = "/pooler/access";

/// What a pool knows of one daemon. The daemon answers as soon as it knows better, or after a few seconds.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Question {
    /// Random; identifies the pool.
    pub pool: u64,
    /// The pool must leave this server if it is or becomes the writer.
    pub replicas_only: bool,
    pub is_stopping: bool,
    /// The pool has no connection to the stopping server, and will make none.
    pub has_left: bool,
    /// The number of the [`Access`] that the pool has from this daemon.
    pub access: u64,
}

#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Answer {
    /// The pool must leave the server, which waits a few seconds for that.
    pub is_stopping: bool,
    /// The server is the writer, or is being promoted.
    pub is_writer: bool,
    /// The daemon takes a [`Confirm`].
    pub can_confirm: bool,
    /// With its number, unless the pool has it.
    pub access: Option<(u64, Access)>,
}

/// Asks for an [`Access`] that was read from the server recently.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Confirm {
    /// The number of the one that the pool has.
    pub known: u64,
    pub age_ms_max: u32,
}

#[derive(Clone, Serialize, Deserialize)]
pub struct Confirmation {
    /// How long before the request's arrival the daemon began to read it.
    pub age_ms: u32,
    pub number: u64,
    /// Absent if the pool has it.
    pub access: Option<Access>,
}

/// What a pool needs to admit the clients that the server would. It has no `Debug`, as it holds secrets.
#[derive(Clone, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(default)]
pub struct Access {
    /// Each role that may log in, and its password's verifier. That is empty if it has none, or it has expired.
    pub roles: Vec<(String, String)>,
    pub role_attributes: BTreeMap<String, RoleAttributes>,
    /// The databases that take connections. Release 0.4.0 does not list them.
    pub databases: Option<BTreeMap<String, Database>>,
    pub rules: Vec<HostRule>,
    pub requires_tls: bool,
    /// The server's certificate and unencrypted key, as PEM.
    pub certificate: Option<(String, String)>,
    /// The content of `ssl_ca_file`.
    pub client_authorities: Option<String>,
    pub tls: Option<TlsSettings>,
    /// `max_connections` without the reserved ones.
    pub connections: u32,
    /// Changes with what a session gets only at its start: the server's version, its right to connect, and the settings of its role and database.
    pub session_stamp: String,
    /// Why the rules or the certificate cannot be read. `rules` is then empty, which admits no client.
    pub problem: Option<String>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(default)]
pub struct RoleAttributes {
    pub oid: u32,
    pub is_superuser: bool,
    /// `CONNECTION LIMIT`, if it applies.
    pub limit: Option<u32>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(default)]
pub struct Database {
    /// The roles other than superusers that may connect, unless all may.
    pub roles: Option<BTreeSet<String>>,
    pub limit: Option<u32>,
}

/// The server's parameters that restrict a TLS handshake, in its own spelling. An empty one restricts nothing.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(default)]
pub struct TlsSettings {
    pub version_min: String,
    pub version_max: String,
    pub ciphers: String,
    pub tls13_ciphers: String,
    pub groups: String,
}

/// A rule of `pg_hba.conf` for TCP, with its groups and patterns replaced by the names that they match.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(default)]
pub struct HostRule {
    /// Where the rule is written, for messages.
    pub origin: String,
    pub kind: String,
    /// Names, and the keywords `all` and `sameuser`. Release 0.4.0 also sends the other keywords, and patterns.
    pub databases: Vec<String>,
    pub users: Vec<String>,
    /// Further names, which would be mistaken for keywords or patterns in the lists above.
    pub quoted_databases: Vec<String>,
    pub quoted_users: Vec<String>,
    pub address: String,
    pub netmask: Option<String>,
    pub method: String,
    pub has_options: bool,
    /// Set on a `reject` that stands in for something that a pool cannot follow. It says what, and what to do.
    pub unsupported: Option<String>,
}
