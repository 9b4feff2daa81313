//! Blue/green deployments (`admin` O46 to O48, `migrate` M40 to M44). `resumed` kills their operations.

use anyhow::Result;
use tests::cluster::PATIENCE;
use tests::cluster::endpoints::Endpoint;
use tests::cluster::minors::upgradable_to;
use tests::workloads::ledger::{Ledger, Promises};
use tests::{Cluster, Options};

const SCHEMA: &str = "
    create type mood as enum ('low', 'high');
    create table orders(id bigint generated always as identity primary key, mood mood, twice bigint generated always as (id * 2) stored);
    create table keyless(n int, note varchar(9), next int generated always as (n + 1) stored);
    create table parts(day int primary key) partition by range (day);
    create table parts_1 partition of parts for values from (0) to (100);
    create materialized view totals as select count(*) from orders;
    insert into orders(mood) values ('low'); insert into keyless values (1, 'a'), (1, 'a'); select lo_from_bytea(7001, 'old')";
/// What a deployment adds to a database.
pub const TRACES: &str = "select (select count(*) from pg_publication) + (select count(*) from pg_subscription)
    + (select count(*) from pg_replication_slots) + (select count(*) from pg_roles where rolname ~ '^sixfold_')
    + (select count(*) from pg_class where relreplident = 'f')";

/// With a pooler, and a ledger on it.
pub fn blue(cluster: &Cluster) -> Result<(Endpoint, Ledger)> {
    cluster.run("cluster modify main --pooler on --pooler-connections 8")?;
    let pooled = cluster.endpoint("main", "pooled-writer")?;
    pooled.sql(SCHEMA)?;
    Ledger::create(&mut pooled.connect()?)?;
    Ok((pooled, Ledger::connecting(&pooled.config(), 0, 4).paced()))
}

/// Nothing is lost or doubled.
pub fn verify(cluster: &Cluster, ledger: Ledger) -> Result<Promises> {
    ledger.wait_for_progress(20, PATIENCE)?;
    let (promises, writer) = (ledger.stop(), cluster.endpoint("main", "writer")?);
    promises.verify(&mut writer.connect()?)?;
    assert_eq!(writer.sql("select count(*) - (select count(*) from ledger_a) from ledger_b")?, "0");
    assert_eq!(writer.sql(TRACES)?, "0");
    Ok(promises)
}

fn is_read_only(endpoint: Endpoint) -> bool {
    endpoint
        .sql("insert into keyless values (9)")
        .is_err_and(|error| format!("{error:#}").contains("read-only"))
}

#[test]
fn green_is_upgraded_follows_and_takes_over_without_a_client_error() -> Result<()> {
    let Some(_minor) = upgradable_to(18)? else { return Ok(()) };
    let mut cluster = Cluster::up(Options::default())?;
    cluster.refused("blue-green create main", "wal_level = logical")?;
    cluster.run("cluster modify main --set wal_level=logical")?;
    cluster.run("cluster reboot main local-1")?;
    cluster.refused("blue-green create main --set work_mem=plenty", "work_mem")?;
    cluster.connect()?.batch_execute("create database other")?;
    cluster.connect_to_database("other")?.batch_execute("create table t(id serial primary key)")?;
    let (pooled, ledger) = blue(&cluster)?;
    pooled.sql("create table loose(span interval); create table strict(a numeric(5, 2)[], b mood, c text, d timestamptz)")?;
    cluster.refused("blue-green create main", "only gets insertions: public.loose\n")?;
    pooled.sql("drop table loose")?;

    assert_eq!(
        cluster.json("blue-green create main --engine-version 18 --set work_mem=9MB")?["state"],
        "available"
    );
    let green = cluster.endpoint("main-green", "pooled-writer")?;
    assert!(green.sql("show server_version")?.starts_with("18") && is_read_only(green));
    for refused in [
        "blue-green create main",
        "volume upgrade main --to 18",
        "cluster delete main --yes",
        "cluster delete main-green --yes",
    ] {
        cluster.refused(refused, "blue/green deployment")?;
    }
    pooled.sql("create table late(n int)")?;
    assert!(cluster.run("blue-green show main")?.contains("table public.late (created)"));
    cluster.refused("blue-green switchover main", "table public.late (created)")?;
    pooled.sql("drop table late; select lo_put(7001, 0, 'new')")?;
    assert!(cluster.run("blue-green show main")?.contains("large object 7001"));
    cluster.refused("blue-green switchover main", "large object 7001")?;
    pooled.sql("select lo_put(7001, 0, 'old'); insert into orders(mood) values ('high'); insert into parts values (1)")?;
    pooled.sql("update keyless set n = 2 where ctid = (select min(ctid) from keyless); refresh materialized view totals")?;
    cluster.connect_to_database("other")?.batch_execute("insert into t default values")?;
    // A transaction that outlasts the timeout leaves blue as it is.
    let mut open = pooled.connect()?;
    open.batch_execute("begin; insert into parts values (2)")?;
    cluster.refused("blue-green switchover main --timeout 1s", "blue keeps its name")?;
    open.batch_execute("commit")?;
    assert!(is_read_only(green));

    assert_eq!(cluster.json("blue-green switchover main")?["state"], "switched");
    assert_eq!(verify(&cluster, ledger)?.errors, 0);
    open.batch_execute("insert into orders(mood) values ('low')")?;
    let all = "select concat_ws(' ', current_setting('server_version_num')::int / 10000, current_setting('work_mem'), (select sum(twice) from orders),
        (select sum(n) from keyless), (select count(*) from parts), (table totals), encode(lo_get(7001), 'escape'))";
    assert_eq!(pooled.sql(all)?, "18 9MB 12 3 2 2 old");
    cluster.connect_to_database("other")?.batch_execute("insert into t default values")?;
    let old = cluster.endpoint("main-old1", "writer")?;
    assert!(is_read_only(old) && old.sql(TRACES)? == "0");
    let overriding = "begin read write; insert into keyless values (9); commit";
    assert!(
        old.sql(overriding)
            .is_err_and(|error| format!("{error:#}").contains("has replaced this cluster"))
    );
    assert_eq!(cluster.json("volume allow-writes main-old1")?["was_replaced"], true);
    assert!(!is_read_only(old) && old.sql("select count(*) from keyless where n = 9")? == "1");
    cluster.run("blue-green delete main")?;
    cluster.run("cluster delete main-old1 --yes")?;

    cluster.down()?;
    cluster.resume()?;
    assert_eq!(pooled.sql(all)?, "18 9MB 12 3 2 2 old");
    cluster.run("status").map(drop)
}

#[cfg(feature = "suites")]
mod full {
    use std::process::Command;

    use anyhow::{Context as _, ensure};
    use serde_json::Value;
    use tests::cluster::systemd::eventually;

    use super::*;

    const LOGICAL: [&str; 4] = ["--set", "wal_level=logical", "--replicas", "1"];

    fn aws(cluster: &Cluster, words: &str) -> Result<Value> {
        let settings = cluster.json("dev env")?;
        let url = settings["AWS_ENDPOINT_URL"].as_str().context("the API's address")?;
        let variables = settings
            .as_object()
            .into_iter()
            .flatten()
            .filter_map(|(name, value)| Some((name, value.as_str()?)));
        let mut command = Command::new(tests::cluster::tools_dir().join("aws-tools/bin/aws"));
        command
            .env_clear()
            .envs(variables)
            .env("AWS_EC2_METADATA_DISABLED", "true")
            .env("HOME", cluster.data_dir());
        let output = command
            .arg("rds")
            .args(words.split(' '))
            .args(["--endpoint-url", url, "--output", "json"])
            .output()?;
        ensure!(output.status.success(), "{words}: {}", String::from_utf8_lossy(&output.stderr));
        Ok(serde_json::from_slice(&output.stdout)?)
    }

    #[test]
    fn the_aws_cli_upgrades_from_15_to_18_under_pgbench() -> Result<()> {
        let Some(_minor) = upgradable_to(18)? else { return Ok(()) };
        let cluster = Cluster::up(Options::with(&[&LOGICAL[..], &["--api", "on"]].concat()))?;
        let (pooled, ledger) = blue(&cluster)?;
        pooled.pgbench("-i -s 3")?.finish()?;
        let pgbench = pooled.pgbench("-n -c 8 -R 100 -T 3600")?;
        let wait_for = |status: &str| {
            eventually(|| {
                let found =
                    &aws(&cluster, "describe-blue-green-deployments")?["BlueGreenDeployments"][0];
                assert!(
                    !["INVALID_CONFIGURATION", "SWITCHOVER_FAILED"]
                        .iter()
                        .any(|bad| found["Status"] == *bad),
                    "{found}"
                );
                ensure!(found["Status"] == status, "{found}");
                Ok(found.clone())
            })
        };
        let source =
            "--source arn:aws:rds:us-east-1:000000000000:cluster:main --target-engine-version 18";
        aws(
            &cluster,
            &format!("create-blue-green-deployment --blue-green-deployment-name next {source}"),
        )?;
        let id = wait_for("AVAILABLE")?["BlueGreenDeploymentIdentifier"]
            .as_str()
            .context("an id")?
            .to_owned();
        aws(
            &cluster,
            &format!("switchover-blue-green-deployment --blue-green-deployment-identifier {id}"),
        )?;
        eprintln!("{}", wait_for("SWITCHOVER_COMPLETED")?["StatusDetails"]);
        assert_eq!(verify(&cluster, ledger)?.errors, 0);
        assert_eq!(
            pgbench.stop()?.to_string(),
            pooled.sql("select count(*) from pgbench_history")?
        );
        tests::workloads::tools::check_pgbench_sums(&cluster)?;
        assert!(pooled.sql("show server_version")?.starts_with("18"));
        aws(
            &cluster,
            &format!("delete-blue-green-deployment --blue-green-deployment-identifier {id}"),
        )
        .map(drop)
    }

    #[test]
    fn a_rewritten_table_or_a_missing_instance_blocks_and_a_rewind_is_cleaned_up() -> Result<()> {
        let backup = tempfile::tempdir()?;
        let cluster = Cluster::up(Options::with(&[
            "--set",
            "wal_level=logical",
            "--backup",
            &format!("file://{}/b", backup.path().display()),
        ]))?;
        let writer = cluster.endpoint("main", "writer")?;
        writer.sql(SCHEMA)?;
        cluster.run("blue-green create main")?;
        cluster.run("snapshot create during")?;
        writer.sql("truncate parts")?;
        writer.sql("vacuum full")?;
        assert_eq!(
            cluster.json("blue-green show main")?["replication"]["changes"],
            serde_json::json!([])
        );
        writer.sql("alter table keyless alter note type varchar(9) using 'lost'")?;
        cluster.refused("blue-green switchover main", "table public.keyless (rewritten)")?;
        cluster.run("cluster add-instance main")?;
        cluster.refused("blue-green switchover main", "add-instance main-green")?;
        cluster.refused("volume rewind main --snapshot during --check", "part of a blue/green")?;
        cluster.run("blue-green delete main")?;

        cluster.run("volume rewind main --snapshot during")?;
        assert_ne!(writer.sql(TRACES)?, "0");
        cluster.run("blue-green delete main")?;
        assert_eq!(writer.sql(TRACES)?, "0");
        cluster.refused("blue-green delete main", "has no blue/green deployment")?;

        // As after the loss of the control store.
        cluster.run("blue-green create main")?;
        let control = registry::Client::new(&cluster.control_address()?);
        let removal = |it: registry::Document| registry::DocumentWrite {
            key: it.key,
            expected: None,
            value: None,
        };
        control.write_documents(
            control.documents("blue-green/")?.into_iter().map(removal).collect(),
        )?;
        cluster.run("cluster delete main-green --yes")?;
        cluster.run("blue-green delete main")?;
        assert_eq!(writer.sql(TRACES)?, "0");
        Ok(())
    }

    #[test]
    fn all_obstacles_are_shown_and_their_remedies_keep_blues_instance_names() -> Result<()> {
        let cluster = Cluster::up(Options::with(&["--set", "wal_level=logical"]))?;
        let obstacles = || -> Result<usize> {
            let shown = cluster.json("blue-green show main")?;
            Ok(shown["obstacles"].as_array().context("no obstacles")?.len())
        };
        cluster.run("blue-green create main")?;
        for (side, count) in [("main", 2), ("main-green", 0)] {
            cluster.run(&format!("cluster add-instance {side}"))?;
            cluster.run(&format!("cluster modify {side} --set work_mem=9MB"))?;
            assert_eq!(obstacles()?, count);
        }
        for (instance, count) in [
            ("main local-1", 1),
            ("main main-1", 2),
            ("main-green main-green-1", 1),
            ("main-green local-1-green", 0),
        ] {
            cluster.run(&format!("cluster modify-instance {instance} --set jit=off"))?;
            assert_eq!(obstacles()?, count, "{instance}");
        }
        cluster.refused("volume rewind main-green --undo", "part of a blue/green")?;
        cluster.run("blue-green switchover main")?;
        assert_eq!(cluster.json("cluster show main")?["instances"][1]["name"], "main-1");
        Ok(())
    }

    fn kill_writer(cluster: &Cluster, name: &str) -> Result<()> {
        let shown = cluster.json(&format!("cluster show {name}"))?;
        let writer = shown["instances"]
            .as_array()
            .into_iter()
            .flatten()
            .find(|it| it["role"] == "writer" && it["state"] == "available");
        let process = writer.and_then(|it| it["process"].as_str()).context("no writer")?;
        cluster.kill(process, "KILL")?;
        cluster.start(process).ok(); // a replica may have taken over, or its cluster have been renamed
        Ok(())
    }

    /// Each round kills either side's writer at another moment of the creation, and of the switchover.
    #[test]
    fn a_failover_of_either_side_loses_and_doubles_nothing() -> Result<()> {
        let cluster = Cluster::up(Options::with(&LOGICAL))?;
        let (_, ledger) = blue(&cluster)?;
        let moments = [
            ("main", 1, 0),
            ("main-green", 3, 100),
            ("main", 3, 250),
            ("main-green", 4, 400),
            ("main", 2, 600),
            ("main-green", 3, 900),
        ];
        for (side, step, delay_ms) in moments {
            std::thread::scope(|scope| {
                let creation = scope.spawn(|| cluster.run("blue-green create main"));
                let is_before = || {
                    cluster
                        .json("operation list")
                        .is_ok_and(|all| all["operations"][0]["step"].as_u64() < Some(step))
                };
                while !creation.is_finished() && is_before() {}
                eventually(|| kill_writer(&cluster, side))?;
                creation.join().expect("no panic")
            })?;
            ledger.wait_for_progress(50, PATIENCE)?;
            std::thread::scope(|scope| {
                let switchover = scope.spawn(|| cluster.run("blue-green switchover main"));
                std::thread::sleep(std::time::Duration::from_millis(delay_ms));
                kill_writer(&cluster, side)
                    .or_else(|_| eventually(|| kill_writer(&cluster, "main")))?;
                switchover.join().expect("no panic")
            })?;
            ledger.wait_for_progress(50, PATIENCE)?;
            cluster.run("cluster delete main-old1 --yes")?;
        }
        verify(&cluster, ledger).map(drop)
    }
}
