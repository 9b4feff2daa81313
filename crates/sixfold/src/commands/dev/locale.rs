//! Locale and encoding of a development cluster: free to change until its database exists.

use std::collections::BTreeMap;

use anyhow::{Context as _, bail};
use registry::Client;

use super::layout::MAIN_VOLUME;
use super::supervisor::Supervisor;
use crate::commands::compute::args::Tuning;

/// Saves the options that were given for the writer. The control plane must be up.
pub(super) fn choose(supervisor: &mut Supervisor, given: &Tuning) -> anyhow::Result<()> {
    let options = [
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
    match given.iter().find(|(name, value)| saved.locale.get(*name) != Some(value)) {
        Some((name, _)) => bail!(
            "locale and encoding are fixed when the database is created; omit --{name}, choose them \
             with CREATE DATABASE, or choose another --dir"
        ),
        None => Ok(()),
    }
}
