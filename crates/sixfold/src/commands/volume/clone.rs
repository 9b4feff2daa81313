//! `sixfold volume clone`.

use admin::operation::{self, CloneVolume};
use admin::volumes::{Files, find};
use admin::{FrontEnd, Terminal};
use anyhow::Context as _;
use input::size;
use serde_json::json;
use system::signals;

use super::args::CloneArgs;
use super::client;
use crate::output::print_either;

pub(super) fn run(args: &CloneArgs) -> anyhow::Result<()> {
    let control = client(&args.to)?;
    let source = find(&control, &args.source)?;
    let note = admin::engines::restore_note(&control.volume_with_engine(source.id)?.engine);
    signals::install()?;
    let request = CloneVolume { source: source.id };
    let (cloned, outcome) =
        operation::perform(&FrontEnd::command(&control), &args.new, &request, &Terminal);
    outcome?;
    let cloned = cloned.context("another process has finished the clone")?;
    let (volume, files) = (&cloned.volume, Files::of(&cloned.volume)?);
    let note = note
        + "\n"
        + &crate::output::serve_advice(&volume.name)
        + &admin::volumes::copy_note(&control, volume);
    let missing: Vec<String> = cloned.missing.iter().map(ToString::to_string).collect();
    let json = json!({ "cloned": {
        "name": volume.name,
        "id": volume.id.to_string(),
        "source_id": source.id.to_string(),
        "lsn": cloned.end.to_string(),
        "shared_bytes": files.shared_bytes,
        "private_bytes": files.private_bytes,
        "missing_nodes": missing,
    }});
    print_either(args.to.json, &json, || {
        let (shared, private) =
            (size::format(files.shared_bytes), size::format(files.private_bytes));
        let note = note + &admin::settings::left_out_note(&control, volume);
        let rebuilt = match missing.is_empty() {
            true => String::new(),
            false => {
                format!("\nCopies on {} will be rebuilt from their peers.", missing.join(", "))
            }
        };
        format!(
            "cloned volume {} to {} at LSN {}: {shared} shared, {private} private{note}{rebuilt}",
            source.name, volume.name, cloned.end
        )
    })
}
