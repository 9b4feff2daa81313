//! Follows the rules of the writer to which a pool's replicas forward writes.
//!
//! That writer sees only the router's address, so the pool has to apply its rules to the clients. Readers must outlast it: while it
//! is away, the rules that it had last stay in force.

use std::time::Instant;

use anyhow::{bail, ensure};
use registry::ServerAt;
use registry::pool_access::{Access, TlsSettings};

use super::daemons::{Daemons, NO_DAEMON, Reading};
use super::intersection::intersect;

/// What the router has been told about that writer.
pub(super) struct Writer {
    pub server: Option<ServerAt>,
    /// The control plane of its region does not answer, so nobody could report its loss.
    pub is_region_silent: bool,
}

#[derive(Default)]
pub(super) struct ForwardingTarget {
    pub reading: Option<Reading>,
    /// When forwarding began. Nothing has kept earlier readings of the writer up to date.
    begun: Option<Instant>,
    is_away: bool,
    /// A primary region of release 0.4.0 does not say where its writer's daemon is.
    pub is_outdated: bool,
    /// Why logins cannot be judged, and since when.
    pub failure: Option<(String, Instant)>,
}

impl ForwardingTarget {
    /// Asks for a new reading if the last is from before `since`.
    pub fn update(&mut self, daemons: &Daemons, writer: &Writer, since: Instant) {
        let server = writer.server.as_ref().filter(|server| server.ready);
        let mut failure = None;
        if let Some(ServerAt { address, .. }) = server {
            self.is_outdated = daemons.is_outdated(address);
            let begun = *self.begun.get_or_insert_with(Instant::now);
            let latest = daemons.reading(address, since.max(begun));
            self.reading = latest.filter(|reading| reading.at >= begun).or(self.reading.take());
            self.reading.take_if(|_| self.is_outdated);
            failure = daemons.failure(address).map(|(why, _)| why);
            if !self.is_outdated && !daemons.follows(address) {
                failure = Some(NO_DAEMON.to_owned());
            }
        }
        self.is_away = server.is_none_or(|server| {
            failure.is_some() && writer.is_region_silent && daemons.is_unreachable(&server.address)
        });
        if self.is_away {
            failure = (self.reading.is_none() && !self.is_outdated)
                .then(|| "it has been away since the pooler started".to_owned());
        }
        let failing_since = self.failure.take().map_or_else(Instant::now, |(_, since)| since);
        self.failure = failure.map(|why| (why, failing_since));
    }

    /// When the rules of both servers were current, if the replica's were at `own`.
    pub fn current_at(&self, own: Instant) -> Option<Instant> {
        if self.is_outdated {
            return Some(own);
        }
        self.reading.as_ref().map(|reading| if self.is_away { own } else { own.min(reading.at) })
    }
}

/// A replica's rules and TLS settings, less what the writer would refuse.
pub(super) fn restrict(own: &Access, writers: &Access) -> anyhow::Result<Access> {
    if let Some(problem) = &writers.problem {
        bail!("on the writer to which writes are forwarded, {problem}");
    }
    let mut both = own.clone();
    both.rules = intersect(&own.rules, &writers.rules)?;
    both.requires_tls |= writers.requires_tls;
    if let Some((tls, other)) = both.tls.as_mut().zip(writers.tls.clone()) {
        let TlsSettings { version_min, version_max, ciphers, tls13_ciphers, groups } = other;
        ensure!(
            tls.ciphers == ciphers && tls.tls13_ciphers == tls13_ciphers && tls.groups == groups,
            "the writer to which writes are forwarded has other TLS ciphers or groups; give its replicas the same"
        );
        // The names of the versions sort by their age, and an empty one is no limit.
        tls.version_min = version_min.max(tls.version_min.clone());
        if tls.version_max.is_empty() || (!version_max.is_empty() && version_max < tls.version_max)
        {
            tls.version_max = version_max;
        }
    }
    Ok(both)
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;

    #[test]
    fn only_a_writer_that_was_announced_without_a_daemon_goes_unchecked() {
        let address = "writer:5432".to_owned();
        let server = ServerAt {
            name: "writer".to_owned(),
            address: address.clone(),
            ready: true,
            lag_ms: None,
        };
        let writer = Writer { server: Some(server), is_region_silent: false };
        let mut daemons = Daemons::new(Arc::default());
        let mut target = ForwardingTarget::default();
        let now = Instant::now();
        target.update(&daemons, &writer, now);
        assert_eq!(target.current_at(now), None);
        assert!(target.failure.is_some());

        let writer = Writer { is_region_silent: true, ..writer };
        target.reading = Some(Reading { at: now, number: 1, access: Arc::default() });
        target.update(&daemons, &writer, now);
        assert!(target.failure.is_some(), "only a daemon that cannot be reached is away");

        daemons.outdated_writer = Some(address);
        target.update(&daemons, &writer, now);
        assert_eq!(target.current_at(now), Some(now));
        assert!(target.failure.is_none() && target.reading.is_none());
    }
}
