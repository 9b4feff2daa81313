//! Master users, with their passwords in the form that an engine stores, so that neither the control store nor an agent
//! sees them.

use std::num::NonZeroU32;

use anyhow::ensure;
use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use registry::{EngineVersion, MasterUser, PasswordFormat};
use ring::digest::{SHA1_FOR_LEGACY_USE_ONLY, SHA256, digest};
use ring::{hmac, pbkdf2};

const ITERATIONS: NonZeroU32 = NonZeroU32::new(4096).expect("not zero");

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

/// The verifier for a [`MasterUser`]: SCRAM-SHA-256 with a new salt for PostgreSQL, the hash of
/// `mysql_native_password` for MariaDB, and that of `caching_sha2_password` with a new salt for MySQL.
#[must_use]
pub fn password_verifier(engine: &EngineVersion, password: &str) -> String {
    if engine.profile().password_format == PasswordFormat::ScramSha256 {
        return postgres_protocol::password::scram_sha_256(password.as_bytes());
    }
    if engine.profile().password_format == PasswordFormat::Sha256Crypt {
        return crate::sha_crypt::with_new_salt(password.as_bytes());
    }
    let once = digest(&SHA1_FOR_LEGACY_USE_ONLY, password.as_bytes());
    let twice = digest(&SHA1_FOR_LEGACY_USE_ONLY, once.as_ref());
    twice.as_ref().iter().fold("*".to_owned(), |text, byte| format!("{text}{byte:02X}"))
}

/// A SCRAM-SHA-256 verifier whose salt is derived from `account`, which must be unique to the role. Declaring the same password
/// again then changes nothing; a new verifier would disconnect the role's pooled clients.
#[doc(hidden)]
#[must_use]
pub fn stable_verifier(account: &str, password: &str) -> String {
    let account = digest(&SHA256, account.as_bytes());
    let salt = &account.as_ref()[..16];
    // As in libpq, a password that cannot be normalized is used as it is.
    let password = stringprep::saslprep(password).unwrap_or(password.into());
    let mut salted = [0; 32];
    pbkdf2::derive(pbkdf2::PBKDF2_HMAC_SHA256, ITERATIONS, salt, password.as_bytes(), &mut salted);
    let key = hmac::Key::new(hmac::HMAC_SHA256, &salted);
    let stored = digest(&SHA256, hmac::sign(&key, b"Client Key").as_ref());
    let server = hmac::sign(&key, b"Server Key");
    let [salt, stored, server] =
        [salt, stored.as_ref(), server.as_ref()].map(|bytes| BASE64_STANDARD.encode(bytes));
    format!("SCRAM-SHA-256${ITERATIONS}:{salt}${stored}:{server}")
}
