//! An operation that one front end has begun is seen by the others, and finished or cancelled by them (`admin` O41 to O44).

mod blue_green;
mod site;

use std::sync::mpsc::{RecvTimeoutError, channel};
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use registry::{ClusterChange, ClusterSpec, DocumentWrite};
use serde_json::{Value, json};
use tests::cluster::signal;
use tests::cluster::systemd::eventually;

use self::site::Site;
use crate::migrate::support::{Running, Source};

/// An operation is killed before its first step too.
const COPY_STEPS: usize = 1;
const UNDO_STEPS: usize = 2;
const REWIND_STEPS: usize = 3;
const RENAME_STEPS: usize = 3;
const DELETE_STEPS: usize = 3;
const UPGRADE_STEPS: usize = 3;

fn has_backup(site: &Site, volume: types::VolumeId) -> bool {
    site.run(&format!("restore --volume {volume} --name probe --to-lsn 0/1"))
        .is_err_and(|error| !error.to_string().contains("has no backup of volume"))
}

/// All at once, since the server leaves each alone until its claim has expired.
#[test]
fn an_api_server_finishes_what_commands_and_the_last_release_have_left() -> Result<()> {
    let mut site = Site::start()?;
    let mut copies = Vec::new();
    for step in 0..=COPY_STEPS {
        site.killed(&format!("volume clone main clone-{step}"), step)?;
        site.killed(&format!("restore --snapshot first --name restore-{step}"), step)?;
        copies.extend([format!("clone-{step}"), format!("restore-{step}")]);
    }
    let mut replaced = Vec::new();
    for step in 0..=REWIND_STEPS {
        let name = format!("rewind-{step}");
        site.copy_cluster(&name, 0)?;
        site.run(&format!("snapshot create early --volume {name}"))?;
        replaced.push((site.volume(&name)?.id, format!("{name}.before-1")));
        site.killed(&format!("volume rewind {name} --snapshot early"), step)?;
    }
    // These have no cluster.
    for step in 0..=UNDO_STEPS {
        let name = format!("undo-{step}");
        site.run(&format!("volume clone main {name}"))?;
        site.run(&format!("snapshot create early --volume {name}"))?;
        replaced.push((site.volume(&name)?.id, name.clone()));
        site.run(&format!("volume rewind {name} --snapshot early"))?;
        site.killed(&format!("volume rewind {name} --undo"), step)?;
    }
    let mut deleted = Vec::new();
    for step in 0..=DELETE_STEPS {
        let name = format!("delete-{step}");
        site.copy_cluster(&name, 0)?;
        site.run(&format!("restore --volume {name} --name proof-{step}"))?;
        deleted.push((site.volume(&name)?.id, name.clone()));
        site.killed(&format!("cluster delete {name} --yes --delete-backup"), step)?;
    }
    assert!(has_backup(&site, deleted[0].0));
    let listed = site.operations()?;
    assert_eq!(listed.len(), 2 * (COPY_STEPS + 1) + REWIND_STEPS + UNDO_STEPS + DELETE_STEPS + 3);
    assert!(listed.iter().all(|operation| operation["state"] == "interrupted"), "{listed:?}");
    let shown = site.run("cluster show rewind-2")?;
    ensure!(
        shown.contains("unfinished rewind: step 2 of 3, stop the writer and switch"),
        "{shown}"
    );

    leave_as_0_3_0(&site)?;
    copies.extend(["old-restore", "old-clone"].map(String::from));
    replaced.push((site.volume("old-backtrack")?.id, "old-backtrack.before-1".to_owned()));
    replaced.push((site.volume("old-rename")?.id, "renamed".to_owned()));
    deleted.push((site.volume("old-delete")?.id, "old-delete".to_owned()));

    site.start_api(None)?;
    site.wait_until_idle()?;
    for name in &copies {
        assert_eq!(site.volumes_of(name)?, [name.as_str()]);
    }
    for (id, name) in replaced {
        assert_eq!(site.volume(&name)?.id, id, "{name}");
        assert_eq!(
            site.volumes_of(name.split('.').next().context("a name")?)?.len(),
            1 + usize::from(name != "renamed")
        );
    }
    for (id, name) in deleted {
        assert!(
            site.control.cluster(&name).is_err() && site.volumes_of(&name)?.is_empty(),
            "{name}"
        );
        assert!(!has_backup(&site, id), "{name}");
    }
    for name in ["restore-0", "rewind-2"] {
        site.run(&format!("cluster create {name} --existing-volume"))
            .or_else(|_| site.run(&format!("cluster add-instance {name}")))?;
        assert_eq!(site.rows(name)?, 1);
    }
    let events = site.rds.call("DescribeEvents")?;
    ensure!(events.contains("Rewind completed") && !events.contains(" failed"), "{events}");
    eventually(|| {
        let left = [site.control.documents("operations/")?, site.control.documents("rds/claims/")?]
            .concat();
        ensure!(left.is_empty(), "{left:?}");
        Ok(())
    })
}

/// Each with the annotations of that release, and the claim of a server that is gone.
fn leave_as_0_3_0(site: &Site) -> Result<()> {
    let main = site.volume("main")?.id.to_string();
    for name in ["old-backtrack", "old-rename", "old-delete"] {
        site.copy_cluster(name, 0)?;
        site.run(&format!("restore --volume {name} --name proof-{name}"))?;
    }
    let (own, now) = (site.volume("old-backtrack")?.id.to_string(), backup::Time::now());
    let backtrack = json!({ "id": "b", "requested": now, "to": now, "source": own, "replaced": own, "succeeded": null });
    for (name, operation) in [
        ("old-restore", json!({ "restore": { "source": main, "point": { "snapshot": "first" } } })),
        ("old-clone", json!({ "clone": { "source": main } })),
        ("old-backtrack", json!({ "backtrack": backtrack })),
        ("old-rename", json!({ "rename": { "to": "renamed", "was_active": false } })),
        ("old-delete", json!({ "delete": { "snapshot": null } })),
    ] {
        if site.control.cluster(name).is_err() {
            let engine = site.control.cluster("main")?.cluster.engine;
            site.control.create_cluster(&ClusterSpec {
                name: name.to_owned(),
                engine,
                existing_volume: true,
                ..ClusterSpec::default()
            })?;
        }
        let edits = [
            ("operation".to_owned(), Some(operation.to_string())),
            (
                "delete-automated-backups".to_owned(),
                (name == "old-delete").then(|| "true".to_owned()),
            ),
        ];
        let id = site
            .control
            .change_cluster(name, vec![ClusterChange::Annotate(edits.into())])?
            .cluster
            .id;
        write_claim(site, id, Some("host1 0.0.0.0:7380".into()))?;
    }
    Ok(())
}

fn write_claim(site: &Site, cluster: u64, value: Option<Value>) -> Result<()> {
    let key = format!("rds/claims/{cluster}");
    Ok(site
        .control
        .write_documents(vec![DocumentWrite { key, expected: None, value }])
        .map(drop)?)
}

#[test]
fn a_command_finishes_what_an_api_server_has_left() -> Result<()> {
    let mut site = Site::start()?;
    for step in 0..=COPY_STEPS {
        for (name, kind) in
            [("clone", "RestoreType=copy-on-write"), ("restore", "UseLatestRestorableTime=true")]
        {
            let names = format!("SourceDBClusterIdentifier=main DBClusterIdentifier={name}-{step}");
            site.hand_to_command(&format!("RestoreDBClusterToPointInTime {names} {kind}"), step)?;
        }
    }
    site.run("cluster add-instance restore-0")?;
    assert_eq!(site.rows("restore-0")?, 1);

    let mut name = "restore-0".to_owned();
    for step in 0..=REWIND_STEPS {
        let moment = backup::Time::now();
        site.connect(&name)?.batch_execute("insert into t values (2)")?;
        site.run(&format!("snapshot create covers-{step} --volume {name}"))?;
        site.hand_to_command(
            &format!("BacktrackDBCluster DBClusterIdentifier={name} BacktrackTo={moment}"),
            step,
        )?;
        assert_eq!(site.rows(&name)?, 1, "step {step}");
        site.run(&format!("snapshot create after-{step} --volume {name}"))?;
    }
    for step in 0..=RENAME_STEPS {
        let to = format!("renamed-{step}");
        let names = format!("DBClusterIdentifier={name} NewDBClusterIdentifier={to}");
        site.hand_to_command(&format!("ModifyDBCluster {names} ApplyImmediately=true"), step)?;
        assert_eq!(site.rows(&to)?, 1, "step {step}");
        name = to;
    }
    let copies = ["clone-0", "clone-1", "restore-1", "spare"];
    site.copy_cluster("spare", 0)?;
    for (step, name) in (0..=DELETE_STEPS).zip(copies) {
        let request = format!(
            "DeleteDBCluster DBClusterIdentifier={name} FinalDBSnapshotIdentifier=last-{step}"
        );
        site.hand_to_command(&format!("{request} DeleteAutomatedBackups=true"), step)?;
        assert!(site.control.cluster(name).is_err(), "{name}");
        site.run(&format!("restore --volume {name} --snapshot last-{step} --name back-{step}"))?;
    }
    site.start_api(None)?;
    let backtracks =
        site.rds.call(&format!("DescribeDBClusterBacktracks DBClusterIdentifier={name}"))?;
    assert_eq!(backtracks.matches("<Status>completed</Status>").count(), REWIND_STEPS + 1);
    Ok(())
}

#[test]
fn an_operation_is_cancelled_by_another_front_end_until_it_takes_effect() -> Result<()> {
    let mut site = Site::start()?;
    site.copy_cluster("shop", 0)?;
    site.run("snapshot create early --volume shop")?;
    let (first, rewind) = (site.volume("shop")?.id, "volume rewind shop --snapshot early");

    site.killed("volume clone main copy", 0)?;
    site.refused("cluster create copy --instances 0", "its clone is unfinished")?;
    assert_eq!(site.json("operation cancel copy")?["cancelled"]["kind"], "clone");
    site.refused("operation cancel copy", "has no unfinished operation")?;
    site.killed(rewind, 0)?;
    site.refused("failover shop", "its rewind is unfinished")?;
    ensure!(site.run("status shop")?.contains("unfinished rewind: step 1 of 3"));
    for change in ["cluster modify shop --set work_mem=8MB", "snapshot create late --cluster shop"]
    {
        let said = site.cluster.try_sixfold(&Vec::from_iter(change.split(' ')))?.stderr;
        ensure!(String::from_utf8(said)?.contains("the rewind of shop is unfinished"), "{change}");
    }
    site.run("operation cancel shop")?;
    assert!(site.volumes_of("copy")?.is_empty() && site.volumes_of("shop")? == ["shop"]);

    // While its process seems to live, the API shows it and refuses others, and that process would have to stop it.
    site.killed(rewind, 0)?;
    let id = site.control.cluster("shop")?.cluster.id;
    let (renewing, ended) = channel::<()>();
    let control = site.control.clone();
    let renewer = std::thread::spawn(move || {
        while ended.recv_timeout(Duration::from_millis(500)) == Err(RecvTimeoutError::Timeout) {
            let write = DocumentWrite {
                key: format!("rds/claims/{id}"),
                expected: None,
                value: Some("elsewhere".into()),
            };
            control.write_documents(vec![write]).ok(); // the next one comes soon
        }
    });
    site.start_api(None)?;
    let described = site.rds.call("DescribeDBClusters DBClusterIdentifier=shop")?;
    for part in [
        "<Status>backtracking</Status>",
        "<StatusType>operation</StatusType>",
        "step 1 of 3, restore the earlier point",
        "<PercentProgress>0<",
    ] {
        ensure!(described.contains(part), "no {part} in {described}");
    }
    let deletion = site.rds.call("DeleteDBCluster DBClusterIdentifier=shop SkipFinalSnapshot=true");
    ensure!(
        deletion
            .as_ref()
            .is_err_and(|error| error.to_string().contains("its rewind is unfinished")),
        "{deletion:?}"
    );
    site.rds.call("CancelDBClusterOperation DBClusterIdentifier=shop")?;
    drop(renewing);
    renewer.join().expect("no panic");
    write_claim(&site, id, None)?;
    site.wait_until_idle()?;
    assert_eq!(
        (site.volumes_of("shop")?, site.volume("shop")?.id),
        (vec!["shop".to_owned()], first)
    );
    site.stop_api();

    site.killed(rewind, 2)?;
    site.refused("operation cancel shop", "can no longer be cancelled")?;
    // A command takes the place of one that was killed.
    site.run("volume rewind shop --undo")?;
    assert_eq!((site.volume("shop")?.id, site.operations()?), (first, Vec::new()));

    cancels_an_import(&site)?;
    a_cancelled_clone_fails_its_cluster(&mut site)?;
    a_server_leaves_an_operation_to_the_command_that_waits_for_its_claim(&mut site)
}

fn a_cancelled_clone_fails_its_cluster(site: &mut Site) -> Result<()> {
    site.start_api(Some(0))?;
    let names = "SourceDBClusterIdentifier=main DBClusterIdentifier=empty";
    // The server may be killed before it has answered.
    site.rds.call(&format!("RestoreDBClusterToPointInTime {names} RestoreType=copy-on-write")).ok();
    site.wait_for_api_to_end()?;
    site.run("operation cancel empty")?;
    let shown = site.json("cluster show empty")?;
    assert_eq!(shown["state"], "failed");
    assert_eq!(shown["problem"], "Clone cancelled. The cluster has no data; delete it");
    Ok(())
}

fn a_server_leaves_an_operation_to_the_command_that_waits_for_its_claim(
    site: &mut Site,
) -> Result<()> {
    site.start_api(None)?;
    let id = site.control.cluster("shop")?.cluster.id;
    write_claim(site, id, Some("elsewhere".into()))?;
    let deletion = Running::start(&site.cluster, &["cluster", "delete", "shop", "--yes"])?;
    eventually(|| {
        ensure!(site.operations()?.len() == 1);
        Ok(())
    })?;
    signal(deletion.pid(), libc::SIGSTOP);
    write_claim(site, id, None)?;
    // The server finishes a later request, so it has had its turn at this one.
    let names = "SourceDBClusterIdentifier=main DBClusterIdentifier=later";
    site.rds.call(&format!("RestoreDBClusterToPointInTime {names} RestoreType=copy-on-write"))?;
    eventually(|| site.volume("later"))?;
    signal(deletion.pid(), libc::SIGCONT);
    deletion.finish()?;
    assert!(site.control.cluster("shop").is_err());
    Ok(())
}

fn cancels_an_import(site: &Site) -> Result<()> {
    let source = Source::start(&[])?;
    let follow = || {
        let running = Running::start(
            &site.cluster,
            &["import", "--volume", "moved", "--from", &source.url()],
        )?;
        eventually(|| {
            let all = site.operations()?;
            ensure!(
                all.len() == 1 && all[0]["kind"] == "import" && all[0]["is_caught_up"] == true,
                "{all:?}"
            );
            Ok(())
        })?;
        anyhow::Ok(running)
    };
    drop(follow()?);
    assert_eq!(site.operations()?[0]["state"], "interrupted");
    let status = site.run("status")?;
    let (_, import) =
        status.split_once("unfinished import into volume moved\n").context(status.clone())?;
    assert!(import.contains("again to resume it, or with --cancel"), "{status}");
    site.refused("operation resume moved", "run its `sixfold import` again")?;
    site.refused("operation cancel moved", "with --cancel")?;
    let _running = follow()?;
    for taking in
        ["volume clone main moved", "restore --name moved", "cluster create moved --no-wait"]
    {
        site.refused(taking, "its import is unfinished")?;
    }
    site.run("operation cancel moved")?;
    assert_eq!(
        (source.slots()?, site.volumes_of("moved")?.len(), site.operations()?.len()),
        (0, 0, 0)
    );
    let again = ["import", "--volume", "moved", "--from", &source.url(), "--cancel"];
    ensure!(site.cluster.sixfold(&again)?.starts_with("nothing to cancel"));
    Ok(())
}

mod full {
    use super::*;

    fn major(site: &Site, name: &str) -> Result<String> {
        assert_eq!(site.rows(name)?, 1);
        let version: String = site.connect(name)?.query_one("show server_version_num", &[])?.get(0);
        Ok(version[..2].to_owned())
    }

    #[test]
    fn an_upgrade_is_finished_by_the_other_front_end() -> Result<()> {
        let Some(_minor) = tests::cluster::minors::upgradable_to(18)? else { return Ok(()) };
        let mut site = Site::start()?;
        site.start_api(None)?;
        let group = "DBClusterParameterGroupName=next";
        site.rds.call(&format!("CreateDBClusterParameterGroup {group} DBParameterGroupFamily=aurora-postgresql18 Description=x"))?;
        let setting = "ParameterName=work_mem ParameterValue=9MB ApplyMethod=immediate";
        let setting =
            Vec::from_iter(setting.split(' ').map(|field| format!("Parameters.member.1.{field}")));
        site.rds.call(&format!("ModifyDBClusterParameterGroup {group} {}", setting.join(" ")))?;
        for step in 0..=UPGRADE_STEPS {
            let name = format!("by-api-{step}");
            site.copy_cluster(&name, 1)?;
            let upgrade = "EngineVersion=18 AllowMajorVersionUpgrade=true ApplyImmediately=true";
            site.hand_to_command(
                &format!("ModifyDBCluster DBClusterIdentifier={name} {upgrade} {group}"),
                step,
            )?;
            assert_eq!(
                site.json(&format!("cluster show {name}"))?["parameters"]["work_mem"],
                "9MB"
            );
            assert_eq!(eventually(|| major(&site, &name))?, "18");
            site.run(&format!("cluster stop {name}"))?;
        }
        for step in 0..=UPGRADE_STEPS {
            site.copy_cluster(&format!("by-command-{step}"), 1)?;
            site.killed(&format!("volume upgrade by-command-{step} --to 18"), step)?;
        }
        site.start_api(None)?;
        site.wait_until_idle()?;
        for step in 0..=UPGRADE_STEPS {
            assert_eq!(major(&site, &format!("by-command-{step}"))?, "18");
        }
        Ok(())
    }
}
