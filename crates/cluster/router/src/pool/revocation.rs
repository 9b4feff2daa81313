//! Finds the pools that were opened under rights that no longer hold. Pure.
//!
//! PgBouncer admits a client to a pool that has had a server connection without asking the server, and knows roles only by name.

use std::collections::{BTreeMap, BTreeSet};

use super::accounts::Accounts;
use super::names::PoolName;
use super::stuck::Look;

#[derive(Default)]
pub(super) struct Revocations {
    /// The pools that have had a server connection since all were last replaced.
    warm: BTreeSet<PoolName>,
    /// For each name that has clients, the OID of the role as which they logged in.
    owners: BTreeMap<String, u32>,
}

impl Revocations {
    /// `accounts` are those by which clients have been admitted since the last call.
    pub fn observe(&mut self, pools: &[Look], accounts: &Accounts) {
        let Revocations { warm, owners } = std::mem::take(self);
        for Look { name, usage, logins, .. } in pools {
            if usage.servers > *logins || warm.contains(name) {
                self.warm.insert(name.clone());
            }
            let present = || accounts.attributes(&name.role).map(|role| role.oid);
            if usage.clients > 0
                && let Some(oid) = owners.get(&name.role).copied().or_else(present)
            {
                self.owners.insert(name.role.clone(), oid);
            }
        }
    }

    pub fn note_reconnect(&mut self) {
        self.warm.clear();
    }

    /// The warm pools whose role may no longer connect to their database.
    pub fn barred(&self, accounts: &Accounts) -> BTreeSet<PoolName> {
        let is_barred = |pool: &&PoolName| !accounts.may_connect(pool);
        self.warm.iter().filter(is_barred).cloned().collect()
    }

    /// The names that another role has taken while clients of the first are still connected. Those would act as the new role.
    pub fn reused(&self, accounts: &Accounts) -> BTreeSet<String> {
        let is_reused =
            |name: &str, oid: u32| accounts.attributes(name).is_some_and(|role| role.oid != oid);
        let reused = self.owners.iter().filter(|(name, oid)| is_reused(name, **oid));
        reused.map(|(name, _)| name.clone()).collect()
    }
}
