//! What a person reads about a local cluster: the answers of `sixfold status`, and one name for each instance.

use anyhow::{Result, ensure};
use serde_json::Value;
use tests::cluster::systemd::eventually;
use tests::following::is_ready;
use tests::{Cluster, Options};

/// Standard output and standard error, whether or not the command succeeds.
fn said(cluster: &Cluster, command: &str) -> Result<String> {
    let output = cluster.try_sixfold(&command.split(' ').collect::<Vec<_>>())?;
    Ok(String::from_utf8([output.stdout, output.stderr].concat())?)
}

/// Waits until the status has all these phrases, however it is aligned, and returns it.
fn status_says(cluster: &Cluster, phrases: &[&str]) -> Result<String> {
    eventually(|| {
        let status = cluster.sixfold(&["status"])?;
        let words = status.split_whitespace().collect::<Vec<_>>().join(" ");
        ensure!(phrases.iter().all(|phrase| words.contains(phrase)), "not {phrases:?}:\n{status}");
        Ok(status)
    })
}

#[test]
fn status_says_whether_each_cluster_is_up_safe_and_backed_up() -> Result<()> {
    let mut cluster = Cluster::up(Options::default())?;
    let (up, safe) = ("up: yes, local-1 takes writes", "safe: yes, 6 of 6 copies in 3 zones");
    let status = status_says(&cluster, &[up, safe, "backed up: no, backup is off", "--backup"])?;
    ensure!(status.starts_with("cluster main\n"), "{status}");
    let details = cluster.sixfold(&["status", "--detail"])?;
    for term in ["VCL", "SCL", "epoch"] {
        ensure!(!status.contains(term) && details.contains(term), "{status}\n{details}");
    }

    cluster.down()?;
    let backup = format!("file://{}", cluster.data_dir().join("backup").display());
    cluster.add_arguments(&["--backup", &backup]);
    cluster.resume()?;
    status_says(&cluster, &[up, safe, "backed up: yes", &backup])?;

    for node in ["c1", "c2"] {
        cluster.kill(node, "KILL")?;
    }
    status_says(&cluster, &[up, "safe: degraded, 4 of 6 copies work: c1, c2 are down"])?;
    cluster.kill("b2", "KILL")?;
    status_says(&cluster, &["main up: no", "safe: at risk, 3 of 6"])?;
    ["b2", "c1", "c2"].iter().try_for_each(|node| cluster.start(node))?;
    status_says(&cluster, &["main up: yes", safe])?;

    for (process, phrases) in [
        ("router", &["up: no, the router is not running"][..]),
        ("control", &["main up: unknown", "safe: unknown", "backed up: unknown"]),
    ] {
        cluster.kill(process, "KILL")?;
        status_says(&cluster, phrases)?;
        cluster.sixfold(&["dev", "start", process])?;
    }

    cluster.sixfold(&["cluster", "create", "shop"])?;
    cluster.sixfold(&["cluster", "stop", "shop"])?;
    status_says(&cluster, &["cluster main up: yes", "cluster shop up: no, it is stopped"])?;
    let named = cluster.sixfold(&["status", "shop"])?;
    ensure!(!named.contains("cluster main"), "{named}");
    Ok(())
}

#[test]
fn an_instance_is_shown_under_one_name_and_answers_to_its_earlier_ones() -> Result<()> {
    let cluster = Cluster::up(Options::default())?;
    for (command, expected) in [
        ("failover", "in place of local-1;"),
        ("replica add replica-1", "added local-2 (process"),
        ("replica add replica-1", "local-2 already exists"),
        ("cluster add-instance main", "\nmain-1 "),
        ("replica add replica-2", "added local-3 "),
        ("replica remove replica-2", "removed local-3"),
        ("dev kill main-1", "sent KILL to main-1 "),
        ("dev wipe main-1", "wiped the cache of main-1"),
        ("cluster remove-instance main main-1", "\nlocal-2 "),
        ("dev kill replica-1", "sent KILL to local-2 "),
        ("dev start replica-1", "started local-2 "),
        ("replica list", "\nlocal-2 "),
        ("cluster reboot main replica-1", "rebooted instance local-2\n"),
        ("cluster modify main --set work_mem=8MB", "modified cluster main: set work_mem to 8MB\n"),
        ("status", "local-2 (replica"),
        ("failover --target writer", "local-1 is the writer of volume main already"),
        ("failover --target nobody", "can be promoted: local-2"),
        ("failover --target replica-1", "promoted local-2 to writer"),
        ("replica remove replica-1", "local-2 is the writer"),
        ("volume list", " local-2 "),
        ("verify-volume", "checkpoint of local-2 "),
    ] {
        let said = said(&cluster, command)?;
        ensure!(said.contains(expected) && !said.contains("replica-"), "{command}:\n{said}");
    }

    // Scripts keep the daemons' names.
    let status = cluster.status()?;
    ensure!(is_ready(&status, "replica-1"), "{status:#}");
    let volumes: Value = serde_json::from_str(&cluster.sixfold(&["volume", "list", "--json"])?)?;
    ensure!(volumes["volumes"][0]["writer"] == "replica-1", "{volumes:#}");
    let logs = cluster.data_dir().canonicalize()?.join("log");
    for (earlier, own) in [("writer.log", "local-1.log"), ("replica-1.log", "local-2.log")] {
        assert_eq!(logs.join(earlier).canonicalize()?, logs.join(own));
    }
    Ok(())
}
