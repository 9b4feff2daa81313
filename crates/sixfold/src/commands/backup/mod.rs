//! `sixfold backup`: the state of backups, and restore drills.

pub(crate) mod args;
mod status;

use backup::Target;
use backup::restore::drill::drill;
use registry::Client;
use serde_json::json;

use super::restore::Planned;
use crate::output::print_result;
use crate::output::progress::progress;
use crate::system::engine::POSTGRES;
use crate::system::signals;
use args::{BackupCommand, VerifyArgs};

/// Runs a subcommand.
pub(crate) fn run(command: &BackupCommand) -> anyhow::Result<()> {
    match command {
        BackupCommand::Status(args) => status::run(args),
        BackupCommand::Verify(args) => verify(args),
    }
}

fn verify(args: &VerifyArgs) -> anyhow::Result<()> {
    let control = Client::new(&args.source.cluster.control_address()?);
    let Planned { bucket, plan } =
        Planned::new(&args.source.location()?, &args.volume, &Target::Latest)?;
    signals::install()?;
    let checked = drill(&bucket, &plan, POSTGRES, &control, &mut progress())?;
    let (name, lsn) = (&plan.index.name, plan.end.to_string());
    let (objects, pages) = (checked.objects, checked.pages);
    print_result(&match args.source.json {
        true => {
            let verified = json!({ "name": name, "lsn": lsn, "objects": objects, "pages": pages });
            format!("{:#}", json!({ "verified": verified }))
        }
        false => format!(
            "the backup of volume {name} is intact: checked {objects} objects, restored LSN {lsn}, read {pages} pages"
        ),
    })
}
