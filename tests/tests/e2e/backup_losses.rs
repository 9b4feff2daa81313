//! A backup whose location returns to an older copy (`backup` rule `look-before-publishing`).

use std::fs::rename;
use std::process::Command;

use anyhow::{Result, ensure};
use tests::cluster::systemd::eventually;
use tests::hard::value;
use tests::{Cluster, Options};

use crate::backup::serve;

#[test]
fn an_older_copy_of_the_location_is_noticed_and_later_snapshots_restore() -> Result<()> {
    let backups = tempfile::tempdir()?;
    let [live, older, newer] = ["live", "older", "newer"].map(|name| backups.path().join(name));
    std::fs::create_dir(&live)?;
    let cluster = Cluster::up(Options::with(&["--backup", &format!("file://{}", live.display())]))?;
    let mut client = cluster.connect()?;
    client.batch_execute("create table t as select 1 n")?;
    cluster.run("snapshot create first")?;
    // The archiver may delete an object meanwhile.
    eventually(|| {
        std::fs::remove_dir_all(&older).ok();
        ensure!(Command::new("cp").arg("-a").args([&live, &older]).status()?.success());
        Ok(())
    })?;
    client.batch_execute("insert into t values (2)")?;
    cluster.run("snapshot create second")?;
    rename(&live, newer)?;
    rename(older, &live)?;

    client.batch_execute("insert into t values (3)")?;
    cluster.run("snapshot create third")?;
    for (name, rows) in [("first", 1), ("third", 3)] {
        cluster.run(&format!("restore --snapshot {name} --name {name}"))?;
        assert_eq!(value::<i64>(&mut serve(&cluster, name)?, "select count(*) from t")?, rows);
    }
    eventually(|| {
        let said = String::from_utf8(cluster.try_sixfold(&["doctor"])?.stdout)?;
        ensure!(said.contains("was replaced by an older copy"), "{said}");
        Ok(())
    })
}
