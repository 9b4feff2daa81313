//! A name's backup through rewinds, undos and deletions: what is restored, listed, kept and deleted.

use std::path::Path;

use anyhow::{Context as _, Result};
use serde_json::{Value, json};
use tests::cluster::systemd::eventually;
use tests::hard::value;
use tests::{Cluster, Options};

use crate::backup::assert_refused;

fn run(cluster: &Cluster, line: &str) -> Result<Value> {
    let words: Vec<&str> = line.split(' ').chain(["--json"]).collect();
    Ok(serde_json::from_str(&cluster.sixfold(&words)?)?)
}

fn refused(cluster: &Cluster, line: &str, cause: &str) -> Result<()> {
    assert_refused(cluster.try_sixfold(&line.split(' ').collect::<Vec<_>>())?, cause);
    Ok(())
}

fn id(cluster: &Cluster, name: &str) -> Result<String> {
    let shown = run(cluster, &format!("volume show {name}"))?;
    Ok(shown["volume"]["id"].as_str().context("an id")?.to_owned())
}

/// Returns a moment after the commit.
fn commit(cluster: &Cluster, step: &str) -> Result<String> {
    cluster.connect_when_ready()?.execute("insert into steps values ($1)", &[&step])?;
    Ok(backup::Time::now().to_string())
}

fn steps(cluster: &Cluster) -> Result<String> {
    value(
        &mut cluster.connect_when_ready()?,
        "select string_agg(step, '' order by step) from steps",
    )
}

/// Waits until the name's history has these volumes.
fn wait_for_history(cluster: &Cluster, name: &str, volumes: &[&str]) -> Result<Value> {
    eventually(|| {
        let status = run(cluster, &format!("backup status --volume {name}"))?;
        let periods = status["names"][0]["periods"].as_array().context("periods")?;
        let found: Vec<_> = periods.iter().filter_map(|period| period["volume"].as_str()).collect();
        anyhow::ensure!(found == volumes, "{status:#}");
        Ok(status)
    })
}

fn has_backup(bucket: &Path, volume: &str) -> bool {
    bucket.join("volumes").join(volume).exists()
}

/// Rewinds `main` to the snapshot `a` and undoes that. Returns both volumes' ids, and a moment between.
fn rewind_and_undo(cluster: &Cluster) -> Result<(String, String, String)> {
    cluster.connect()?.batch_execute("create table steps as select 'a' step")?;
    run(cluster, "snapshot create a")?;
    commit(cluster, "b")?;
    let first = id(cluster, "main")?;
    run(cluster, "volume rewind main --snapshot a")?;
    let second = id(cluster, "main")?;
    wait_for_history(cluster, "main", &[&first, &second])?;
    let between = commit(cluster, "x")?;
    run(cluster, "volume rewind main --undo")?;
    Ok((first, second, between))
}

#[test]
fn a_name_keeps_its_history_snapshots_and_retention_until_its_backup_is_deleted() -> Result<()> {
    let bucket = tempfile::tempdir()?;
    let url = format!("file://{}", bucket.path().display());
    let cluster = Cluster::up(Options::with(&["--backup", &url]))?;
    run(&cluster, "backup retention 30d")?;
    let (first, second, between) = rewind_and_undo(&cluster)?;
    run(&cluster, "volume delete main.undone-2 --force")?;
    wait_for_history(&cluster, "main", &[&first, &second, &first])?;

    run(&cluster, &format!("volume rewind main --to-time {between}"))?;
    assert_eq!(steps(&cluster)?, "ax");
    let third = id(&cluster, "main")?;
    // The history may reach the bucket before the new volume's archiver has reported.
    let retention = eventually(|| {
        let status = wait_for_history(&cluster, "main", &[&first, &second, &first, &third])?;
        let own = status["volumes"].as_array().context("volumes")?.last().context("a volume")?;
        let reported = own["archiver"]["retention_seconds"].as_u64().filter(|seconds| *seconds > 0);
        reported.with_context(|| format!("no retention in {status:#}"))
    })?;
    assert_eq!(retention, 30 * 24 * 3600);

    // The snapshot is the first volume's.
    run(&cluster, "volume delete main.before-3 --force")?;
    refused(&cluster, "backup delete main --yes", "still exists")?;
    refused(&cluster, &format!("backup delete {first} --yes"), "--keep-snapshots")?;
    let deleted = run(&cluster, &format!("backup delete {first} --yes --keep-snapshots"))?;
    assert_eq!(deleted["deleted_backups"][0]["kept_snapshots"], json!(["a"]));
    wait_for_history(&cluster, "main", &[&second, &third])?;
    assert_eq!(run(&cluster, "snapshot list")?["snapshots"][0]["name"], "a");
    refused(&cluster, &format!("restore --volume {first} --name old"), "only snapshots (a)")?;
    run(&cluster, "backup verify --storage-only")?;
    std::fs::remove_dir_all(bucket.path().join("volumes").join(&first).join("pages"))?;
    refused(&cluster, "backup verify --all --storage-only", &format!("earlier volume {first}"))?;
    run(&cluster, "snapshot delete a")?;
    assert!(!has_backup(bucket.path(), &first) && has_backup(bucket.path(), &second));
    a_missing_log_object_is_reported(&cluster, bucket.path(), &second)
}

/// Adds a log object far beyond the end of a deleted volume's backup.
fn a_missing_log_object_is_reported(cluster: &Cluster, bucket: &Path, volume: &str) -> Result<()> {
    let location = format!("file://{}", bucket.display()).parse().map_err(anyhow::Error::msg)?;
    let store = backup::bucket::Store::open(&location)?;
    let index = backup::catalog::newest_index(&store, volume.parse()?)?.context("an index")?;
    let folder = bucket.join("volumes").join(volume).join("log");
    std::fs::create_dir_all(&folder)?;
    let name = format!("{:016x}-00000000ffff.1.2.0.1.0.0.0.0", index.generation);
    std::fs::write(folder.join(name), "")?;
    let cause = "which is missing although later ones exist";
    refused(cluster, &format!("backup verify --volume {volume} --storage-only"), cause)?;
    refused(cluster, &format!("restore --volume {volume} --name late --to-lsn FF/0"), cause)?;
    let restored = run(cluster, &format!("restore --volume {volume} --name short"))?;
    let warning = restored["restored"]["warning"].as_str();
    assert!(warning.is_some_and(|warning| warning.contains(cause)), "{restored:#}");
    Ok(())
}

mod full {
    use super::*;

    #[test]
    fn a_lost_installation_is_restored_from_the_volume_that_had_the_name() -> Result<()> {
        let bucket = tempfile::tempdir()?;
        let url = format!("file://{}", bucket.path().display());
        let mut cluster = Cluster::up(Options::with(&["--backup", &url]))?;
        let (.., between) = rewind_and_undo(&cluster)?;
        run(&cluster, "volume delete main.undone-2 --force")?;
        commit(&cluster, "c")?;
        run(&cluster, "snapshot create archived")?;
        cluster.down()?;
        for (target, wanted) in [(&[][..], "abc"), (&["--to-time", &between], "ax")] {
            let arguments = [&["--restore-from", &url], target].concat();
            assert_eq!(steps(&Cluster::up(Options::with(&arguments))?)?, wanted);
        }
        Ok(())
    }

    #[test]
    fn a_change_is_recorded_when_the_bucket_is_back_and_the_control_plane_has_restarted()
    -> Result<()> {
        let dir = tempfile::tempdir()?;
        let (bucket, away) = (dir.path().join("bucket"), dir.path().join("away"));
        let url = format!("file://{}", bucket.display());
        let mut cluster = Cluster::up(Options::with(&["--backup", &url]))?;
        let (first, second, _) = rewind_and_undo(&cluster)?;
        wait_for_history(&cluster, "main", &[&first, &second, &first])?;
        let between = commit(&cluster, "c")?;
        std::fs::rename(&bucket, &away)?;
        let redone =
            cluster.try_sixfold(&["volume", "rewind", "main", "--undo", "main.undone-2"])?;
        let said = String::from_utf8_lossy(&redone.stderr);
        assert!(redone.status.success() && said.contains("does not know yet"), "{said}");
        cluster.kill("control", "KILL")?;
        cluster.start("control")?;
        std::fs::rename(&away, &bucket)?;
        // Each of the four tenures has its start or its end there.
        eventually(|| {
            let entries = std::fs::read_dir(bucket.join("names"))?.filter_map(Result::ok);
            let ended =
                entries.filter(|entry| entry.file_name().to_string_lossy().ends_with(".moved"));
            anyhow::ensure!(ended.count() == 3, "the history is incomplete");
            Ok(())
        })?;
        wait_for_history(&cluster, "main", &[&first, &second, &first, &second])?;
        cluster.down()?;
        let restored =
            Cluster::up(Options::with(&["--restore-from", &url, "--to-time", &between]))?;
        assert_eq!(steps(&restored)?, "abc");
        Ok(())
    }

    #[test]
    fn a_backup_stays_for_backtracks_accepted_restores_and_its_own_installation() -> Result<()> {
        let bucket = tempfile::tempdir()?;
        let url = format!("file://{}", bucket.path().display());
        let cluster = Cluster::up(Options::with(&["--backup", &url, "--api", "off"]))?;
        let control = registry::Client::new(&cluster.control_address()?);
        let annotate = |name: &str, value: Option<String>| {
            let change = registry::ClusterChange::Annotate([(name.to_owned(), value)].into());
            control.change_cluster("new", vec![change])
        };
        for name in ["old", "new"] {
            run(&cluster, &format!("volume clone main {name}"))?;
            run(&cluster, &format!("cluster create {name} --existing-volume --instances 0"))?;
        }
        annotate("backtrack-window-seconds", Some("900000".to_owned()))?;
        let shown = run(&cluster, "backup retention --volume new default")?;
        assert_eq!(shown["retention"]["seconds"], 900_000);

        run(&cluster, "snapshot create kept --volume old")?;
        let restore = json!({"restore": {"source": id(&cluster, "old")?, "point": "latest"}});
        annotate("operation", Some(restore.to_string()))?;
        let delete = "backup delete old --yes --delete-snapshots";
        refused(&cluster, "cluster delete old --yes --delete-backup", "is being restored")?;
        refused(&cluster, delete, "is being restored")?;
        annotate("operation", None)?;

        let owner = bucket.path().join("owner");
        let own = std::fs::read(&owner)?;
        std::fs::write(&owner, "another")?;
        refused(&cluster, delete, "another cluster")?;
        std::fs::write(&owner, own)?;
        assert_eq!(run(&cluster, "snapshot list --volume old")?["snapshots"][0]["name"], "kept");
        run(&cluster, delete).map(drop)
    }

    #[test]
    fn a_cluster_is_deleted_with_its_own_backup_only() -> Result<()> {
        let bucket = tempfile::tempdir()?;
        let url = format!("file://{}", bucket.path().display());
        let cluster = Cluster::up(Options::with(&["--backup", &url]))?;
        let create = |options: &str| {
            run(&cluster, "volume clone main shop")?;
            let created = run(
                &cluster,
                &format!("cluster create shop --existing-volume --instances 0{options}"),
            )?;
            run(&cluster, "snapshot create s --volume shop")?;
            anyhow::Ok((id(&cluster, "shop")?, created["backup_retention_seconds"].as_u64()))
        };
        let (earlier, retention) = create(" --backup-retention 1h")?;
        assert_eq!(retention, Some(3600));
        // As if a deletion with its backup was interrupted before it began.
        let control = registry::Client::new(&cluster.control_address()?);
        let key = format!("backup/deletions/shop/{earlier}");
        let value = Some(json!({"key": key, "name": "shop", "volumes": [earlier]}));
        control.write_documents(vec![registry::DocumentWrite { key, expected: None, value }])?;
        run(&cluster, "cluster delete shop --yes")?;
        let (rewound, retention) = create("")?;
        assert_eq!(retention, Some(7 * 24 * 3600), "it is another database");
        run(&cluster, "volume rewind shop --snapshot s")?;
        run(&cluster, "volume delete shop.before-1")?;
        run(&cluster, "snapshot create s --volume shop")?;
        let last = id(&cluster, "shop")?;
        run(&cluster, "snapshot delete s --volume shop")?;
        refused(&cluster, "snapshot delete s --volume shop", "give its id")?;

        run(&cluster, "cluster delete shop --yes --delete-backup")?;
        refused(&cluster, "cluster delete shop --yes --delete-backup", "there is no cluster")?;
        assert!(!has_backup(bucket.path(), &last));
        wait_for_history(&cluster, "shop", &[&earlier])?;
        run(&cluster, &format!("restore --volume {rewound} --snapshot s --name copy --lazy"))?;
        refused(&cluster, "backup delete shop --yes --delete-snapshots", "--force")?;
        run(&cluster, "volume files copy --wait")?;
        run(&cluster, "backup delete shop --yes --delete-snapshots --force")?;
        assert!(!has_backup(bucket.path(), &earlier) && !has_backup(bucket.path(), &rewound));
        Ok(())
    }
}
