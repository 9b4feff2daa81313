//! The routers and replicas that send a secondary's writes to the primary region (rule C58). In memory only.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Instant;

use crate::health::liveness::DOWN_AFTER;

/// By the name of the process: the volumes whose writes it may send away, and when it last asked for news.
#[derive(Debug, Default)]
pub(crate) struct Forwarders(BTreeMap<String, (BTreeSet<String>, Instant)>);

impl Forwarders {
    /// Notes an answer that has a process forward for these `volumes`. It may go on forwarding for others until its
    /// request shows that it has acted on this very answer (`is_applied`).
    pub fn note(&mut self, name: &str, volumes: BTreeSet<String>, is_applied: bool, now: Instant) {
        let before = self.0.remove(name).filter(|_| !is_applied);
        let mut all = before.map(|(known, _)| known).unwrap_or_default();
        all.extend(volumes);
        self.0.retain(|_, (_, asked)| now.saturating_duration_since(*asked) < DOWN_AFTER);
        if !all.is_empty() {
            self.0.insert(name.to_owned(), (all, now));
        }
    }

    /// The living processes that may forward for a volume.
    pub fn of(&self, volume: &str, now: Instant) -> Vec<String> {
        let forwards = |(_, (volumes, asked)): &(&String, &(BTreeSet<String>, Instant))| {
            volumes.contains(volume) && now.saturating_duration_since(*asked) < DOWN_AFTER
        };
        self.0.iter().filter(forwards).map(|(name, _)| name.clone()).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_process_is_listed_until_it_has_applied_the_news_or_is_down() {
        let (mut forwarders, now) = (Forwarders::default(), Instant::now());
        let set = |names: &[&str]| names.iter().map(|name| (*name).to_owned()).collect();
        forwarders.note("router", set(&["a", "b"]), false, now);
        forwarders.note("router", set(&["b"]), false, now);
        assert_eq!(forwarders.of("a", now), ["router"], "the answer may not have arrived");
        forwarders.note("router", set(&["b"]), true, now);
        assert!(forwarders.of("a", now).is_empty());
        assert_eq!(forwarders.of("b", now), ["router"]);
        assert!(forwarders.of("b", now + DOWN_AFTER).is_empty());
    }
}
