//! The other regions of a cluster, and which of them a change of its keys concerns.
//!
//! A region may have keys of its own. If its nodes use one of this cluster's, it may read the same key file or run the
//! same key command, and so must be ready before a key is retired.

use anyhow::{Context as _, bail};
use registry::{Client, TopologyWithKeys};
use serde::Serialize;
use system::say;

use super::steps::is_in_use;

/// Another region.
#[derive(Clone, Debug)]
pub(super) struct Region {
    pub name: String,
    pub control: Client,
    /// Whether this cluster is the primary of one of its global databases.
    is_secondary: bool,
}

/// How another region encrypts.
#[derive(Debug, Serialize)]
#[non_exhaustive]
pub struct RegionKeys {
    /// The region.
    pub name: String,
    /// The master keys that open any of its nodes.
    pub master_keys: Vec<String>,
    /// `encrypted`, `encrypting older page files`, `not encrypted` or `unreachable`.
    pub state: &'static str,
}

impl Region {
    pub fn new(name: &str, control: &str) -> Region {
        Region { name: name.to_owned(), control: Client::new(control), is_secondary: false }
    }

    /// The other members of this cluster's global databases.
    pub fn all(control: &Client) -> anyhow::Result<Vec<Region>> {
        let views = match control.globals() {
            // A control plane from before global databases.
            Err(error) if error.code() == Some(registry::ProblemCode::NotFound) => Vec::new(),
            answer => answer?,
        };
        let mut all = std::collections::BTreeMap::new();
        for view in views {
            for member in view.config.regions.iter().filter(|member| member.name != view.region) {
                let new = || Region::new(&member.name, &member.control);
                all.entry(member.cluster).or_insert_with(new).is_secondary |= view.is_primary();
            }
        }
        Ok(all.into_values().collect())
    }

    pub fn keys(&self) -> anyhow::Result<RegionKeys> {
        let found = self.control.topology_with_keys();
        let found = found.with_context(|| format!("region {} is unreachable", self.name))?;
        Ok(summarize(&self.name, &found))
    }

    /// The same, also of a region that does not answer.
    pub fn describe(&self) -> RegionKeys {
        let (name, master_keys) = (self.name.clone(), Vec::new());
        self.keys().unwrap_or(RegionKeys { name, master_keys, state: "unreachable" })
    }
}

const NOT_ENCRYPTED: &str = "not encrypted";

fn summarize(name: &str, found: &TopologyWithKeys) -> RegionKeys {
    let nodes = found.topology.nodes.iter().filter(|node| is_in_use(node));
    let report = |node: &registry::NodeInfo| found.encryption.get(node.name.as_str()).cloned();
    let reports: Vec<_> = nodes.map(|node| report(node).unwrap_or_default()).collect();
    let mut master_keys = Vec::new();
    for id in reports.iter().flat_map(|report| &report.master_keys) {
        if !master_keys.contains(id) {
            master_keys.push(id.clone());
        }
    }
    let state = if reports.iter().any(|report| report.master_keys.is_empty()) {
        NOT_ENCRYPTED
    } else if reports.iter().any(|report| report.has_unencrypted_files) {
        "encrypting older page files"
    } else {
        "encrypted"
    };
    RegionKeys { name: name.to_owned(), master_keys, state }
}

/// Refuses to encrypt a primary whose secondaries would go on storing its data in the clear.
pub(super) fn check_secondaries_encrypt(control: &Client) -> anyhow::Result<()> {
    for region in Region::all(control)?.iter().filter(|region| region.is_secondary) {
        let RegionKeys { name, state, .. } = region.describe();
        if matches!(state, NOT_ENCRYPTED | "unreachable") {
            bail!(
                "region {name} has a copy of this region's data and is {state}, so nothing was \
                 changed; run `sixfold key enable` there first, or add --this-region-only"
            );
        }
    }
    Ok(())
}

/// Names the regions that still use a key which this installation has retired. Each has a key file of its own.
pub(super) fn warn_of_retired(control: &Client, retired: &[String]) {
    for region in Region::all(control).unwrap_or_default() {
        let RegionKeys { name, master_keys, .. } = region.describe();
        if let Some(id) = master_keys.iter().find(|id| retired.contains(id)) {
            say(&format!(
                "warning: region {name} still uses master key {id}; keep your copy of it until you \
                 have run `sixfold key rotate` there"
            ));
        }
    }
}
