//! One blocking request to several members in turn, without waiting for one that is silent (rule D250).
//!
//! Each member is asked on a thread of its own. A slow one keeps its chance while the next is asked, so a request that
//! takes seconds everywhere still succeeds.

use std::collections::{BTreeMap, VecDeque};
use std::sync::mpsc::{Receiver, Sender, channel};
use std::time::Duration;

use anyhow::Context as _;
use link::{Client, Party};
use types::NodeId;
use wire::Message;

use super::late_nodes;

/// Longest wait for one answer.
const TIMEOUT: Duration = Duration::from_secs(5);
/// After this long without an answer, one more member is asked.
const NEXT_AFTER: Duration = Duration::from_secs(1);

type Addresses = BTreeMap<NodeId, String>;
type Outcome = (NodeId, anyhow::Result<(Client, Message)>);

/// The members' answers in the order of their arrival. A member is asked only while an answer is wanted.
pub(super) struct Race<'a> {
    party: &'a Party,
    addresses: &'a Addresses,
    /// The idle connections.
    clients: &'a mut BTreeMap<NodeId, Client>,
    message: &'a Message,
    unasked: VecDeque<NodeId>,
    pending: Vec<NodeId>,
    sender: Sender<Outcome>,
    outcomes: Receiver<Outcome>,
}

impl<'a> Race<'a> {
    pub(super) fn new(
        (party, addresses, clients): (&'a Party, &'a Addresses, &'a mut BTreeMap<NodeId, Client>),
        members: &[NodeId],
        message: &'a Message,
    ) -> Self {
        let is_late =
            |node: &NodeId| addresses.get(node).is_some_and(|at| late_nodes::contains(at));
        let mut unasked = members.to_vec();
        unasked.sort_by_cached_key(is_late);
        let (unasked, pending) = (unasked.into(), Vec::new());
        let (sender, outcomes) = channel();
        Race { party, addresses, clients, message, unasked, pending, sender, outcomes }
    }

    fn ask(&mut self, node: NodeId) -> anyhow::Result<()> {
        let address = self.addresses.get(&node).context("its address is not known")?.clone();
        let (client, party) = (self.clients.remove(&node), self.party.clone());
        let (message, sender) = (self.message.clone(), self.sender.clone());
        let work = move || {
            let outcome = call(client, (node, &address), &party, &message);
            sender.send((node, outcome)).ok(); // another member may have answered
        };
        let thread = std::thread::Builder::new().name("read".to_owned());
        thread.spawn(work).context("cannot start a thread")?;
        self.pending.push(node);
        Ok(())
    }

    fn finish(&mut self, (node, outcome): Outcome) -> (NodeId, anyhow::Result<Message>) {
        self.pending.retain(|other| *other != node);
        let answer = outcome.map(|(client, answer)| {
            self.clients.insert(node, client);
            if let Some(address) = self.addresses.get(&node) {
                late_nodes::forget(address);
            }
            answer
        });
        (node, answer)
    }
}

impl Iterator for Race<'_> {
    type Item = (NodeId, anyhow::Result<Message>);

    fn next(&mut self) -> Option<Self::Item> {
        loop {
            // That many members are in two zones at least. If all are silent, the request is slow, not a host.
            if !quorum::blocks_writes(self.pending.len())
                && let Some(node) = self.unasked.pop_front()
                && let Err(error) = self.ask(node)
            {
                return Some((node, Err(error)));
            }
            if self.pending.is_empty() {
                return None;
            }
            if let Ok(outcome) = self.outcomes.recv_timeout(NEXT_AFTER) {
                return Some(self.finish(outcome));
            }
            let silent = self.pending.iter().filter_map(|node| self.addresses.get(node));
            silent.for_each(|address| late_nodes::note(address));
        }
    }
}

/// One request, over a new connection unless there is one. After an error the connection is closed.
pub(super) fn call(
    client: Option<Client>,
    (node, address): (NodeId, &str),
    party: &Party,
    message: &Message,
) -> anyhow::Result<(Client, Message)> {
    let mut client = client.map_or_else(|| Client::connect(node, address, party, TIMEOUT), Ok)?;
    let answer = client.call(message)?;
    Ok((client, answer))
}
