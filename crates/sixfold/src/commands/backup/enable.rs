//! `sixfold backup enable`: turns backup on in an installation, or changes its settings.

use input::duration;
use installation::maintenance::{BackupEnabled, enable_backup};
use serde_json::json;

use super::args::EnableArgs;
use crate::output::print_result;

pub(super) fn run(args: &EnableArgs) -> anyhow::Result<()> {
    let (control, location) = (args.to.cluster.deployment()?, &args.location);
    let BackupEnabled { retention, volumes, .. } =
        enable_backup(control.as_deref(), location, &args.settings.options(), args.may_move)?;
    if args.to.json {
        let volumes = volumes
            .iter()
            .map(|(name, time)| json!({ "name": name, "latest_time": time.to_string() }));
        let enabled = json!({
            "url": location.to_string(),
            "retention_seconds": retention.as_secs(),
            "volumes": volumes.collect::<Vec<_>>(),
        });
        return print_result(&format!("{enabled:#}"));
    }
    let mut text =
        format!("backups go to {location}, and are kept for {}\n", duration::in_days(retention));
    text.extend(
        volumes.iter().map(|(name, time)| format!("volume {name} is restorable up to {time}\n")),
    );
    print_result(&text)
}
