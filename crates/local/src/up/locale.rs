//! PostgreSQL version, checksums, locale and encoding of a development cluster: free to change until its database exists.

use std::collections::BTreeMap;

use anyhow::{Context as _, bail};
use engine::LaunchOptions;
use registry::Client;

use crate::directory::names::MAIN_VOLUME;
use crate::directory::saved::Saved;
use crate::supervisor::parent::Supervisor;

/// The keys in `dev.json`; release 0.2.0 knows only the first.
const VERSION: &str = "pg-version";
const ANY_VERSION: &str = "engine-version";

/// The version that was asked for.
pub(crate) fn version(saved: &Saved) -> Option<&str> {
    saved.locale.get(VERSION).or(saved.locale.get(ANY_VERSION)).map(String::as_str)
}

/// The volume's own version counts, not the saved one: the volume may have been upgraded.
fn check_version(control: &Client, wanted: &str) -> anyhow::Result<()> {
    let volumes = control.volumes().context("cannot list the volumes")?;
    let Some(main) = volumes.iter().find(|volume| volume.name == MAIN_VOLUME) else {
        return Ok(());
    };
    let engine = control.volume_with_engine(main.id).context("cannot read the volume")?.engine;
    anyhow::ensure!(
        engine.version == wanted,
        "this cluster runs {engine}, not {wanted}; omit --{VERSION} or --{ANY_VERSION}, or choose another --dir"
    );
    Ok(())
}

/// Saves the options that were given for the writer. The control plane must be up.
pub(crate) fn choose(supervisor: &mut Supervisor, given: &LaunchOptions) -> anyhow::Result<()> {
    let version = given.version.clone();
    let checksums = given.data_checksums.map(|on| if on { "on" } else { "off" }.to_owned());
    if let Some(version) = &version {
        check_version(&Client::new(supervisor.saved.control()), version)?;
    }
    let version_option = if supervisor.saved.engine.is_default() { VERSION } else { ANY_VERSION };
    let options = [
        (version_option, &version),
        ("data-checksums", &checksums),
        ("locale", &given.locale),
        ("encoding", &given.encoding),
        ("icu-locale", &given.icu_locale),
    ];
    let given = options.into_iter().filter_map(|(name, value)| Some((name.into(), value.clone()?)));
    let given: BTreeMap<String, String> = given.collect();
    let saved = &mut supervisor.saved;
    if given == saved.locale {
        return Ok(());
    }
    let volumes = Client::new(saved.control()).volumes().context("cannot list the volumes")?;
    if !volumes.iter().any(|volume| volume.name == MAIN_VOLUME && volume.initialized) {
        saved.locale = given;
        return supervisor.layout.save(saved);
    }
    let mut others = given.iter().filter(|(name, _)| *name != version_option);
    match others.find(|(name, value)| saved.locale.get(*name) != Some(value)) {
        Some((name, _)) if name == "data-checksums" => bail!(
            "data checksums are fixed when the database is created; omit --{name}, or choose another --dir"
        ),
        Some((name, _)) => bail!(
            "locale and encoding are fixed when the database is created; omit --{name}, choose them \
             with CREATE DATABASE, or choose another --dir"
        ),
        None => Ok(()),
    }
}
