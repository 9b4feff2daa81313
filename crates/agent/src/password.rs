//! Passwords in the form that an engine stores, so that neither the control store nor an agent sees them.

use registry::EngineVersion;
use ring::digest::{SHA1_FOR_LEGACY_USE_ONLY, digest};

/// The verifier for a [`registry::MasterUser`]: SCRAM-SHA-256 with a new salt for PostgreSQL, and the hash of
/// `mysql_native_password` for MySQL.
#[must_use]
pub fn password_verifier(engine: &EngineVersion, password: &str) -> String {
    if engine.name != "mysql" {
        return postgres_protocol::password::scram_sha_256(password.as_bytes());
    }
    let once = digest(&SHA1_FOR_LEGACY_USE_ONLY, password.as_bytes());
    let twice = digest(&SHA1_FOR_LEGACY_USE_ONLY, once.as_ref());
    twice.as_ref().iter().fold("*".to_owned(), |text, byte| format!("{text}{byte:02X}"))
}
