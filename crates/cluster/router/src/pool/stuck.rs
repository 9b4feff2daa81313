//! Finds the pools whose server logins keep failing. Pure.
//!
//! Without a server, the router holds a login, so a pool with waiting clients always has one under way. It has none only
//! between a failure and the next try.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Instant;

use registry::pooling::Usage;

use super::budget::Demand;
use super::names::PoolName;

/// A crash ends one login.
const FAILURES_MIN: u32 = 4;
/// Other pools' clients go on waiting while the timeout is lowered.
const MARGIN_SECONDS: u32 = 2;

/// One pool, at one moment.
#[derive(Default)]
pub(super) struct Look {
    pub name: PoolName,
    pub usage: Usage,
    /// The server connections that are being opened, and those that have a client.
    pub logins: u32,
    pub busy: u32,
    pub waiting_cancels: u32,
}

impl Look {
    pub fn demand(&self) -> Demand {
        let connected = self.usage.servers - self.logins;
        Demand { connected, busy: self.busy, waiting_clients: self.usage.waiting }
    }
}

#[derive(Default)]
pub(super) struct Stuck {
    /// How often each pool that has had no connection since was seen between two logins.
    failures: BTreeMap<PoolName, u32>,
    /// Since when each pool's queue has begun with a client that is logging in. PgBouncer shows no waiting time for those.
    logging_in_since: BTreeMap<PoolName, Instant>,
    /// The longest wait in the other pools.
    others_ms: u32,
}

impl Stuck {
    /// The router itself closes the logins of `revoked` roles. On a busy host, the next is under way at every look.
    pub fn observe(&mut self, pools: &[Look], revoked: &BTreeSet<String>, now: Instant) {
        let Stuck { failures: before, logging_in_since, .. } = std::mem::take(self);
        for Look { name, usage, logins, .. } in pools {
            let has_no_server = usage.waiting > 0 && usage.servers == *logins;
            let count = if has_no_server {
                before.get(name).unwrap_or(&0)
                    + u32::from(*logins == 0 || revoked.contains(&name.role))
            } else {
                0
            };
            let mut wait_ms = usage.wait_ms;
            if usage.waiting > 0 && wait_ms == 0 {
                let since = logging_in_since.get(name).copied().unwrap_or(now);
                self.logging_in_since.insert(name.clone(), since);
                wait_ms = u32::try_from((now - since).as_millis()).unwrap_or(u32::MAX);
            }
            if count < FAILURES_MIN {
                self.others_ms = self.others_ms.max(wait_ms);
            }
            self.failures.extend((count > 0).then(|| (name.clone(), count)));
        }
    }

    /// If there is such a pool, the shortest timeout that no other pool's client would reach.
    pub fn timeout_seconds(&self) -> Option<u32> {
        self.failures
            .values()
            .any(|count| *count >= FAILURES_MIN)
            .then_some(self.others_ms / 1000 + MARGIN_SECONDS)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_repeated_failures_lower_the_timeout_and_not_below_other_waits() {
        let look = |role: &str, servers, logins, wait_ms| Look {
            name: PoolName { role: role.to_owned(), ..PoolName::default() },
            usage: Usage { waiting: 1, servers, wait_ms, ..Usage::default() },
            logins,
            ..Look::default()
        };
        let mut stuck = Stuck::default();
        let mut after = |times, (servers, logins)| {
            (0..times).for_each(|_| {
                stuck.observe(
                    &[look("a", servers, logins, 60_000), look("busy", 3, 0, 7_500)],
                    &BTreeSet::new(),
                    Instant::now(),
                )
            });
            stuck.timeout_seconds()
        };
        assert_eq!([after(3, (0, 0)), after(100, (1, 1))], [None, None]);
        assert_eq!([after(1, (0, 0)), after(1, (1, 0)), after(3, (0, 0))], [Some(9), None, None]);

        let begun = Instant::now();
        for now in [begun, begun + std::time::Duration::from_secs(30)] {
            stuck.observe(
                &[look("a", 0, 0, 60_000), look("logging in", 3, 1, 0)],
                &BTreeSet::new(),
                now,
            );
        }
        assert_eq!(stuck.timeout_seconds(), Some(32));

        for _ in 0..FAILURES_MIN {
            stuck.observe(&[look("gone", 1, 1, 500)], &["gone".to_owned()].into(), begun);
        }
        assert_eq!(stuck.timeout_seconds(), Some(MARGIN_SECONDS));
    }
}
