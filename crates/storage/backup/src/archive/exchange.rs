//! Which jobs a node has given to other nodes, and taken from them (rule B25). Pure.
//!
//! A job names the objects that it writes, so it must not run twice. It is addressed to one process, which takes a
//! sender's tickets only in ascending order. A job that is given up is never sent again.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use registry::BackupMail;
use serde::{Deserialize, Serialize};
use types::NodeId;

/// Jobs that a node has given away at one time.
const GIVEN_MAX: usize = 5;
/// A job without a result is given up after this long.
const JOB_TIMEOUT: Duration = Duration::from_secs(900);
/// A node whose job has failed gets no other for this long.
const AVOIDED_FOR: Duration = Duration::from_secs(60);

/// A job's encoded result, or why it has none.
pub(super) type JobResult = Result<String, String>;

/// Names a job.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Ticket {
    /// The processes that give and run it.
    sender: u64,
    receiver: u64,
    number: u64,
}

/// What one node tells another.
#[derive(Default, Serialize, Deserialize)]
struct Message {
    job: Option<(Ticket, String)>,
    result: Option<(Ticket, JobResult)>,
}

struct Given<T> {
    ticket: Ticket,
    job: String,
    at: Instant,
    waiter: T,
}

/// What follows from the other nodes' messages.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Event<T> {
    /// This node is to run a job, and then to call [`Exchange::finish`].
    Run(Ticket, String),
    /// A job that this node gave to the named one has ended.
    Ended(NodeId, T, JobResult),
}

/// See the module's description. `T` stands for whoever waits for a result.
pub(super) struct Exchange<T> {
    node: NodeId,
    process: u64,
    tickets: u64,
    /// The other live nodes' processes.
    peers: BTreeMap<NodeId, u64>,
    avoided: BTreeMap<NodeId, Instant>,
    given: BTreeMap<NodeId, Given<T>>,
    /// The last job that each process has given to this one.
    taken: BTreeMap<u64, (Ticket, Option<JobResult>)>,
    /// The jobs whose senders still wait.
    wanted: BTreeMap<NodeId, Ticket>,
}

impl<T> Exchange<T> {
    pub fn new(node: NodeId, process: u64) -> Self {
        let (peers, avoided, given, taken, wanted) = Default::default();
        Exchange { node, process, tickets: 0, peers, avoided, given, taken, wanted }
    }

    fn usable(&self) -> impl Iterator<Item = (&NodeId, &u64)> {
        self.peers.iter().filter(|(node, _)| !self.avoided.contains_key(node))
    }

    /// How many jobs other nodes can run at once for one archiver, beside those of the others.
    pub fn capacity(&self, is_own: impl Fn(&T) -> bool) -> usize {
        let others = self.given.values().filter(|given| !is_own(&given.waiter)).count();
        self.usable().count().min(GIVEN_MAX).saturating_sub(others)
    }

    /// Withdraws the jobs for which nobody waits any more.
    pub fn withdraw(&mut self, is_gone: impl Fn(&T) -> bool) {
        self.given.retain(|_, given| !is_gone(&given.waiter));
    }

    /// Whether the sender of a job still waits for it.
    pub fn is_wanted(&self, ticket: Ticket) -> bool {
        self.wanted.values().any(|wanted| *wanted == ticket)
    }

    /// Gives a job to another node; false if none is free.
    pub fn give(&mut self, job: String, waiter: T, now: Instant) -> bool {
        let free: Vec<_> =
            self.usable().filter(|(node, _)| !self.given.contains_key(node)).collect();
        if free.is_empty() || self.given.len() >= GIVEN_MAX {
            return false;
        }
        let turn = self.process.wrapping_add(self.tickets) % free.len() as u64;
        let (&node, &receiver) = free[turn as usize];
        self.tickets += 1;
        let ticket = Ticket { sender: self.process, receiver, number: self.tickets };
        self.given.insert(node, Given { ticket, job, at: now, waiter });
        true
    }

    /// Takes the result of a job that has run here.
    pub fn finish(&mut self, ticket: Ticket, result: JobResult) {
        if let Some(taken) = self.taken.get_mut(&ticket.sender).filter(|taken| taken.0 == ticket) {
            taken.1 = Some(result);
        }
    }

    /// Whether another node waits for this one.
    pub fn is_awaited(&self) -> bool {
        !self.wanted.is_empty()
    }

    /// The messages for the next heartbeat.
    pub fn mail(&self) -> BackupMail {
        let mut messages: BTreeMap<NodeId, Message> = BTreeMap::new();
        for (node, given) in &self.given {
            messages.entry(*node).or_default().job = Some((given.ticket, given.job.clone()));
        }
        for (node, wanted) in &self.wanted {
            if let Some((ticket, Some(result))) = self.taken.get(&wanted.sender) {
                messages.entry(*node).or_default().result = Some((*ticket, result.clone()));
            }
        }
        let encode = |(node, message): (NodeId, Message)| {
            (node.to_string(), serde_json::to_string(&message).expect("plain values"))
        };
        let messages = messages.into_iter().map(encode).collect();
        BackupMail { node: self.node, process: self.process, messages }
    }

    /// Takes the messages of all other live nodes.
    pub fn receive(&mut self, all: &[BackupMail], now: Instant) -> Vec<Event<T>> {
        self.peers = all.iter().map(|mail| (mail.node, mail.process)).collect();
        self.avoided.retain(|_, since| now.duration_since(*since) < AVOIDED_FOR);
        self.wanted.clear();
        let (mut events, mut results) = (Vec::new(), BTreeMap::new());
        for mail in all {
            let text = mail.messages.get(self.node.as_str());
            let Some(Ok(Message { job, result })) = text.map(|text| serde_json::from_str(text))
            else {
                continue;
            };
            results.extend(result.map(|result| (mail.node, result)));
            if let Some((ticket, job)) = job.filter(|(ticket, _)| ticket.receiver == self.process) {
                self.wanted.insert(mail.node, ticket);
                let last = self.taken.get(&ticket.sender);
                if last.is_none_or(|(last, _)| last.number < ticket.number) {
                    self.taken.insert(ticket.sender, (ticket, None));
                    events.push(Event::Run(ticket, job));
                }
            }
        }
        for (node, given) in std::mem::take(&mut self.given) {
            let result = match results.remove(&node) {
                Some((ticket, result)) if ticket == given.ticket => result,
                _ if self.peers.get(&node) != Some(&given.ticket.receiver) => {
                    Err("it has restarted or does not answer".to_owned())
                }
                _ if now.duration_since(given.at) >= JOB_TIMEOUT => Err("timed out".to_owned()),
                _ => {
                    self.given.insert(node, given);
                    continue;
                }
            };
            self.avoided.extend(result.is_err().then_some((node, now)));
            events.push(Event::Ended(node, given.waiter, result));
        }
        events
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn start(node: &str, process: u64) -> Exchange<u8> {
        Exchange::new(node.parse().expect("a name"), process)
    }

    /// Two nodes, of which the second runs a job of the first.
    fn running(now: Instant) -> (Exchange<u8>, Exchange<u8>, Ticket) {
        let (mut sender, mut receiver) = (start("a1", 1), start("b1", 2));
        assert!(!sender.give("job".to_owned(), 7, now), "it knows no other node");
        sender.receive(&[receiver.mail()], now);
        assert!(sender.give("job".to_owned(), 7, now));
        let events = receiver.receive(&[sender.mail()], now);
        let [Event::Run(ticket, _)] = events[..] else { panic!("{events:?}") };
        (sender, receiver, ticket)
    }

    #[test]
    fn a_job_runs_once_and_gets_its_own_result_whatever_is_repeated() {
        let now = Instant::now();
        let (mut sender, mut receiver, ticket) = running(now);
        let old_job = [sender.mail()];
        assert!(!sender.give("next".to_owned(), 8, now), "the other node is busy");
        assert_eq!(receiver.receive(&[], now), []);
        assert_eq!(receiver.receive(&old_job, now), []);
        receiver.finish(ticket, Ok("result".to_owned()));
        let old_result = [receiver.mail()];
        let ended = Event::Ended(receiver.node, 7, Ok("result".to_owned()));
        assert_eq!(sender.receive(&old_result, now), [ended]);

        assert!(sender.give("next".to_owned(), 8, now));
        assert_eq!(receiver.receive(&[sender.mail()], now).len(), 1);
        assert_eq!(receiver.receive(&old_job, now), []);
        assert_eq!(sender.receive(&old_result, now), []);
    }

    #[test]
    fn a_withdrawn_job_is_not_wanted_and_frees_its_node_for_other_volumes() {
        let now = Instant::now();
        let (mut sender, mut receiver, ticket) = running(now);
        assert!(receiver.is_wanted(ticket));
        assert_eq!([7, 8].map(|own| sender.capacity(|waiter| *waiter == own)), [1, 0]);
        sender.withdraw(|waiter| *waiter == 7);
        receiver.receive(&[sender.mail()], now);
        assert!(!receiver.is_wanted(ticket));
        assert_eq!(sender.capacity(|_| false), 1);
    }

    #[test]
    fn a_node_that_has_restarted_does_not_run_the_job_again() {
        let now = Instant::now();
        let (mut sender, ..) = running(now);
        let mut restarted = start("b1", 3);
        assert_eq!(restarted.receive(&[sender.mail()], now), []);
        let events = sender.receive(&[restarted.mail()], now);
        assert!(matches!(events[..], [Event::Ended(_, 7, Err(_))]));
    }

    #[test]
    fn a_job_that_hangs_is_given_up_and_its_node_is_avoided_for_a_while() {
        let now = Instant::now();
        let (mut sender, receiver, _) = running(now);
        let events = sender.receive(&[receiver.mail()], now + JOB_TIMEOUT);
        assert!(matches!(events[..], [Event::Ended(_, 7, Err(_))]));
        assert_eq!(sender.capacity(|_| true), 0);
        sender.receive(&[receiver.mail()], now + JOB_TIMEOUT + AVOIDED_FOR);
        assert_eq!(sender.capacity(|_| true), 1);
    }
}
