//! Follows the rules of the writer to which a pool's replicas forward writes.
//!
//! That writer sees only the router's address, so the pool has to apply its rules to the clients. Readers must outlast it: while it
//! is away, the rules that it had last stay in force.

use std::time::Instant;

use registry::ServerAt;

use super::daemons::{Daemons, Reading};

#[derive(Default)]
pub(super) struct ForwardingTarget {
    pub reading: Option<Reading>,
    /// Whether newer readings can be expected.
    answers: bool,
    /// A primary region of release 0.4.0 does not say where its writer's daemon is.
    pub is_outdated: bool,
}

impl ForwardingTarget {
    /// Asks for a new reading if the last is from before `since`.
    pub fn update(&mut self, daemons: &Daemons, writer: Option<&ServerAt>, since: Instant) {
        self.answers = false;
        let Some(ServerAt { address, .. }) = writer.filter(|writer| writer.ready) else { return };
        self.is_outdated = !daemons.follows(address);
        self.answers = !self.is_outdated && daemons.failure(address).is_none();
        self.reading = daemons.reading(address, since).or(self.reading.take());
    }

    /// When the rules of both servers were current, if the replica's were at `own`.
    pub fn current_at(&self, own: Instant) -> Option<Instant> {
        match &self.reading {
            Some(reading) if self.answers => Some(own.min(reading.at)),
            Some(_) => Some(own),
            None => self.is_outdated.then_some(own),
        }
    }

    pub fn is_unreadable(&self) -> bool {
        self.reading.is_none() && !self.answers && !self.is_outdated
    }
}
