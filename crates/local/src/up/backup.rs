//! Backup in a development cluster: where it goes, and starting from one.

use admin::Terminal;
use admin::restore::{Method, Planned};
use anyhow::ensure;
use backup::bucket::{Hazards, Store};
use backup::{Location, Target, catalog};
use registry::Client;
use system::say;

use super::options::UpOptions;
use crate::directory::layout::Layout;
use crate::directory::names::{MAIN_VOLUME, OWN_BACKUP};
use crate::directory::saved::Saved;
use crate::directory::saved_duration::SavedDuration;

/// Checks the options against the buckets, before anything is created.
pub(crate) fn check(
    options: &UpOptions,
    before: Option<&Saved>,
) -> anyhow::Result<Option<Planned>> {
    if let Some(location) = options.backup.as_ref().and_then(Option::as_ref) {
        let cluster = before.and_then(|saved| saved.cluster.as_ref()?.parse().ok());
        let is_known = before.is_some_and(|saved| saved.backup == Some(location.to_string()));
        let is_absent = matches!(location, Location::Directory(path) if !path.exists());
        // A bucket that is down must not keep an existing cluster from starting.
        if !is_known && !is_absent {
            let bucket = Store::open(location)?;
            catalog::check_owner(&bucket, cluster)?;
            for warning in Hazards::check(&bucket)? {
                say(&format!("warning: {warning}"));
            }
        }
    }
    let Some(from) = &options.restore_from else { return Ok(None) };
    let volume = options.restore_volume.as_deref().unwrap_or(MAIN_VOLUME);
    Planned::new(
        None,
        from,
        volume,
        options.restore_target.as_ref().unwrap_or(&Target::Latest),
        &Terminal,
    )
    .map(Some)
}

/// Applies the options. A new cluster backs up into its own directory.
pub(crate) fn configure(options: &UpOptions, saved: &mut Saved, is_new: bool) {
    match &options.backup {
        Some(given) => saved.backup = given.as_ref().map(Location::to_string),
        None if is_new => saved.backup = Some(OWN_BACKUP.to_owned()),
        None => {}
    }
    saved.backup_retention = options.backup_retention.map(SavedDuration).or(saved.backup_retention);
}

/// Creates a new backup's directory, which commands need before the first upload. One that has gone is not replaced.
pub(crate) fn create_directory(layout: &Layout, saved: &Saved) -> anyhow::Result<()> {
    match saved.backup_url(layout).and_then(|url| url.parse().ok()) {
        Some(location @ Location::Directory(_)) => Store::create(&location).map(drop),
        _ => Ok(()),
    }
}

/// Creates the cluster's volume from a backup.
pub(crate) fn restore(planned: &Planned, saved: &Saved) -> anyhow::Result<()> {
    let control = Client::new(saved.control());
    ensure!(
        control.volumes()?.iter().all(|volume| volume.name != MAIN_VOLUME),
        "this cluster already has a database; omit --restore-from to start it, or choose another --dir"
    );
    planned.run(&control, MAIN_VOLUME, Method::Automatic, &Terminal)?;
    say(&planned.summary(MAIN_VOLUME));
    Ok(())
}
