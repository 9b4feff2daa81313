//! The options of `sixfold control recover`.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

use types::VolumeId;

use crate::EtcdConfig;

/// What to recover, and where to.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct Options {
    /// The control plane's directory. Required for the embedded store.
    pub dir: Option<PathBuf>,
    /// The store, if it is in etcd.
    pub etcd: Option<EtcdConfig>,
    /// Addresses of storage nodes. The nodes that they or the old store name are asked too.
    pub nodes: Vec<String>,
    /// Decide and report, but write nothing.
    pub dry_run: bool,
    /// Accept three answering members per group instead of four.
    pub read_quorum: bool,
    /// Names for volumes, in place of those that the nodes know or lack.
    pub names: BTreeMap<VolumeId, String>,
    /// The group size of volumes for which no node knows it.
    pub group_bytes: Option<u64>,
    /// Volumes to record as deleted. Their nodes remove them.
    pub delete: BTreeSet<VolumeId>,
}
