//! Asks storage nodes for their inventories: the addresses given, then every node that an answer or the old store names.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use input::plural;
use link::{Client, LinkError, Party};
use registry::Inventory;
use types::{ClusterId, NodeId};
use wire::{Message, Refusal, Speaker};

use crate::store::state::State;

/// Longest wait for each step with a node.
const TIMEOUT: Duration = Duration::from_secs(5);
/// Nodes asked at the same time.
const AT_ONCE: usize = 64;

/// What the nodes answered.
#[derive(Default)]
pub(super) struct Survey {
    /// One for each disk.
    pub inventories: Vec<Inventory>,
    /// Why an address gave no answer.
    pub failures: BTreeMap<String, String>,
}

/// An address, and the node expected there if the operator did not give it.
type Target = (String, Option<(ClusterId, NodeId)>);

pub(super) fn ask(addresses: &[String], old: Option<&State>, progress: &dyn Fn(&str)) -> Survey {
    let (mut survey, mut asked) = (Survey::default(), BTreeSet::new());
    let mut targets: Vec<Target> =
        addresses.iter().map(|address| (address.clone(), None)).collect();
    loop {
        targets.retain(|(address, _)| asked.insert(address.clone()));
        if targets.is_empty() {
            return survey;
        }
        progress(&format!("asking {}", plural(targets.len(), "storage node")));
        targets.chunks(AT_ONCE).for_each(|some| survey.ask_all(some));
        targets = survey.unheard(old);
    }
}

impl Survey {
    fn ask_all(&mut self, targets: &[Target]) {
        let answers = runtime::thread::map_in_parallel("survey", targets, inventory);
        for ((address, _), answer) in targets.iter().zip(answers) {
            let disk = |one: &Inventory| (one.node.name, one.node.incarnation);
            match answer {
                Ok(new) if self.inventories.iter().any(|one| disk(one) == disk(&new)) => {}
                Ok(new) => self.inventories.push(new),
                Err(why) => drop(self.failures.insert(address.clone(), why)),
            }
        }
    }

    /// Every known address of the nodes that have not answered.
    fn unheard(&self, old: Option<&State>) -> Vec<Target> {
        let mut named = BTreeSet::new();
        for one in &self.inventories {
            let Some(cluster) = one.node.cluster else { continue };
            for member in
                one.copies.iter().flat_map(|copy| copy.members.iter().chain(&copy.joining))
            {
                named.insert((cluster, member.node, &member.address));
            }
            for place in &one.metadata.segments {
                let members =
                    place.members.iter().chain(place.joining.iter().map(|one| &one.member));
                named.extend(members.map(|member| (cluster, member.node, &member.address)));
            }
        }
        if let Some(old) = old {
            named.extend(old.nodes.values().map(|node| (old.cluster, node.name, &node.address)));
        }
        named.retain(|(_, node, _)| self.inventories.iter().all(|one| one.node.name != *node));
        let target =
            |(cluster, node, address): (_, _, &String)| (address.clone(), Some((cluster, node)));
        named.into_iter().map(target).collect()
    }
}

fn inventory((address, expected): &Target) -> Result<Inventory, String> {
    let answer = connect(address, *expected).and_then(|mut node| node.call(&Message::AskInventory));
    match answer {
        Ok(Message::Inventory(json)) => {
            serde_json::from_slice(&json).map_err(|error| format!("unreadable inventory: {error}"))
        }
        Ok(_) => Err("unexpected reply".to_owned()),
        Err(LinkError::Refused { refusal: Refusal::Version { .. }, .. }) => {
            Err("the node runs an older version; upgrade and restart it".to_owned())
        }
        Err(error) => Err(error.to_string()),
    }
}

/// A node's handshake names its cluster and itself when either differs from what the client expects.
fn connect(address: &str, expected: Option<(ClusterId, NodeId)>) -> Result<Client, LinkError> {
    let attempt = |(cluster, node)| {
        let party = Party { cluster, from: Speaker::Control, az: None, az_latency: Duration::ZERO };
        Client::connect(node, address, &party, TIMEOUT)
    };
    if let Some(expected) = expected {
        return attempt(expected);
    }
    let anyone: NodeId = "unknown".parse().expect("a valid name");
    let cluster = match attempt((ClusterId(0), anyone)) {
        Err(LinkError::Refused { refusal: Refusal::Cluster { ours, .. }, .. }) => ours,
        other => return other,
    };
    match attempt((cluster, anyone)) {
        Err(LinkError::Stranger { found, .. }) => attempt((cluster, found)),
        other => other,
    }
}
