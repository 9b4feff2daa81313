//! Blocking requests to storage nodes, and scans of a key range: one node at a time, the next one when it
//! fails or is silent.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use anyhow::{Context as _, bail};
use bytes::Bytes;
use link::{Client, LinkError, Party};
use types::{Lsn, NodeId, PageKey, SegmentId};
use wire::{Message, Refusal};

use super::race::{Race, call};

/// Bytes asked for at once by a scan.
pub(crate) const SCAN_BYTES: u32 = 4 << 20;
/// Longest wait for members to repair the corruption that a request has met, and the pause between attempts.
const REPAIR_TIMEOUT: Duration = Duration::from_secs(60);
const REPAIR_POLL: Duration = Duration::from_millis(250);

/// Where and as of when to read.
#[derive(Debug, Clone)]
pub struct ReadAt {
    /// The segment.
    pub segment: SegmentId,
    /// Read point.
    pub read_point: Lsn,
    /// The group's last part at or below it.
    pub complete_to: Lsn,
    /// Members to ask, best first.
    pub readers: Vec<NodeId>,
}

/// See the module's description.
#[derive(Debug)]
pub struct NodeReader {
    party: Party,
    addresses: BTreeMap<NodeId, String>,
    clients: BTreeMap<NodeId, Client>,
}

impl NodeReader {
    /// A reader that knows where the nodes are.
    #[must_use]
    pub fn new(party: Party, addresses: BTreeMap<NodeId, String>) -> NodeReader {
        NodeReader { party, addresses, clients: BTreeMap::new() }
    }

    /// The members' answers to one request, in the order of their arrival.
    pub(super) fn race<'a>(&'a mut self, members: &[NodeId], message: &'a Message) -> Race<'a> {
        Race::new((&self.party, &self.addresses, &mut self.clients), members, message)
    }

    /// Asks the members in turn until one answers. One that is silent for a second does not hold up the next.
    /// If none answers and one has met corruption, this waits for its repair (rule D333).
    ///
    /// # Errors
    /// What each of them said, when none does.
    pub fn ask(&mut self, readers: &[NodeId], message: &Message) -> anyhow::Result<Message> {
        let mut deadline = None;
        loop {
            let mut reasons = Vec::new();
            let mut is_repairing = false;
            for (node, answer) in self.race(readers, message) {
                match answer {
                    Ok(answer) => return Ok(answer),
                    Err(error) => {
                        is_repairing |= is_corruption(&error);
                        reasons.push(format!("{node}: {error:#}"));
                    }
                }
            }
            let reasons = reasons.join("; ");
            if !is_repairing || deadline.is_some_and(|deadline| Instant::now() >= deadline) {
                bail!("no storage node answers ({reasons})");
            }
            if deadline.is_none() {
                tracing::warn!(reasons, "a read is waiting for storage nodes to repair corruption");
                deadline = Some(Instant::now() + REPAIR_TIMEOUT);
            }
            std::thread::sleep(REPAIR_POLL);
        }
    }

    /// Asks one member. A refusal is an error, too.
    ///
    /// # Errors
    /// When it does not answer, or refuses.
    pub fn ask_one(&mut self, node: NodeId, message: &Message) -> anyhow::Result<Message> {
        let address = self.addresses.get(&node).context("its address is not known")?;
        let client = self.clients.remove(&node);
        let (client, answer) = call(client, (node, address), &self.party, message)?;
        self.clients.insert(node, client);
        Ok(answer)
    }

    /// Reads the pages in `from..to` with their versions, in key order.
    ///
    /// # Errors
    /// When no member can serve it, or `take` says so.
    pub fn scan(
        &mut self,
        at: &ReadAt,
        (mut from, to): (PageKey, PageKey),
        take: &mut dyn FnMut(PageKey, Lsn, Bytes) -> anyhow::Result<()>,
    ) -> anyhow::Result<()> {
        loop {
            let message = Message::Scan {
                segment: at.segment,
                read_point: at.read_point,
                complete_to: at.complete_to,
                from,
                to,
                bytes_max: SCAN_BYTES,
            };
            let answer = self.ask(&at.readers, &message)?;
            let Message::Entries { entries, next } = answer else {
                bail!("a scan was answered by something else");
            };
            for (key, version, content) in entries {
                take(key, version, content)?;
            }
            match next {
                Some(next) if next > from => from = next,
                Some(next) => bail!("a scan from {from} wants to go on at {next}"),
                None => return Ok(()),
            }
        }
    }
}

fn is_corruption(error: &anyhow::Error) -> bool {
    matches!(error.downcast_ref().and_then(LinkError::refusal), Some(Refusal::Damaged(_)))
}
