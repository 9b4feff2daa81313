//! `dev env`: what AWS's clients need to reach a development cluster's RDS API.

use std::collections::BTreeMap;

use anyhow::{Context as _, ensure};

use crate::directory::layout::Layout;
use crate::members::api::{key, region, url};

/// The environment variables, by name.
pub fn environment(layout: &Layout) -> anyhow::Result<BTreeMap<&'static str, String>> {
    let saved = layout.require()?;
    ensure!(
        saved.api_member().is_some(),
        "this cluster has no API server; start `sixfold dev up` with --api on"
    );
    let key = key(&saved).context("cannot get the access key; is `sixfold dev up` running?")?;
    let mut variables = BTreeMap::from([
        ("AWS_ENDPOINT_URL", url(&saved)),
        ("AWS_REGION", region(&saved).to_owned()),
        ("AWS_DEFAULT_REGION", region(&saved).to_owned()),
        ("AWS_ACCESS_KEY_ID", key.id),
        ("AWS_SECRET_ACCESS_KEY", key.secret),
    ]);
    if saved.secure {
        let authority = layout.tls().join("admin/ca.crt");
        variables.insert("AWS_CA_BUNDLE", authority.to_string_lossy().into_owned());
    }
    Ok(variables)
}
