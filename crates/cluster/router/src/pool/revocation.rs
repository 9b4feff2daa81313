//! Finds the pools that were opened under rights that no longer hold. Pure.
//!
//! PgBouncer admits a client to a pool that has had a server connection without asking the server, and knows roles only by name.
//! If such a pool's last login has failed, it then turns the client's first statement away, even if a login would work by now.

use std::collections::{BTreeMap, BTreeSet};

use super::accounts::Accounts;
use super::names::{LOOKUP_USER, PoolName};
use super::stuck::Look;

#[derive(Default)]
pub(super) struct Revocations {
    /// The pools that have had a server connection since all were last replaced.
    warm: BTreeSet<PoolName>,
    /// Those of them whose logins may have failed, because their role or the rules have changed.
    suspects: BTreeSet<PoolName>,
    /// One of those has no connection. After a reconnect, its next client would wait for a new login.
    pub has_stale_pool: bool,
    /// For each name that has clients, the OID of the role as which they logged in.
    owners: BTreeMap<String, u32>,
}

impl Revocations {
    /// `accounts` are those by which clients have been admitted since the last call.
    pub fn observe(&mut self, pools: &[Look], accounts: &Accounts) {
        let Revocations { warm, owners, suspects, .. } = std::mem::take(self);
        for Look { name, usage, logins, .. } in pools {
            if usage.servers > *logins || warm.contains(name) {
                self.warm.insert(name.clone());
            }
            if suspects.contains(name) {
                self.suspects.insert(name.clone());
                self.has_stale_pool |= usage.servers == 0;
            }
            let present = || accounts.attributes(&name.role).map(|role| role.oid);
            if usage.clients > 0
                && let Some(oid) = owners.get(&name.role).copied().or_else(present)
            {
                self.owners.insert(name.role.clone(), oid);
            }
        }
    }

    pub fn suspect(&mut self, has_changed: impl Fn(&str) -> bool) {
        let changed =
            self.warm.iter().filter(|pool| pool.role != LOOKUP_USER && has_changed(&pool.role));
        self.suspects.extend(changed.cloned());
    }

    pub fn note_reconnect(&mut self) {
        self.suspects.clear();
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
