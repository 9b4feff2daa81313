//! Events. A cluster, its instances and its snapshots share one document of bounded size; so do the storage nodes.

use std::time::Duration;

use backup::Time;
use input::abbreviate;
use registry::Client;
use serde::{Deserialize, Serialize};

use super::store::{self, Result, Stored};

const FOLDER: &str = "rds/events/";
/// No cluster can have this name.
pub const NODES: &str = "_nodes";
pub const RETENTION: Duration = Duration::from_secs(14 * 24 * 3600);
const EVENTS_MAX: usize = 100;
pub const MESSAGE_BYTES_MAX: usize = 300;
/// Several servers observe the same change within this time.
const SAME_WITHIN: Duration = Duration::from_secs(5);

/// What an event is about: its source type and identifier, and the cluster that it is filed under.
#[derive(Clone, Copy, Debug)]
pub struct Source<'a> {
    kind: &'static str,
    name: &'a str,
    cluster: &'a str,
}

impl<'a> Source<'a> {
    pub fn cluster(name: &'a str) -> Source<'a> {
        Source { kind: "db-cluster", name, cluster: name }
    }

    pub fn instance(cluster: &'a str, name: &'a str) -> Source<'a> {
        Source { kind: "db-instance", name, cluster }
    }

    pub fn snapshot(cluster: &'a str, name: &'a str) -> Source<'a> {
        Source { kind: "db-cluster-snapshot", name, cluster }
    }

    pub fn node(name: &'a str) -> Source<'a> {
        Source { kind: "storage-node", name, cluster: NODES }
    }

    /// Records an event. The change that it describes has happened, so a failure is only logged.
    pub fn record(self, control: &Client, category: &str, message: &str) {
        self.record_if(control, category, message, |_| true);
    }

    /// The same, if it is news after the events that are stored. Of several servers, one finds that it is.
    pub fn record_if(
        self,
        control: &Client,
        category: &str,
        message: &str,
        is_news: impl Fn(&[Event]) -> bool,
    ) {
        tracing::info!(source = self.name, category, "{message}");
        let event = Event {
            time: Time::now(),
            kind: self.kind.to_owned(),
            source: self.name.to_owned(),
            category: category.to_owned(),
            message: abbreviate(message, MESSAGE_BYTES_MAX).into_owned(),
        };
        let key = format!("{FOLDER}{}", self.cluster);
        let recorded = store::update(control, &key, |events: &mut Vec<Event>| {
            let last = events.iter().rfind(|last| last.source == event.source);
            let is_same = |last: &Event| {
                last.message == event.message && event.time < last.time.plus(SAME_WITHIN)
            };
            if !last.is_some_and(is_same) && is_news(events) {
                events.push(event.clone());
            }
            events.drain(..events.len().saturating_sub(EVENTS_MAX));
        });
        if let Err(error) = recorded {
            tracing::warn!(%error, "cannot record an event");
        }
    }
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Event {
    pub time: Time,
    pub kind: String,
    pub source: String,
    pub category: String,
    pub message: String,
}

pub fn all(control: &Client) -> Result<Vec<Event>> {
    let lists: Vec<Stored<Vec<Event>>> = store::list(control, FOLDER)?;
    Ok(lists.into_iter().flat_map(|list| list.value).collect())
}

/// The events filed under a cluster, or under [`NODES`].
pub fn of(control: &Client, cluster: &str) -> Result<Vec<Event>> {
    Ok(store::get(control, &format!("{FOLDER}{cluster}"))?
        .map(|list| list.value)
        .unwrap_or_default())
}

/// Deletes the documents whose last event is older than [`RETENTION`].
pub fn expire(control: &Client) -> Result<()> {
    let limit = Time::now().minus(RETENTION);
    let lists: Vec<Stored<Vec<Event>>> = store::list(control, FOLDER)?;
    let mut old = lists.iter().filter(|list| list.value.iter().all(|event| event.time < limit));
    old.try_for_each(|list| list.delete(control))
}
