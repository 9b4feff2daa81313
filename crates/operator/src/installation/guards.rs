//! Which values would strand what the installation holds, and what to do instead (rule K9).

use std::collections::{BTreeMap, BTreeSet};

use registry::EngineVersion;
use serde::Serialize;

use super::holdings::{BACKUP, BACKUP_CLAIM, Holdings, RELEASE, STORE, running};
use crate::api::{Condition, Kubernetes, ObjectExt as _, refusal};
use crate::config::{Config, Values};
use crate::names::{ZONE, is_newer};

/// Published in the `Installation`, where the API server reads it.
#[derive(Debug, Serialize)]
pub struct Guard {
    name: &'static str,
    held: String,
    message: String,
}

pub fn refused(why: impl Into<String>) -> Condition {
    refusal("ChangeRefused", why)
}

fn too_old(release: &str) -> String {
    format!(
        "the data has the formats of Sixfold {release}, which an earlier release cannot open; use the chart and the image of {release} or later"
    )
}

pub fn of(holdings: &Holdings) -> Vec<Guard> {
    let guard = |name, held: Option<&str>, message: fn(&str) -> String| {
        held.map(|held| Guard { name, held: held.to_owned(), message: message(held) })
    };
    let all = [
        guard("release", holdings.release.as_deref(), too_old),
        guard("encryption", holdings.master_keys.first().map(|_| "on"), |_| {
            "the data is encrypted, so encryption.keySecret must stay set; put it back into the values".to_owned()
        }),
        guard(BACKUP, holdings.backup.as_deref(), |url| {
            format!(
                "these values would turn backup off or move it from {url}, and earlier times could no longer be restored; put the backup's values back, or if you mean it, set backup.movedFrom={url} or backup.url=off"
            )
        }),
        guard(BACKUP_CLAIM, holdings.backup_claim.as_deref(), |claim| {
            format!(
                "the backup is on the claim {claim}; put backup.claim back, or if you mean it, set backup.movedFrom={claim}"
            )
        }),
        guard(STORE, holdings.store.as_deref(), |store| {
            format!(
                "the control store cannot move to another etcd or prefix (it is: {store}); put etcd.external back as it was"
            )
        }),
        guard("cert-manager", holdings.has_cert_manager.then_some("on"), |_| {
            "without certificates.certManager, all CAs would change at once; put it back into the values".to_owned()
        }),
        guard("zones", holdings.zones.as_deref(), |zones| {
            format!(
                "the storage volumes are in the zones {zones}; name those in `zones`, in that order, or leave it empty"
            )
        }),
    ];
    all.into_iter().flatten().collect()
}

/// What can be told from the values alone.
pub fn check_values(values: &Values, holdings: &Holdings) -> Result<(), Condition> {
    let broken = of(holdings).into_iter().find(|guard| !values.accepts(guard.name, &guard.held));
    broken.map_or(Ok(()), |guard| Err(refused(guard.message)))
}

/// Also what only a pod with these values can tell: this process has their image and their Secrets.
pub fn check_own(config: &Config, api: &Kubernetes, holdings: &Holdings) -> Result<(), Condition> {
    if let Some(stored) = holdings.release.as_ref().filter(|stored| is_newer(stored, RELEASE)) {
        return Err(refused(too_old(stored)));
    }
    check_values(&config.values, holdings)?;
    if let Some(source) = encryption::configured() {
        let keys = source.load().map_err(|why| {
            refused(format!("encryption.keySecret has no usable master.key: {why}"))
        })?;
        check_keys(&Vec::from_iter(keys.ids().iter().map(ToString::to_string)), holdings)?;
    }
    let key = &config.topology_key;
    let storage = running(api, &config.namespace, "storage");
    let places =
        storage.iter().map(|pod| (pod.label(ZONE).unwrap_or_default(), pod.node_label(key)));
    if !key.is_empty() && !are_apart(places) {
        return Err(refused(format!(
            "the node label {key} does not separate the storage pods' three zones, so they could not be scheduled beside their volumes; put topologyKey back"
        )));
    }
    Ok(())
}

/// It runs each of the image's servers.
pub fn check_engines(holdings: &Holdings) -> Result<(), Condition> {
    check_installed(admin::engines::all().flat_map(|engine| engine.installed()), holdings)
}

fn check_installed(
    installed: impl Iterator<Item = EngineVersion>,
    holdings: &Holdings,
) -> Result<(), Condition> {
    let installed = BTreeSet::from_iter(installed.map(|engine| engine.audit_name()));
    holdings.engines.difference(&installed).next().map_or(Ok(()), |engine| {
        Err(refused(format!("the image lacks {engine}, which a cluster runs; use an image that has it, or upgrade that cluster first")))
    })
}

fn check_keys(given: &[String], holdings: &Holdings) -> Result<(), Condition> {
    let locked =
        holdings.master_keys.iter().find(|needed| !needed.iter().any(|id| given.contains(id)));
    locked.map_or(Ok(()), |needed| {
        Err(refused(format!(
            "the data is encrypted with master key {}, and encryption.keySecret has {}; name the earlier Secret again, or add the old key to this one, on a line below the new one",
            needed.join(" or "),
            given.join(", ")
        )))
    })
}

/// Whether each zone is in one place, which no other zone is in.
fn are_apart<'a>(pods: impl Iterator<Item = (&'a str, Option<&'a str>)>) -> bool {
    let pairs = BTreeSet::from_iter(pods);
    let by_zone = BTreeMap::from_iter(pairs.iter().copied());
    BTreeSet::from_iter(by_zone.values().flatten()).len() == pairs.len()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn engines_are_recognised_as_the_last_release_has_stored_them() {
        let engines = ["PostgreSQL 15", "mysql 10.11"].map(str::to_owned).into();
        let holdings = Holdings { engines, ..Holdings::default() };
        let installed = [EngineVersion::default(), EngineVersion::new("mysql", "10.11")];
        assert!(check_installed(installed.iter().cloned(), &holdings).is_ok());
        assert!(check_installed(installed.into_iter().take(1), &holdings).is_err());
    }

    #[test]
    fn the_keys_must_open_every_node() {
        let list = |ids: &str| Vec::from_iter(ids.split(' ').map(str::to_owned));
        let rotating =
            Holdings { master_keys: [list("new old"), list("old")].into(), ..Holdings::default() };
        let opens = |ids| check_keys(&list(ids), &rotating).is_ok();
        assert_eq!(["new old", "old", "new", "other"].map(opens), [true, true, false, false]);
    }

    #[test]
    fn a_topology_must_keep_each_zone_together_and_apart_from_the_others() {
        let fits = |places: [&'static str; 3]| {
            are_apart(
                ["a", "a", "b"]
                    .into_iter()
                    .zip(places.map(|place| Some(place).filter(|place| !place.is_empty()))),
            )
        };
        let all = [["x", "x", "y"], ["x", "z", "y"], ["x", "x", "x"], ["x", "x", ""]];
        assert_eq!(all.map(fits), [true, false, false, false]);
    }

    #[test]
    fn releases_are_compared_as_numbers() {
        assert!(is_newer("0.10", "0.4") && is_newer("1.0", "0.10") && !is_newer("0.4", "0.4"));
    }
}
