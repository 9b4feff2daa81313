//! A volume that the release wrote is backed up, and its copies have everything.

use anyhow::Result;
use tests::cluster::{connect_to, free_port_pair};

use super::dev::Dev;
use super::fixture::{set_instances, unpack};
use super::{Build, Cluster as _, data};

#[test]
fn a_released_volume_is_backed_up_restored_and_cloned() -> Result<()> {
    let scratch = unpack("dev")?;
    let dir = scratch.path().join("dev");
    set_instances(&dir, &dir.join("instances"))?;
    let url = format!("file://{}", scratch.path().join("backup").display());
    let dev = Dev::up(&Build::current(), &dir, &["--backup", &url])?;
    dev.wait_for("backup status", "the backup has begun", |_| true)?;
    dev.sixfold("restore --name restored")?;
    dev.sixfold("volume clone main cloned")?;
    for copy in ["restored", "cloned"] {
        let port = free_port_pair()?;
        dev.sixfold(&format!("dev serve {copy} --port {port}"))?;
        data::check_database(&mut connect_to(port)?)?;
    }
    Ok(())
}
