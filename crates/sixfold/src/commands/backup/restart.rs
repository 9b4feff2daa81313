//! `sixfold backup restart`.

use admin::Terminal;
use registry::Client;
use serde_json::json;

use super::args::RestartArgs;
use crate::output::print_result;

pub(super) fn run(args: &RestartArgs) -> anyhow::Result<()> {
    let (control, volume) = (Client::new(&args.to.cluster.control_address()?), &*args.volume);
    let node = admin::backups::restart(&control, volume, &Terminal)?.node;
    print_result(&if args.to.json {
        format!("{:#}", json!({ "restarted": { "volume": volume, "node": node.to_string() } }))
    } else {
        format!(
            "node {node} is taking a new full copy of volume {volume}; see `sixfold backup status`"
        )
    })
}
