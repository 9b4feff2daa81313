//! An export is a copy too. A stock server has no preload library to hold its workers, so settings do that (rule M20).

use std::path::PathBuf;

use compute::activation::{library_directory, may_start_workers};
use pgwal::Version;

use super::snapshot::Snapshot;
use crate::context::Context;
use crate::settings::Settings;

/// The file of `pg_subscription`, unless that has been rewritten.
const SUBSCRIPTIONS: &str = "global/6100";

/// Sets the limits to 0 that keep the export's subscriptions and extensions' workers from starting, if it has any.
pub(super) fn hold(context: &Context, snapshot: &Snapshot<'_>, settings: &mut Settings) {
    let is_empty = snapshot.pgdata.join(SUBSCRIPTIONS).metadata().is_ok_and(|file| file.len() == 0);
    if snapshot.origins() > 0 || !is_empty {
        switch_off(context, settings, "max_logical_replication_workers", "subscriptions");
    }
    let preloaded = settings.get("shared_preload_libraries").unwrap_or_default().split(',');
    let names = preloaded.map(|name| name.trim().trim_matches('"')).filter(|name| !name.is_empty());
    let libdir = libdir(context, snapshot.control.version());
    let search_path = settings.get("dynamic_library_path").unwrap_or("$libdir");
    let may_start = |name: &&str| {
        libdir.as_ref().is_none_or(|libdir| may_start_workers(name, libdir, search_path))
    };
    let starting: Vec<&str> = names.filter(may_start).collect();
    if !starting.is_empty() {
        let what = format!("the workers of {}, and parallel query,", starting.join(", "));
        switch_off(context, settings, "max_worker_processes", &what);
    }
}

fn switch_off(context: &Context, settings: &mut Settings, limit: &str, what: &str) {
    settings.altered.push((limit.to_owned(), "0".to_owned()));
    context.say(&format!(
        "{what} are off in the export; to start them, run ALTER SYSTEM RESET {limit} there and restart"
    ));
}

/// Where this host has the libraries of that version. An export does not need it to be installed.
fn libdir(context: &Context, version: Version) -> Option<PathBuf> {
    let bin = compute::server::programs::find(version, context.pg_bin.as_deref()).ok()?;
    library_directory(&bin)
}
