//! Keeps an encrypted cluster from gaining a node with no master key or a wrong one. The first would
//! store data in the clear, and neither could copy a segment from its peers.

use std::collections::BTreeSet;

use registry::{Duty, NodeEncryption, NodeRegistration, Problem, ProblemCode, TopologyWithKeys};

use crate::error::problem;
use crate::store::state::{Change, State};

/// More than a node can be configured with.
const KEYS_MAX: usize = 16;
const ID_DIGITS: usize = 16;

/// Checks a node's report. Only a node without a store can be refused: one that has a store has checked
/// its keys against that, and may know more than the records do.
pub(crate) fn admit(
    state: &State,
    node: &NodeRegistration,
    reported: Option<&NodeEncryption>,
) -> Result<(), Problem> {
    let own = reported.map_or(&[][..], |reported| &reported.master_keys);
    let is_id = |id: &String| id.len() == ID_DIGITS && id.bytes().all(|c| c.is_ascii_hexdigit());
    if own.len() > KEYS_MAX || !own.iter().all(is_id) {
        return Err(problem(ProblemCode::Invalid, "`master_keys` is not a list of key ids"));
    }
    if node.cluster.is_some() {
        return Ok(());
    }
    let others = state.nodes.values().filter(|other| other.name != node.name);
    let in_use: BTreeSet<&str> =
        others.flat_map(|other| &other.encryption.master_keys).map(String::as_str).collect();
    if in_use.is_empty() || own.iter().any(|id| in_use.contains(id.as_str())) {
        return Ok(());
    }
    let has = match own {
        [] => "no master key".to_owned(),
        _ => format!("the wrong master key ({})", own.join(", ")),
    };
    let message = format!(
        "node {} has {has}, but this cluster is encrypted with key {}; start it with the other \
         nodes' --master-key-file or --master-key-command",
        node.name,
        Vec::from_iter(in_use).join(" or ")
    );
    Err(problem(ProblemCode::Mismatch, message))
}

/// Whether every node that is not lost encrypts.
pub(crate) fn is_complete(state: &State) -> bool {
    let mut nodes = state.nodes.values().filter(|node| node.duty != Duty::Lost).peekable();
    nodes.peek().is_some() && nodes.all(|node| !node.encryption.master_keys.is_empty())
}

/// Refuses a new region that would store an encrypted database in the clear (rule C57).
pub(crate) fn admit_region(
    state: &State,
    region: &str,
    theirs: &TopologyWithKeys,
) -> Result<(), Problem> {
    let is_encrypted = state.nodes.values().any(|node| !node.encryption.master_keys.is_empty());
    let has_key = |name: &str| {
        theirs.encryption.get(name).is_some_and(|report| !report.master_keys.is_empty())
    };
    let mut nodes = theirs.topology.nodes.iter().filter(|node| node.duty != Duty::Lost);
    match nodes.find(|node| is_encrypted && !has_key(node.name.as_str())) {
        None => Ok(()),
        Some(node) => {
            let message = format!(
                "cannot add region {region}: the database is encrypted, but node {} there has no \
                 master key; run `sixfold key enable` in {region} first",
                node.name
            );
            Err(problem(ProblemCode::Invalid, message))
        }
    }
}

/// Records a registered node's report, if it is news.
pub(crate) fn record(
    state: &State,
    node: &NodeRegistration,
    reported: &NodeEncryption,
) -> Option<Change> {
    let mut record =
        state.nodes.get(&node.name).filter(|known| known.encryption != *reported)?.clone();
    record.encryption.clone_from(reported);
    Some(Change::Node(record))
}
