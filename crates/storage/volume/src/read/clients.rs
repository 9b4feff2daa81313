//! Blocking connections to storage nodes, for a reader that outlives changes of membership and of addresses.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::time::{Duration, Instant};

use link::{Client, LinkError, Party};
use types::NodeId;
use wire::version::EXTENSION_VERSION;
use wire::{Message, Refusal};

/// Longest wait for a connection.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
/// The wait for an answer when an earlier one has used up the time.
const LAST_LOOK: Duration = Duration::from_millis(1);

/// One connection to each node, made when it is first needed and again after it has failed.
#[derive(Debug)]
pub struct NodeClients {
    party: Party,
    clients: BTreeMap<NodeId, Client>,
}

impl NodeClients {
    /// Connects as `party`.
    #[must_use]
    pub fn new(party: Party) -> NodeClients {
        NodeClients { party, clients: BTreeMap::new() }
    }

    /// A node's answer, which may be [`Message::Refused`].
    ///
    /// # Errors
    /// When the node cannot be reached, or does not answer within `timeout`.
    pub fn ask(
        &mut self,
        node: NodeId,
        address: &str,
        message: &Message,
        timeout: Duration,
    ) -> anyhow::Result<Message> {
        let sent = self.send(node, address, message, timeout);
        self.answer(node, sent, timeout)
    }

    /// [`NodeClients::ask`] for different nodes at once. Those that do not answer share one wait.
    #[doc(hidden)]
    pub fn ask_all(
        &mut self,
        requests: &[(NodeId, &str, &Message)],
        timeout: Duration,
    ) -> Vec<anyhow::Result<Message>> {
        let send = |(node, address, message): &(NodeId, &str, &Message)| {
            (*node, self.send(*node, address, message, timeout))
        };
        let sent: Vec<_> = requests.iter().map(send).collect();
        let begun = Instant::now();
        let left = || timeout.saturating_sub(begun.elapsed()).max(LAST_LOOK);
        sent.into_iter().map(|(node, sent)| self.answer(node, sent, left())).collect()
    }

    /// Returns the request's number.
    fn send(
        &mut self,
        node: NodeId,
        address: &str,
        message: &Message,
        timeout: Duration,
    ) -> Result<u64, LinkError> {
        let client = match self.clients.entry(node) {
            Entry::Occupied(known) => known.into_mut(),
            Entry::Vacant(new) => {
                new.insert(Client::connect(node, address, &self.party, CONNECT_TIMEOUT)?)
            }
        };
        if matches!(message, Message::Chunk(_)) && client.version() < EXTENSION_VERSION {
            let refusal = Refusal::Version { ours: client.version(), theirs: EXTENSION_VERSION };
            return Err(LinkError::Refused { peer: node.to_string(), refusal });
        }
        client.set_timeout(timeout)?;
        client.send(message)
    }

    fn answer(
        &mut self,
        node: NodeId,
        sent: Result<u64, LinkError>,
        timeout: Duration,
    ) -> anyhow::Result<Message> {
        // A refused connection is an error, not an answer.
        let Some(client) = self.clients.get_mut(&node) else {
            return Err(sent.expect_err("a request was sent without a connection").into());
        };
        match sent
            .and_then(|sent| client.set_timeout(timeout).and_then(|()| client.answer_to(sent)))
        {
            Ok(answer) => Ok(answer),
            Err(LinkError::Refused { refusal, .. }) => Ok(Message::Refused(refusal)),
            Err(error) => {
                self.clients.remove(&node);
                Err(error.into())
            }
        }
    }
}
