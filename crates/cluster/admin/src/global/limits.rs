//! The limits that all regions of a global database share: of its size, and of its RPO (rule O20).

use std::time::Duration;

use anyhow::{Context as _, bail};
use registry::{Client, GlobalChange, GlobalDatabase, GlobalView, LimitVolume, VolumeInfo};

use crate::{Progress, wait_for};

/// Regions hear of a change within a second or two.
const SPREADS_WITHIN: Duration = Duration::from_secs(20);

/// Sets a volume's size limit, and that of every other region if it belongs to a global database. It is refused while one
/// of them is unreachable, unless `skip_unreachable`: such a region gets the limit when it returns.
pub fn set_size_limit(
    control: &Client,
    volume: &VolumeInfo,
    limit_bytes: Option<u64>,
    skip_unreachable: bool,
    progress: &dyn Progress,
) -> anyhow::Result<()> {
    let request = LimitVolume { limit_bytes };
    let Some(own) = control.global_of(volume.id, None)? else {
        return Ok(control.limit_volume(volume.id, &request).map(drop)?);
    };
    let database = GlobalDatabase::new(vec![control.clone()], &own.config.id);
    let (primary, view) = database.primary().context(
        "only the primary region can set the limit of a global database, so nothing was changed",
    )?;
    if !skip_unreachable && let Some(away) = unreachable_region(&database, &view) {
        bail!(
            "region {0} is unreachable and would keep the old limit, so nothing was changed; bring \
             it back, or add --skip-unreachable and {0} gets the limit when it returns",
            away
        );
    }
    let id = view.status(&view.region).and_then(|own| own.volume);
    primary.limit_volume(id.context("the primary region has no volume")?, &request)?;
    wait_for_regions(&database, &view, progress, |control, theirs| {
        let id = theirs.status(&theirs.region).and_then(|own| own.volume);
        let volume = id.map(|id| control.volume(id)).transpose()?;
        Ok(volume.is_some_and(|volume| volume.limit_bytes == limit_bytes))
    })
}

/// Another region that does not answer now. The primary takes some seconds to notice that by itself.
pub(crate) fn unreachable_region<'a>(
    database: &GlobalDatabase,
    view: &'a GlobalView,
) -> Option<&'a str> {
    let mut others = view.regions.iter().filter(|region| region.name != view.region);
    let away =
        others.find(|region| !region.is_reachable() || database.region(&region.name).is_err());
    away.map(|region| region.name.as_str())
}

/// Sets or removes the RPO limit. An unreachable region does not prevent that, since it may be what holds commits back.
pub fn set_rpo_limit(
    database: &GlobalDatabase,
    limit_ms: Option<u64>,
    progress: &dyn Progress,
) -> anyhow::Result<GlobalView> {
    let view = database.change(&GlobalChange::RpoLimit { limit_ms })?;
    let has_limit = |_: &Client, theirs: &GlobalView| Ok(theirs.config.rpo_limit_ms == limit_ms);
    wait_for_regions(database, &view, progress, has_limit).map(|()| view)
}

/// Waits until each secondary that the primary reaches has a new limit, and names the others.
fn wait_for_regions(
    database: &GlobalDatabase,
    primary: &GlobalView,
    progress: &dyn Progress,
    has_limit: impl Fn(&Client, &GlobalView) -> anyhow::Result<bool>,
) -> anyhow::Result<()> {
    for region in primary.regions.iter().filter(|region| region.name != primary.region) {
        let name = &region.name;
        let Some((control, _)) =
            region.is_reachable().then(|| database.region(name).ok()).flatten()
        else {
            progress.say(&format!(
                "warning: region {name} is unreachable; it gets the limit when it hears from {}",
                primary.region
            ));
            continue;
        };
        let waited = wait_for(SPREADS_WITHIN, progress, || {
            let theirs = control.global(&primary.config.id, None)?;
            let is_done = theirs.map_or(Ok(true), |theirs| has_limit(&control, &theirs))?;
            Ok((!is_done).then(|| format!("region {name} still has the old limit")))
        });
        waited.with_context(|| {
            format!(
                "the limit is set in {}, but not in {name}; if that runs 0.2.0, upgrade it and run \
                 this command again",
                primary.region
            )
        })?;
    }
    Ok(())
}
