//! Decides which of PgBouncer's server connections may be opened now (rule T403). It does no I/O.
//!
//! PgBouncer limits only each pool, and has a pool for every pair of role and database. So each new connection waits here, in order
//! of arrival, until it fits the limits of its endpoint, its role and its database. A cluster's endpoints on one router have one
//! budget, and count each other's connections while both lead to the writer.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use tokio::sync::watch;

use super::accounts::Accounts;
use super::names::PoolName;

/// A connection that ends so soon was probably refused, because other sessions have used up its role's or its database's limit.
const REFUSED_WITHIN: Duration = Duration::from_millis(500);
/// Its pool then makes do with the connections that it has for so long.
const RETRY_AFTER: Duration = Duration::from_secs(2);

/// Identifies a connection. Later ones have higher numbers.
pub(super) type Ticket = u64;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum State {
    Waiting,
    Granted,
    /// It must end now. If it was granted, it counts until its backend has ended.
    Ended,
    /// It was waiting, and must make way for a cancel request or a reconnect.
    Withdrawn,
}

/// What a pool has and wants, as PgBouncer sees it.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Demand {
    pub connected: u32,
    pub busy: u32,
    pub waiting_clients: u32,
}

/// One endpoint's limits and pools.
#[derive(Default)]
pub(super) struct Share {
    pub limit: u32,
    /// How many routers divide each role's and each database's limit.
    pub sharers: u32,
    pub accounts: Arc<Accounts>,
    pub is_on_writer: bool,
    pub demands: BTreeMap<PoolName, Demand>,
}

impl Share {
    /// This router's part of the role's limit, and of the database's.
    fn limits(&self, pool: &PoolName) -> [u32; 2] {
        let role = self.accounts.attributes(&pool.role).and_then(|role| role.limit);
        let database = self.accounts.database(&pool.database).and_then(|database| database.limit);
        [role, database]
            .map(|limit| limit.map_or(u32::MAX, |limit| (limit / self.sharers.max(1)).max(1)))
    }
}

pub(super) struct Connection {
    endpoint: SocketAddr,
    pub pool: PoolName,
    /// The server's address, once one has answered.
    pub server: Option<Arc<str>>,
    asked_at: Instant,
    pub granted_at: Option<Instant>,
    state: watch::Sender<State>,
}

impl Connection {
    fn is_waiting(&self) -> bool {
        *self.state.borrow() == State::Waiting
    }
}

/// What an endpoint's PgBouncer is to do about the budget.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Advice {
    /// The most connections of one pool: what the smaller pools leave over, divided equally.
    pub pool_size: u32,
    /// Since when a pool has waited for a connection that other pools must give up.
    pub starved_since: Option<Instant>,
    /// A limit was lowered below what is in use.
    pub has_surplus: bool,
    /// This endpoint's own connections.
    pub granted: u32,
    pub waiting: u32,
}

/// The granted connections that count against one endpoint's limits.
#[derive(Default)]
struct Counts<'a> {
    total: u32,
    roles: BTreeMap<&'a str, u32>,
    databases: BTreeMap<&'a str, u32>,
}

impl Counts<'_> {
    fn fit(&self, share: &Share, pool: &PoolName, more: u32) -> bool {
        self.total + more <= share.limit && self.fit_own_limits(share, pool, more)
    }

    fn fit_own_limits(&self, share: &Share, pool: &PoolName, more: u32) -> bool {
        let [role, database] = share.limits(pool);
        self.roles.get(pool.role.as_str()).unwrap_or(&0) + more <= role
            && self.databases.get(pool.database.as_str()).unwrap_or(&0) + more <= database
    }
}

#[derive(Default)]
pub(super) struct Budget {
    shares: BTreeMap<SocketAddr, Share>,
    connections: BTreeMap<Ticket, Connection>,
    last_ticket: Ticket,
    /// When the server seems to have refused a connection of each pool.
    refused_at: BTreeMap<PoolName, Instant>,
}

impl Budget {
    pub fn set_share(&mut self, endpoint: SocketAddr, share: Share, now: Instant) {
        self.shares.insert(endpoint, share);
        self.grant(now);
    }

    pub fn remove_share(&mut self, endpoint: SocketAddr) {
        self.shares.remove(&endpoint);
    }

    pub fn request(
        &mut self,
        endpoint: SocketAddr,
        pool: PoolName,
        now: Instant,
    ) -> (Ticket, watch::Receiver<State>) {
        let (state, receiver) = watch::channel(State::Waiting);
        self.last_ticket += 1;
        let connection =
            Connection { endpoint, pool, server: None, asked_at: now, granted_at: None, state };
        self.connections.insert(self.last_ticket, connection);
        self.grant(now);
        (self.last_ticket, receiver)
    }

    pub fn note_server(&mut self, ticket: Ticket, server: &Arc<str>) {
        self.connections.entry(ticket).and_modify(|known| known.server = Some(Arc::clone(server)));
    }

    pub fn release(&mut self, ticket: Ticket, now: Instant) {
        let Some(ended) = self.connections.remove(&ticket) else { return };
        let share = self.shares.get(&ended.endpoint);
        let has_limit = share.is_some_and(|share| share.limits(&ended.pool) != [u32::MAX; 2]);
        if has_limit && ended.granted_at.is_some_and(|at| now < at + REFUSED_WITHIN) {
            self.refused_at.insert(ended.pool, now);
        }
        self.grant(now);
    }

    /// For when connections are being closed on purpose, however new they are.
    pub fn forget_refusals(&mut self, now: Instant) {
        self.refused_at.clear();
        self.grant(now);
    }

    pub fn end_if(&self, endpoint: SocketAddr, must_end: impl Fn(&Connection) -> bool) {
        for connection in self.connections.values() {
            if connection.endpoint == endpoint && must_end(connection) {
                connection.state.send_replace(State::Ended);
            }
        }
    }

    /// Tells a pool's waiting connections to give up in this way.
    pub fn stop_waiting(&self, endpoint: SocketAddr, pool: &PoolName, how: State) {
        for connection in self.connections.values() {
            if connection.endpoint == endpoint
                && connection.pool == *pool
                && connection.is_waiting()
            {
                connection.state.send_replace(how);
            }
        }
    }

    pub fn advice(&self, endpoint: SocketAddr) -> Advice {
        let Some(own) = self.shares.get(&endpoint) else { return Advice::default() };
        let counts = self.counts(endpoint);
        let mut advice =
            Advice { pool_size: self.pool_size(endpoint, own.limit), ..Advice::default() };
        for connection in self.competing(endpoint) {
            let Some(share) = self.shares.get(&connection.endpoint) else { continue };
            let (pool, is_own) = (&connection.pool, connection.endpoint == endpoint);
            if connection.granted_at.is_some() {
                advice.granted += u32::from(is_own);
                advice.has_surplus |= !counts.fit(share, pool, 0);
            } else if connection.is_waiting() {
                advice.waiting += u32::from(is_own);
                let demand = share.demands.get(pool).copied().unwrap_or_default();
                // A pool at its role's limit would gain nothing from other pools' connections, unless it has none at all.
                let deserved =
                    if counts.fit_own_limits(share, pool, 1) { advice.pool_size } else { 1 };
                if demand.waiting_clients > 0
                    && demand.connected < deserved
                    && !counts.fit(share, pool, 1)
                {
                    advice.starved_since.get_or_insert(connection.asked_at);
                }
            }
        }
        advice
    }

    fn grant(&mut self, now: Instant) {
        self.refused_at.retain(|_, at| now < *at + RETRY_AFTER);
        while let Some(next) =
            self.first_that_fits().and_then(|ticket| self.connections.get_mut(&ticket))
        {
            next.granted_at = Some(now);
            next.state.send_replace(State::Granted);
        }
    }

    fn first_that_fits(&self) -> Option<Ticket> {
        let mut counts = BTreeMap::new();
        let mut waiting = self.connections.iter().filter(|(_, connection)| connection.is_waiting());
        let found = waiting.find(|(_, connection)| {
            let Connection { endpoint, pool, .. } = connection;
            let counts = counts.entry(*endpoint).or_insert_with(|| self.counts(*endpoint));
            self.shares.get(endpoint).is_some_and(|share| counts.fit(share, pool, 1))
                && !self.is_backing_off(connection)
        });
        found.map(|(ticket, _)| *ticket)
    }

    fn is_backing_off(&self, new: &Connection) -> bool {
        self.refused_at.contains_key(&new.pool)
            && self.connections.values().any(|other| {
                other.granted_at.is_some()
                    && other.endpoint == new.endpoint
                    && other.pool == new.pool
            })
    }

    fn compete(&self, first: SocketAddr, second: SocketAddr) -> bool {
        let is_on_writer =
            |endpoint| self.shares.get(&endpoint).is_some_and(|share| share.is_on_writer);
        first == second || (is_on_writer(first) && is_on_writer(second))
    }

    fn competing(&self, endpoint: SocketAddr) -> impl Iterator<Item = &Connection> {
        self.connections.values().filter(move |other| self.compete(endpoint, other.endpoint))
    }

    fn counts(&self, endpoint: SocketAddr) -> Counts<'_> {
        let mut counts = Counts::default();
        for Connection { pool, .. } in
            self.competing(endpoint).filter(|other| other.granted_at.is_some())
        {
            counts.total += 1;
            *counts.roles.entry(&pool.role).or_default() += 1;
            *counts.databases.entry(&pool.database).or_default() += 1;
        }
        counts
    }

    fn pool_size(&self, endpoint: SocketAddr, limit: u32) -> u32 {
        let mut wanted = Vec::new();
        for (_, share) in self.shares.iter().filter(|(other, _)| self.compete(endpoint, **other)) {
            for (pool, demand) in &share.demands {
                let [role, database] = share.limits(pool);
                wanted.push((demand.busy + demand.waiting_clients).min(role).min(database));
            }
        }
        wanted.sort_unstable();
        let mut left = limit;
        for (served, smallest) in wanted.iter().enumerate() {
            let equal_part = left / u32::try_from(wanted.len() - served).unwrap_or(u32::MAX);
            if *smallest > equal_part {
                return equal_part.max(1);
            }
            left -= smallest;
        }
        limit
    }
}

#[cfg(test)]
mod tests;
