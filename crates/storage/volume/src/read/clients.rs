//! Blocking connections to storage nodes, for a reader that outlives changes of membership and of addresses.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::time::Duration;

use link::{Client, LinkError, Party};
use types::NodeId;
use wire::version::EXTENSION_VERSION;
use wire::{Message, Refusal};

/// Longest wait for a connection.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);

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
        let client = match self.clients.entry(node) {
            Entry::Occupied(known) => known.into_mut(),
            Entry::Vacant(new) => {
                new.insert(Client::connect(node, address, &self.party, CONNECT_TIMEOUT)?)
            }
        };
        if matches!(message, Message::Chunk(_)) && client.version() < EXTENSION_VERSION {
            let refusal = Refusal::Version { ours: client.version(), theirs: EXTENSION_VERSION };
            return Ok(Message::Refused(refusal));
        }
        match client.set_timeout(timeout).and_then(|()| client.call(message)) {
            Ok(answer) => Ok(answer),
            Err(LinkError::Refused { refusal, .. }) => Ok(Message::Refused(refusal)),
            Err(error) => {
                self.clients.remove(&node);
                Err(error.into())
            }
        }
    }
}
