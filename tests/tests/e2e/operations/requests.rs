//! A request that is overtaken by another, and one that has to get past values that cannot be read.

use anyhow::{Context as _, Result, ensure};
use serde_json::{Value, json};
use tests::cluster::systemd::eventually;
use tests::{Cluster, Options};

#[test]
fn a_command_fails_if_a_later_request_undoes_it() -> Result<()> {
    let cluster = Cluster::up(Options::default())?;
    let control = registry::Client::new(&cluster.control_address()?);
    let changes = || anyhow::Ok(control.cluster("main")?.cluster.changes);
    for (first, later, refusal) in [
        (
            "modify main --set work_mem=11MB",
            "modify main --set work_mem=12MB",
            "changed work_mem again",
        ),
        ("add-instance main", "remove-instance main main-1", "removed main-1"),
        ("stop main", "start main", "started cluster main again"),
        ("reboot main local-1", "stop main", "stopped cluster main"),
    ] {
        cluster.kill("agent", "STOP")?;
        let before = changes()?;
        std::thread::scope(|scope| {
            let overtaken = scope.spawn(|| cluster.refused(&format!("cluster {first}"), refusal));
            eventually(|| changes()?.checked_sub(before + 1).context("it is not stored"))?;
            cluster.run(&format!("cluster {later} --no-wait"))?;
            cluster.kill("agent", "CONT")?;
            overtaken.join().expect("no panic")
        })?;
        eventually(|| {
            let state = &cluster.json("cluster show main")?["state"];
            ensure!(state == "available" || state == "stopped");
            Ok(())
        })?;
    }
    Ok(())
}

/// Changes the agent's copy of the record, which the control plane takes if it is newer than its own.
fn store_as_later_release(cluster: &Cluster, change: impl FnOnce(&mut Value)) -> Result<()> {
    cluster.kill("agent", "KILL")?;
    let path = cluster.data_dir().join("agent/host.json");
    let mut host: Value = serde_json::from_slice(&std::fs::read(&path)?)?;
    let record = &mut host["clusters"][0];
    change(record);
    for counter in ["changes", "version"] {
        record[counter] = json!(record[counter].as_u64().context(counter)? + 5);
    }
    std::fs::write(&path, host.to_string())?;
    cluster.start("agent")?;
    eventually(|| {
        ensure!(cluster.json("cluster show main")?["state"] == "failed");
        Ok(())
    })
}

#[test]
fn dropping_unreadable_values_loses_no_guard() -> Result<()> {
    let cluster = Cluster::up(Options::default())?;
    store_as_later_release(&cluster, |record| {
        record["annotations"]["sixfold.declaration"] = json!("[");
        record["annotations"]["deletion-protection"] = json!("until Monday");
        record["endpoints"][0]["annotations"]["sixfold.pooled"] = json!("[");
    })?;
    cluster.refused("cluster modify main --drop-unreadable", "add --declare FILE")?;
    let file = tempfile::NamedTempFile::new()?;
    std::fs::write(&file, r#"hba = ["host template1 all all reject"]"#)?;
    cluster.run(&format!(
        "cluster modify main --drop-unreadable --declare {}",
        file.path().display()
    ))?;
    assert_eq!(cluster.json("cluster show main")?["state"], "available");
    assert!(cluster.connect().is_ok() && cluster.connect_to_database("template1").is_err());
    cluster.refused("cluster delete main --yes", "is protected").map(drop)
}
