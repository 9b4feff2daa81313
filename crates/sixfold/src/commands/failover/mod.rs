//! `sixfold failover`: promotes a replica in a planned switchover.

pub(crate) mod args;

use admin::{Switchover, Terminal, switch_over_with};
use engine::instance_name;
use registry::Client;
use serde_json::json;

use crate::commands::status::stopped;
use crate::output::print_result;
use args::FailoverArgs;

/// Does what was asked.
pub(crate) fn run(args: &FailoverArgs) -> anyhow::Result<()> {
    let client = Client::new(&args.of.cluster.control_address()?);
    let name = &*args.of.volume;
    let volume = admin::volumes::find_selected(&client, name)?;
    admin::operation::check_finished(&client, name)?;
    if let Some(state) = stopped(&client, name) {
        anyhow::bail!("{state}; run `sixfold cluster start {name}` first");
    }
    let done = switch_over_with(&client, &volume, args.target.clone(), args.force, &Terminal)?;
    if args.of.json {
        return print_result(&json!({ "failover": done }).to_string());
    }
    let Switchover { from, to, epoch, ms, .. } = done;
    let [from, to] = [from, to].map(|daemon| instance_name(&client, name, &daemon));
    print_result(&format!(
        "promoted {to} to writer of volume {name}, replacing {from} (epoch {epoch}, {ms} ms)"
    ))
}
