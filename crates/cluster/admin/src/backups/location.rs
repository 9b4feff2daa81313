//! Where the installation backs up to.

use anyhow::Context as _;
use backup::Location;
use backup::bucket::Store;
use registry::Client;

/// What an operation says while backup is off.
pub const OFF: &str =
    "backup is off, so nothing can be restored; turn it on with `sixfold backup enable LOCATION`";

/// The installation's own backup.
pub fn own_bucket(control: &Client) -> anyhow::Result<Store> {
    Store::open(&own_location(control)?)
}

#[doc(hidden)]
pub fn own_location(control: &Client) -> anyhow::Result<Location> {
    control.backup()?.config.context(OFF)?.url.parse().map_err(anyhow::Error::msg)
}
