//! Master users, with their passwords in the form that an engine stores, so that neither the control store nor an agent
//! sees them.

use anyhow::ensure;
use registry::{EngineVersion, MasterUser, PasswordFormat};
use ring::digest::{SHA1_FOR_LEGACY_USE_ONLY, digest};

/// A master user.
///
/// # Errors
/// For a name that the engine reserves, with which no instance could be set up.
pub fn master_user(
    engine: &EngineVersion,
    name: &str,
    password: &str,
) -> anyhow::Result<MasterUser> {
    let is_reserved = (engine.profile().reserves_user)(name);
    ensure!(!is_reserved, "{engine} reserves the user name {name}; choose another");
    Ok(MasterUser { name: name.to_owned(), verifier: password_verifier(engine, password) })
}

/// The verifier for a [`MasterUser`]: SCRAM-SHA-256 with a new salt for PostgreSQL, and the hash of
/// `mysql_native_password` for MySQL.
#[must_use]
pub fn password_verifier(engine: &EngineVersion, password: &str) -> String {
    if engine.profile().password_format == PasswordFormat::ScramSha256 {
        return postgres_protocol::password::scram_sha_256(password.as_bytes());
    }
    let once = digest(&SHA1_FOR_LEGACY_USE_ONLY, password.as_bytes());
    let twice = digest(&SHA1_FOR_LEGACY_USE_ONLY, once.as_ref());
    twice.as_ref().iter().fold("*".to_owned(), |text, byte| format!("{text}{byte:02X}"))
}
