//! Chooses the server whose roles and rules a pool follows, and has them read as often as needed: each second while clients are
//! logging in, whenever a daemon reports a change, and otherwise rarely.

use std::sync::Arc;
use std::time::{Duration, Instant};

use registry::pool_access::Access;
use registry::{Endpoints, ServerAt};

use super::daemons::{Daemons, NO_DAEMON, Reading};
use super::forwarding::{ForwardingTarget, Writer};
use super::lookup::AGE_MAX;
use crate::routes::{Wish, choose, has_remote_writer};

const IDLE_READ_EVERY: Duration = Duration::from_secs(10);
/// A replica that takes clients has replayed the writer's change by then.
const REPLAYED_WITHIN: Duration = Duration::from_millis(1200);
/// Until then, a daemon that does not answer is taken for a failover that the control plane has yet to notice.
const FAILING_FOR: Duration = Duration::from_secs(8);
const OUTDATED_PRIMARY: &str = "the primary region runs an earlier release, so this region's rules apply instead of the primary's; upgrade it";

#[derive(Default)]
pub(super) struct Source {
    /// It stays the same while it answers, so that roles do not come and go with the replicas' lag.
    server: Option<ServerAt>,
    /// Since when there has been one. What has failed before says nothing about a server that has just become ready.
    available_since: Option<Instant>,
    pub reading: Option<Reading>,
    pub is_from_writer: bool,
    /// In a secondary region, what one of its own servers has said. Clients expect this region's certificate.
    pub local: Option<(u64, Arc<Access>)>,
    pub forwarding_target: Option<ForwardingTarget>,
    /// Why there is a server and no new reading.
    pub failure: Option<String>,
    /// Set while a server of an earlier release makes the reading less exact.
    pub warning: Option<String>,
}

impl Source {
    pub fn update(
        &mut self,
        daemons: &Daemons,
        servers: &Endpoints,
        wish: &Wish,
        last_login: Option<Instant>,
    ) {
        (self.failure, self.warning) = (None, None);
        let mut candidates = usable(servers, wish);
        let replicas = || servers.replicas.iter().filter(|replica| replica.ready);
        let is_remote = *wish == Wish::Writer && has_remote_writer(servers);
        let local = replicas().find_map(|replica| daemons.access(&replica.address));
        self.local = local.or(self.local.take()).filter(|_| is_remote);
        if is_remote && candidates.iter().any(|writer| daemons.is_outdated(&writer.address)) {
            candidates = replicas().collect();
            self.warning = Some(OUTDATED_PRIMARY.to_owned());
        }
        // A pool for replicas only avoids the writer, but may ask it.
        let writer = servers
            .writer
            .iter()
            .filter(|writer| *wish != Wish::Writer && daemons.is_writer(&writer.address));
        let rank = |server: &&ServerAt| {
            let is_present = self.server.as_ref().is_some_and(|own| own.address == server.address);
            (daemons.failure(&server.address).is_some(), !is_present)
        };
        self.server =
            candidates.into_iter().min_by_key(rank).into_iter().chain(writer).next().cloned();
        let available_since = self.available_since.unwrap_or_else(Instant::now);
        self.available_since = self.server.is_some().then_some(available_since);
        let Some(ServerAt { address, name, .. }) = &self.server else { return };
        let reading = daemons.reading(address, needed_since(daemons.changed_at(), last_login));
        if reading.as_ref().map(|new| new.at) > self.reading.as_ref().map(|old| old.at) {
            self.reading = reading;
            self.is_from_writer =
                servers.writer.as_ref().is_some_and(|writer| writer.address == *address);
        }
        let unfollowed_since =
            self.reading.as_ref().map_or(available_since, |last| last.at + IDLE_READ_EVERY);
        let failure = daemons
            .failure(address)
            .or_else(|| {
                (!daemons.follows(address)).then(|| (NO_DAEMON.to_owned(), unfollowed_since))
            })
            .filter(|(_, since)| available_since.max(*since).elapsed() > FAILING_FOR);
        self.failure = failure
            .map(|(why, _)| format!("cannot read the roles and rules of instance {name}: {why}"));
        if self.reading.as_ref().is_some_and(|reading| reading.access.databases.is_none()) {
            self.warning = Some(format!(
                "instance {name} runs an earlier release, so its TLS parameters and its roles' limits are not followed; reboot it"
            ));
        }
    }

    /// Comes after each [`Source::update`]. `writer` is absent unless writes are forwarded.
    pub fn follow_forwarding(
        &mut self,
        daemons: &Daemons,
        writer: Option<&Writer>,
        last_login: Option<Instant>,
    ) {
        let Some(writer) = writer else {
            self.forwarding_target = None;
            return;
        };
        let target = self.forwarding_target.get_or_insert_default();
        target.update(daemons, writer, needed_since(daemons.changed_at(), last_login));
        if target.is_outdated {
            self.warning = Some(OUTDATED_PRIMARY.to_owned());
        }
        if let Some(((why, since), available_since)) =
            target.failure.as_ref().zip(self.available_since)
            && available_since.max(*since).elapsed() > FAILING_FOR
        {
            self.failure.get_or_insert(format!(
                "cannot read the rules of the writer to which writes are forwarded: {why}"
            ));
        }
    }

    /// The readings have every change that was in force at this time.
    pub fn current_at(&self) -> Option<Instant> {
        let own = self.reading.as_ref()?.at;
        self.forwarding_target.as_ref().map_or(Some(own), |target| target.current_at(own))
    }

    pub fn has_server(&self) -> bool {
        self.server.is_some()
    }
}

/// A reading from before this time is to be renewed. For logins that happens early, so that they need not wait for it.
fn needed_since(changed_at: Option<Instant>, last_login: Option<Instant>) -> Instant {
    let now = Instant::now();
    let times = [
        now.checked_sub(IDLE_READ_EVERY),
        last_login.and_then(|at| at.checked_sub(AGE_MAX / 2)),
        changed_at,
        changed_at.map(|at| at + REPLAYED_WITHIN).filter(|at| *at <= now),
    ];
    times.into_iter().flatten().max().unwrap_or(now)
}

/// The servers that new connections go to.
pub(super) fn usable<'a>(servers: &'a Endpoints, wish: &Wish) -> Vec<&'a ServerAt> {
    let first = choose(servers, wish, |_| Some(()));
    if first == servers.writer.as_ref() {
        return Vec::from_iter(first);
    }
    let fits = |server: &&ServerAt| {
        choose(servers, wish, |address| (address == server.address).then_some(())).is_some()
    };
    servers.replicas.iter().filter(fits).collect()
}
