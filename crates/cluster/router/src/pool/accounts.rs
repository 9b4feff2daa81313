//! The roles that may log in, and the secrets that PgBouncer is told for them. Pure.
//!
//! PgBouncer takes any secret that is not a well-formed verifier for the password itself, even an empty one. So it gets only
//! verifiers whose form was checked, and a *decoy* for a role without one: a verifier that no password fits.

use std::collections::BTreeMap;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use registry::pool_access::{Access, Database, RoleAttributes};
use ring::hmac;

use super::names::{BUILT_IN_USER, CONSOLE_DATABASE, PoolName, is_representable};

/// PgBouncer would cut a much longer one short.
const VERIFIER_BYTES_MAX: usize = 900;
const KEY_BYTES: usize = 32;
const SALT_BYTES: usize = 16;

#[derive(PartialEq)]
pub(super) struct Account {
    pub verifier: Option<String>,
    /// A daemon of release 0.4.0 does not send them.
    pub attributes: Option<RoleAttributes>,
}

#[derive(Default)]
pub(super) struct Accounts {
    roles: BTreeMap<String, Account>,
    databases: Option<BTreeMap<String, Database>>,
}

impl Accounts {
    /// Adds a message to `unsupported` for everything that is left out.
    pub fn new(access: &Access, unsupported: &mut Vec<String>) -> Accounts {
        let mut roles = BTreeMap::new();
        for (name, secret) in &access.roles {
            if !is_representable(name) || name == BUILT_IN_USER {
                unsupported.push(format!(
                    "role {name:?} is rejected, as PgBouncer cannot use its name; rename it"
                ));
                continue;
            }
            let verifier = is_verifier(secret).then(|| secret.clone());
            if verifier.is_none() && !secret.is_empty() {
                unsupported.push(format!(
                    "the password of role {name:?} is rejected, as PgBouncer cannot use its stored form; set it again"
                ));
            }
            let attributes = access.role_attributes.get(name).copied();
            roles.insert(name.clone(), Account { verifier, attributes });
        }
        let names = access.databases.iter().flat_map(BTreeMap::keys);
        unsupported.extend(
            names.filter(|name| !is_representable(name) || *name == CONSOLE_DATABASE).map(|name| {
                format!(
                    "database {name:?} is rejected, as PgBouncer cannot use its name; rename it"
                )
            }),
        );
        Accounts { roles, databases: access.databases.clone() }
    }

    pub fn role(&self, name: &str) -> Option<&Account> {
        self.roles.get(name)
    }

    pub fn attributes(&self, role: &str) -> Option<RoleAttributes> {
        self.role(role)?.attributes
    }

    pub fn database(&self, name: &str) -> Option<&Database> {
        self.databases.as_ref()?.get(name)
    }

    pub fn lacks_database(&self, name: &str) -> bool {
        self.databases.is_some() && self.database(name).is_none()
    }

    /// Whether the database takes connections of this role.
    pub fn may_connect(&self, pool: &PoolName) -> bool {
        let allowed = self.database(&pool.database).and_then(|database| database.roles.as_ref());
        !self.lacks_database(&pool.database)
            && (allowed.is_none_or(|roles| roles.contains(&pool.role))
                || self.attributes(&pool.role).is_some_and(|role| role.is_superuser))
    }

    /// Whether these accounts admit the pool's clients as the same role and with the same password as `other`.
    pub fn confirms(&self, other: &Accounts, pool: &PoolName) -> bool {
        let both = self.role(&pool.role).zip(other.role(&pool.role));
        both.is_some_and(|(own, others)| own.verifier == others.verifier)
            && !other.is_revoked_by(self, &pool.role)
            && self.may_connect(pool)
    }

    /// Whether a role's server connections must end now that `newer` holds. They remember that they logged in as a superuser.
    pub fn is_revoked_by(&self, newer: &Accounts, role: &str) -> bool {
        let Some(old) = self.role(role) else { return false };
        let Some(new) = newer.role(role) else { return true };
        (old.verifier.is_some() && new.verifier.is_none())
            || old.attributes.zip(new.attributes).is_some_and(|(old, new)| {
                old.oid != new.oid || (old.is_superuser && !new.is_superuser)
            })
    }
}

fn is_verifier(text: &str) -> bool {
    let is_hex = |byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f');
    let is_md5 =
        text.strip_prefix("md5").is_some_and(|hash| hash.len() == 32 && hash.bytes().all(is_hex));
    is_md5 || (text.len() <= VERIFIER_BYTES_MAX && is_scram(text) == Some(true))
}

fn is_scram(text: &str) -> Option<bool> {
    let (parameters, keys) = text.strip_prefix("SCRAM-SHA-256$")?.split_once('$')?;
    let (iterations, salt) = parameters.split_once(':')?;
    let (stored, server) = keys.split_once(':')?;
    let size = |encoded: &str| STANDARD.decode(encoded).ok().map(|bytes| bytes.len());
    Some(
        iterations.parse::<i32>().ok()? > 0
            && size(salt)? > 0
            && size(stored)? == KEY_BYTES
            && size(server)? == KEY_BYTES,
    )
}

/// A name always gets the same salt, so that the exchange does not show whether the role exists.
pub(super) fn decoy(key: &hmac::Key, name: &str) -> String {
    let part = |purpose: &str, bytes: usize| {
        STANDARD.encode(&hmac::sign(key, format!("{purpose} {name}").as_bytes()).as_ref()[..bytes])
    };
    let salt = part("salt", SALT_BYTES);
    format!("SCRAM-SHA-256$4096:{salt}${}:{}", part("stored", KEY_BYTES), part("server", KEY_BYTES))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nothing_that_pgbouncer_would_take_for_a_plain_password_counts_as_a_verifier() {
        let scram = decoy(&hmac::Key::new(hmac::HMAC_SHA256, b"key"), "ann");
        for valid in [scram, format!("md5{}", "0f".repeat(16))] {
            assert!(is_verifier(&valid));
            for at in 0..valid.len() {
                let (before, after) = valid.split_at(at);
                assert!(!is_verifier(before), "{before}");
                for wrong in [' ', '$', ':', '\0', 'é'] {
                    assert!(!is_verifier(&format!("{before}{wrong}{after}")), "{wrong} at {at}");
                }
            }
        }
        assert!(!is_verifier(&format!("md5{}", "0F".repeat(16))));
    }
}
