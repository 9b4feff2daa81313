//! Access keys. A signature can only be checked with the secret itself, so the control store holds it.

use admin::records::store::{self, Stored};
use registry::Client;
use ring::rand::{SecureRandom as _, SystemRandom};
use serde::{Deserialize, Serialize};

use crate::protocol::error::require;
use crate::protocol::signature::hex;
use crate::{Error, Result, Time};

const FOLDER: &str = "rds/keys/";
const KEYS_MAX: usize = 100;

/// An access key.
#[derive(Clone, Serialize, Deserialize)]
#[non_exhaustive]
pub struct AccessKey {
    /// `AWS_ACCESS_KEY_ID`.
    pub id: String,
    /// `AWS_SECRET_ACCESS_KEY`.
    pub secret: String,
    /// Whose it is, for lists and the audit log.
    pub name: String,
    /// Whether it may only describe and list.
    pub read_only: bool,
    /// When it was made.
    pub created: Time,
}

/// Hexadecimal digits from the system's random source.
pub(crate) fn random(digits: usize) -> String {
    let mut bytes = vec![0; digits / 2];
    SystemRandom::new()
        .fill(&mut bytes)
        .expect("getrandom does not fail once the system has booted");
    hex(&bytes)
}

/// Makes a key.
///
/// # Errors
/// For a bad name, or when there are too many keys.
pub fn create(control: &Client, name: &str, read_only: bool) -> Result<AccessKey> {
    let allowed = |c: char| c.is_ascii_alphanumeric() || "+=,.@_-".contains(c);
    require((1..=64).contains(&name.len()) && name.chars().all(allowed), || {
        Error::value("a key's name has 1 to 64 letters, digits or any of +=,.@_-")
    })?;
    require(list(control)?.len() < KEYS_MAX, || {
        Error::value(format!("there may be at most {KEYS_MAX} access keys; delete one first"))
    })?;
    let id = format!("SXFK{}", random(16).to_ascii_uppercase());
    let key =
        AccessKey { id, secret: random(40), name: name.into(), read_only, created: Time::now() };
    Stored::new(format!("{FOLDER}{}", key.id), key.clone()).save(control)?;
    Ok(key)
}

/// All keys, oldest first.
///
/// # Errors
/// When the control plane does not answer.
pub fn list(control: &Client) -> Result<Vec<AccessKey>> {
    let mut keys: Vec<AccessKey> =
        store::list(control, FOLDER)?.into_iter().map(|of| of.value).collect();
    keys.sort_by_key(|key| key.created);
    Ok(keys)
}

/// The key with this id.
///
/// # Errors
/// When there is none.
pub fn find(control: &Client, id: &str) -> Result<AccessKey> {
    stored(control, id).map(|key| key.value)
}

/// Deletes a key. Its requests and console sessions are refused from then on.
///
/// # Errors
/// When there is none with this id.
pub fn delete(control: &Client, id: &str) -> Result<()> {
    Ok(stored(control, id)?.delete(control)?)
}

fn stored(control: &Client, id: &str) -> Result<Stored<AccessKey>> {
    store::get(control, &format!("{FOLDER}{id}"))?.ok_or_else(|| {
        let message = "there is no access key with this ID; see `sixfold access-key list`";
        Error::new("InvalidClientTokenId", message)
    })
}
