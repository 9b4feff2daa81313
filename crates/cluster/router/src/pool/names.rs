//! The names of pools, and of the users that exist only in PgBouncer. The router's are longer than any role's name can be.

/// The user of the router's sessions on PgBouncer's console.
pub(super) const CONSOLE_USER: &str =
    "sixfold_router__________________________________________________";
/// The user as which PgBouncer asks the router for a client's verifier.
pub(super) const LOOKUP_USER: &str =
    "sixfold_lookup__________________________________________________";
/// The user that a client becomes if it may not log in. No password fits it.
pub(super) const REFUSED_USER: &str =
    "sixfold_refused_________________________________________________";
/// A user that PgBouncer makes for itself. Version 1.18 gives it an empty secret, and never asks for another.
pub(super) const BUILT_IN_USER: &str = "pgbouncer";
/// PostgreSQL cuts longer names to this length.
pub(super) const NAME_BYTES_MAX: usize = 63;
/// The database of PgBouncer's console.
pub(super) const CONSOLE_DATABASE: &str = "pgbouncer";

/// PgBouncer has one pool of server connections for each pair.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct PoolName {
    pub database: String,
    pub role: String,
}

/// Whether PgBouncer's rules can name this role or database exactly. Bytes that are not UTF-8 arrive as replacement characters.
pub(super) fn is_representable(name: &str) -> bool {
    (1..=NAME_BYTES_MAX).contains(&name.len())
        && !name.contains(|c: char| c.is_control() || c == char::REPLACEMENT_CHARACTER)
}

pub(super) fn quoted(text: &str) -> String {
    format!("\"{}\"", text.replace('"', "\"\""))
}
