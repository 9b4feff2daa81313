//! Combines the options of `dev up` with those that the directory remembers.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use admin::engines::EngineRef;
use anyhow::{bail, ensure};
use system::privileges::{User, is_root};

use super::options::UpOptions;
use crate::directory::layout::Layout;
use crate::directory::names::REPLICAS;
use crate::directory::ports::random;
use crate::directory::saved::{FORMAT, Pending, Regions, Saved};
use crate::directory::saved_duration::{Milliseconds, SavedDuration};

pub(crate) const DEFAULT_PORT: u16 = 5432;
/// A path longer than this leaves no room for PostgreSQL's socket below it (the system's limit is 107).
const INSTANCES_PATH_MAX: usize = 64;

impl Saved {
    /// Options for a run: those given, else those of the last run, else the defaults.
    pub(crate) fn merge(
        layout: &Layout,
        before: Option<Saved>,
        port: Option<u16>,
        replicas: Option<u8>,
        given: &UpOptions,
    ) -> anyhow::Result<Saved> {
        let mut saved = match before {
            Some(saved) => saved,
            None => Saved {
                format: FORMAT,
                version: String::new(),
                engine: EngineRef::default(),
                port: DEFAULT_PORT,
                addresses: BTreeMap::new(),
                http: BTreeMap::new(),
                instances: instances_dir(layout)?,
                group_size: given.group_size,
                cache_size: None,
                cache_limit: None,
                write_forwarding: false,
                az_latency: Milliseconds::default(),
                spares: false,
                replace_after: None,
                replace_slow_after: None,
                replicas: BTreeMap::new(),
                through: BTreeMap::new(),
                settings: BTreeMap::new(),
                master_key: None,
                locale: BTreeMap::new(),
                regions: Regions::default(),
                cluster: None,
                backup: None,
                backup_retention: None,
                served: BTreeMap::new(),
                tls: false,
                secure: false,
                api: None,
                main_id: None,
                pending: Pending::default(),
                failed_writer: None,
            },
        };
        if given.group_size.is_some() && given.group_size != saved.group_size {
            bail!(
                "the group size is fixed when the database is created (here {}); omit --group-size, or choose another --dir",
                saved
                    .group_size
                    .map_or_else(|| "10GB".to_owned(), |bytes| format!("{bytes} bytes"))
            );
        }
        env!("CARGO_PKG_VERSION").clone_into(&mut saved.version);
        saved.port = port.unwrap_or(saved.port);
        if let Some(count) = replicas {
            let names = REPLICAS.iter().take(count.into());
            let port = |name: &str| saved.replicas.get(name).copied().unwrap_or(0);
            saved.replicas = names.map(|name| ((*name).to_owned(), port(name))).collect();
        }
        saved.spares |= given.spares;
        saved.replace_after = given.replace_after.map(SavedDuration).or(saved.replace_after);
        saved.replace_slow_after =
            given.replace_slow_after.map(SavedDuration).or(saved.replace_slow_after);
        saved.through.extend(given.through.iter().cloned());
        saved.cache_size = given.cache_size.or(saved.cache_size);
        saved.cache_limit = given.launch.cache_limit.or(saved.cache_limit);
        saved.write_forwarding = given.write_forwarding.unwrap_or(saved.write_forwarding);
        saved.az_latency = given.az_latency.map_or(saved.az_latency, SavedDuration);
        saved.settings.extend(given.launch.parameters.iter().cloned());
        saved.pending.settings.extend(given.launch.parameters.iter().map(|(name, _)| name.clone()));
        saved.pending.write_forwarding |= given.write_forwarding.is_some();
        saved.pending.replicas |= replicas.is_some();
        Ok(saved)
    }
}

/// Where instances go: in the cluster's directory, unless PostgreSQL's user cannot get there (a
/// clone under /root) or the path is too long for its socket, or is not the UTF-8 that `dev.json` needs.
/// They are only a cache.
fn instances_dir(layout: &Layout) -> anyhow::Result<PathBuf> {
    let inside = layout.dir.join("instances");
    let reachable = if is_root() { User::find("postgres")?.reaches(&layout.dir) } else { true };
    if reachable && inside.to_str().is_some_and(|path| path.len() <= INSTANCES_PATH_MAX) {
        return Ok(inside);
    }
    let name = format!("sixfold-{:04x}{:04x}{:04x}", random()?, random()?, random()?);
    Ok(Path::new("/var/tmp").join(name))
}

/// The engine that was given, else that of the last run; it cannot change.
pub(crate) fn choose_engine(
    options: &UpOptions,
    before: Option<&Saved>,
) -> anyhow::Result<EngineRef> {
    let Some(before) = before else { return Ok(options.engine.unwrap_or_default()) };
    let name = before.engine.profile().title;
    ensure!(
        options.engine.is_none_or(|given| given == before.engine),
        "this directory holds a {name} cluster; omit --engine, or choose another --dir"
    );
    Ok(before.engine)
}

/// The port that was given, else the engine's usual one for a new cluster.
pub(crate) fn choose_port(options: &UpOptions, engine: EngineRef, is_new: bool) -> Option<u16> {
    options.port.or(is_new.then_some(engine.profile().port))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::directory::tests::{fresh, layout};

    #[test]
    fn options_given_win_and_the_others_stay_but_the_group_size_is_fixed() {
        let (_dir, layout) = layout();
        let latency = std::time::Duration::from_millis(3);
        let given = UpOptions { az_latency: Some(latency), ..UpOptions::default() };

        let merge = |given| Saved::merge(&layout, Some(fresh(&layout)), None, None, given);
        let merged = merge(&given).expect("fine");
        assert_eq!(
            (merged.port, merged.az_latency.0, merged.group_size),
            (6000, latency, Some(8 << 20))
        );
        let given = UpOptions { group_size: Some(1 << 30), ..UpOptions::default() };
        assert!(merge(&given).is_err());
    }
}
