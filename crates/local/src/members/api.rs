//! The server of the RDS API and the console as a member: its address, command line and access key.

use std::ffi::OsString;

use rds::REGION_DEFAULT;
use rds::keys::{self, AccessKey};
use registry::Client;

use crate::directory::layout::Layout;
use crate::directory::names::API;
use crate::directory::regions;
use crate::directory::saved::Saved;

pub(crate) const IDENTITY: &str = "admin/api";
/// The name of the access key that `dev env` prints.
const KEY_NAME: &str = "dev";

pub(crate) fn region(saved: &Saved) -> &str {
    if saved.regions.is_empty() { REGION_DEFAULT } else { &saved.regions.name }
}

pub(crate) fn url(saved: &Saved) -> String {
    format!("{}://{}", if saved.secure { "https" } else { "http" }, saved.address(API))
}

/// The server's options beyond those that every member gets.
pub(crate) fn arguments(layout: &Layout, saved: &Saved) -> Vec<OsString> {
    let mut all: Vec<OsString> = vec![format!("--region={}", region(saved)).into()];
    let peers = regions::controls(layout, saved).into_iter().skip(1);
    all.extend(peers.map(|(name, control)| OsString::from(format!("--peer={name}={control}"))));
    if saved.secure {
        all.extend(["--https".into(), layout.tls().join(IDENTITY.replace('/', "-")).into()]);
    }
    if let Some(file) = saved.master_key_file(layout) {
        all.extend(["--master-key-file".into(), file.into()]);
    }
    all
}

/// The cluster's own access key, which is created when it is first needed.
pub(crate) fn key(saved: &Saved) -> anyhow::Result<AccessKey> {
    let control = Client::new(saved.control());
    let known =
        keys::list(&control)?.into_iter().find(|key| key.name == KEY_NAME && !key.read_only);
    Ok(known.map_or_else(|| keys::create(&control, KEY_NAME, false), Ok)?)
}
