//! `sixfold export`: a data directory for a stock server. JSON field names are a contract.

pub(crate) mod args;

use admin::Terminal;
use admin::migration::{Exported, export};
use input::size;
use serde_json::json;

use crate::output::print_result;
use args::ExportArgs;

/// Exports a volume.
pub(crate) fn run(args: &ExportArgs) -> anyhow::Result<()> {
    let (context, name) = (args.migration.context(&args.of.cluster, None)?, &*args.of.volume);
    let Exported { directory, engine, lsn, bytes, note, .. } =
        export(&context, name, &args.to, &Terminal)?;
    let (server, version) = (engine.profile().server, &engine.version);
    if !args.of.json {
        return print_result(&format!(
            "exported volume {name} ({}) at LSN {lsn} to {}\n\
             Start {server} {version} on it. {note}",
            size::format(bytes),
            directory.display()
        ));
    }
    let exported = json!({ "exported": {
        "name": name,
        "directory": directory.to_string_lossy(),
        "engine_version": version,
        "lsn": lsn.to_string(),
        "bytes": bytes,
    }});
    print_result(&format!("{exported:#}"))
}
