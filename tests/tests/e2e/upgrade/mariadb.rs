//! MariaDB's instances of two releases on one volume, as during a rolling upgrade.

use anyhow::Result;
use tests::cluster::{PATIENCE, free_port_pair, open_to_everyone, signal, wait_for_exit};

use super::Release;
use crate::mysql::harness::{Ledger, ready, up, verify};

#[test]
#[ignore = "needs the release's binaries: make test-upgrade"]
fn with_release_mariadb_replicas_follow_a_writer_of_the_other_release() -> Result<()> {
    Release::for_each_built(share_a_volume_with)
}

fn share_a_volume_with(release: Release) -> Result<()> {
    let Some(cluster) = up(&[], &[])? else { return Ok(()) };
    let dir = tempfile::tempdir()?;
    open_to_everyone(dir.path())?;
    let mut old = release
        .build()?
        .command()
        .args(["compute", "--engine=mysql", "--name=old", "--role=replica", "--volume=main"])
        .args(["--control", &cluster.control_address()?, "--port", &free_port_pair()?.to_string()])
        .arg("--dir")
        .arg(dir.path().join("old"))
        .spawn()?;
    let followed = Ledger::start(cluster.writer_port(), 1).and_then(|mut ledger| {
        for replica in ["old", "writer"] {
            let port = ready(&cluster, replica, "replica")?;
            ledger.progress(20)?;
            ledger.wait_until_visible(port)?;
            cluster.sixfold(&["failover", "--target", replica])?;
        }
        ledger.finish()
    });
    signal(old.id(), libc::SIGTERM);
    wait_for_exit(&mut old, PATIENCE)?;
    followed.and_then(|()| verify(&cluster))
}
