//! On three nodes, and with many clusters. `make test-kubernetes` runs these.

mod databases;
mod fleet;
mod gitops;
mod helm;
mod mysql;
mod observers;

use anyhow::{Context as _, Result};
use tests::cluster::kubernetes::Nodes;
use tests::cluster::sixfold_binary;

use super::refused;
use crate::upgrade::Release;

const SIXFOLD: &str = "kubectl -n sixfold exec deploy/sixfold-api -- sixfold";
const CHART: &str = "deploy/kubernetes/chart";
/// The last release's.
const LAST_CHART: &str = r#""$SIXFOLD_RELEASE_SOURCE/deploy/kubernetes/chart""#;
/// The latest release with other stored formats, to which an installation cannot go back.
const OLD_RELEASE: Release = Release::V0_3;
const OLD_CHART: &str = r#""$SIXFOLD_RELEASE_0_3_SOURCE/deploy/kubernetes/chart""#;

type Step = (&'static str, fn(&Nodes) -> Result<()>);

/// With this image and those of these releases.
fn start(releases: &[Release]) -> Result<Nodes> {
    let nodes = Nodes::start(sixfold_binary().parent().context("a directory")?)?;
    for release in releases {
        let binaries = release.binaries().context("run `make test-kubernetes`")?;
        nodes.load_from(&binaries, &release.to_string())?;
    }
    Ok(nodes)
}

/// Waits until the values that were applied last are in effect.
fn installed(nodes: &Nodes) -> Result<()> {
    nodes.sh(r"values=$(kubectl -n sixfold get deploy/sixfold-operator -o 'jsonpath={.metadata.annotations.sixfold\.io/values}')
        kubectl wait crd/installations.sixfold.io --for condition=Established
        for goal in create jsonpath={.status.revision}=$values condition=Reconciled; do
            kubectl -n sixfold wait sfi/sixfold --for $goal --timeout 8m
        done").map(drop)
}

/// Waits until every pod has this release's image.
fn upgraded(nodes: &Nodes) -> Result<()> {
    installed(nodes)?;
    let images = "kubectl get pods -A -o 'jsonpath={.items[*].spec.containers[*].image}' | xargs -n1 | sort -u";
    nodes.until(images, concat!("localhost/sixfold:", env!("CARGO_PKG_VERSION")))?;
    nodes.reconciled("shop")
}
