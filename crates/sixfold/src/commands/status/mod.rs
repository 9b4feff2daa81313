//! `sixfold status`: the cluster as an operator sees it, with parts of it down.
//!
//! Reading order: [`report`] (what is printed; field names are a contract), [`collect`] (asking the
//! control plane and the nodes), [`print`](mod@print) (for people).

pub(crate) mod args;
mod collect;
pub(crate) mod print;
mod report;

pub(crate) use collect::{Answers, ask_nodes};
pub(crate) use report::{Instance, Report};

use anyhow::Context as _;

use super::dev::layout::Layout;
use crate::cli::{ClusterArgs, VolumeArgs};
use crate::output::print_result;

/// The status of a volume.
pub(crate) fn look(cluster: &ClusterArgs, volume: &str) -> anyhow::Result<Report> {
    match cluster.deployment()? {
        Some(address) => collect::deployment(&address, volume),
        None => {
            let layout = Layout::new(&cluster.dir.dir)?;
            let saved = layout.require()?;
            Ok(collect::development(&layout, &saved, volume))
        }
    }
}

/// Prints the status.
pub(crate) fn run(args: &VolumeArgs) -> anyhow::Result<()> {
    let report = look(&args.cluster, &args.volume)?;
    let text = if args.json {
        serde_json::to_string_pretty(&report).context("a report is plain values")?
    } else {
        print::text(&report)
    };
    print_result(&text)
}
