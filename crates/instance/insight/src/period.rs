//! The sum of the samples in a period of time. Pure.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::sample::{Sample, Session};

pub(crate) const PERIOD_SECONDS: u64 = 10;

/// How often a session was seen with each wait. Each time stands for a second.
pub(crate) type Waits = BTreeMap<String, u64>;

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Period {
    /// Seconds since 1970.
    pub time: u64,
    #[serde(flatten)]
    pub figures: Figures,
    /// By their ids.
    pub statements: BTreeMap<String, Usage>,
    pub locks: Vec<Lock>,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Figures {
    pub samples: u64,
    pub waits: Waits,
    /// The greatest values.
    pub connections: u64,
    pub connections_max: u64,
    pub transaction_id_age: Option<u64>,
    pub buffer_hits: u64,
    pub buffer_reads: u64,
    /// The sum over the samples.
    pub cpu_percent: f64,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Usage {
    pub text: String,
    pub waits: Waits,
    pub longest_seconds: f64,
}

/// A session that waited for another.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Lock {
    /// When it was last seen, and how long the waiting statement had run by then.
    pub time: u64,
    pub seconds: f64,
    pub wait: String,
    pub waiter: Party,
    /// `None` if that is no session, or the engine does not tell.
    pub holder: Option<Party>,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Party {
    pub id: u64,
    pub client: String,
    pub is_idle: bool,
    pub text: String,
}

impl From<&Session> for Party {
    fn from(session: &Session) -> Party {
        let (client, text) = (session.client.clone(), session.statement.text().to_owned());
        Party { id: session.id, client, is_idle: session.wait.is_none(), text }
    }
}

fn add_waits(sum: &mut Waits, more: &Waits) {
    for (wait, count) in more {
        *sum.entry(wait.clone()).or_default() += count;
    }
}

impl Figures {
    pub fn add(&mut self, other: &Figures) {
        add_waits(&mut self.waits, &other.waits);
        self.samples += other.samples;
        self.connections = self.connections.max(other.connections);
        self.connections_max = self.connections_max.max(other.connections_max);
        self.transaction_id_age = self.transaction_id_age.max(other.transaction_id_age);
        self.buffer_hits += other.buffer_hits;
        self.buffer_reads += other.buffer_reads;
        self.cpu_percent += other.cpu_percent;
    }
}

impl Usage {
    pub fn seconds(&self) -> u64 {
        self.waits.values().sum()
    }
}

impl Period {
    /// One sample, without the figures that are differences between two.
    pub fn of(time: u64, sample: &Sample) -> Period {
        let Sample { connections, connections_max, transaction_id_age, .. } = *sample;
        let figures = Figures {
            samples: 1,
            connections,
            connections_max,
            transaction_id_age,
            ..Figures::default()
        };
        let mut period = Period { time, figures, ..Period::default() };
        for session in &sample.sessions {
            let Some(wait) = &session.wait else { continue };
            let (text, seconds) = (session.statement.text().to_owned(), session.seconds);
            let id = format!("{:08x}", crc32c::crc32c(text.as_bytes()));
            let usage = Usage { text, waits: [(wait.clone(), 1)].into(), longest_seconds: seconds };
            add_waits(&mut period.figures.waits, &usage.waits);
            period.add_usage(id, usage);
            period.locks.extend(session.blocked_by.iter().map(|id| {
                let holder = sample.sessions.iter().find(|other| other.id == *id).map(Party::from);
                Lock { time, seconds, wait: wait.clone(), waiter: session.into(), holder }
            }));
        }
        period
    }

    fn add_usage(&mut self, id: String, usage: Usage) {
        let sum = self.statements.entry(id).or_default();
        add_waits(&mut sum.waits, &usage.waits);
        sum.longest_seconds = sum.longest_seconds.max(usage.longest_seconds);
        if sum.text.is_empty() {
            sum.text = usage.text;
        }
    }

    /// Adds a later period. Of the waits between two sessions, the longest stays.
    pub fn add(&mut self, other: Period) {
        self.figures.add(&other.figures);
        other.statements.into_iter().for_each(|(id, usage)| self.add_usage(id, usage));
        let sessions = |lock: &Lock| (lock.waiter.id, lock.holder.as_ref().map(|holder| holder.id));
        for lock in other.locks {
            match self.locks.iter_mut().find(|known| sessions(known) == sessions(&lock)) {
                Some(known) if known.seconds <= lock.seconds => *known = lock,
                Some(_) => {}
                None => self.locks.push(lock),
            }
        }
    }

    /// Keeps the `count` statements with the most load, and a quarter as many of the slowest and of the longest locks.
    pub fn trim(&mut self, count: usize) {
        self.locks.sort_by(|left, right| right.seconds.total_cmp(&left.seconds));
        self.locks.truncate(count / 4);
        if self.statements.len() > count {
            let mut all = Vec::from_iter(std::mem::take(&mut self.statements));
            all.sort_by_cached_key(|(_, usage)| std::cmp::Reverse(usage.seconds()));
            all[count..]
                .sort_by(|left, right| right.1.longest_seconds.total_cmp(&left.1.longest_seconds));
            self.statements.extend(all.into_iter().take(count + count / 4));
        }
    }
}
