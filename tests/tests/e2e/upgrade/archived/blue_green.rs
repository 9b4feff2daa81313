//! A local cluster of PostgreSQL 15 in the middle of a blue/green deployment, from 0.4.0 on.
//!
//! It also has that release's other new records: a DB proxy with its pooler, a declaration, an instance's own parameter,
//! a paused balancer, and an operation whose command was killed.
//! From 0.5.0 on, a second cluster has been switched over, and can be switched back.

use std::os::unix::process::ExitStatusExt as _;
use std::path::Path;

use anyhow::{Result, ensure};
use tests::cluster::systemd::eventually;

use super::super::dev::Dev;
use super::super::outputs::{Lines, Tour, note};
use super::super::{Build, Cluster as _, Release, data, list, pooler, refused};
use super::rds::Api;
use super::{DEV_LEFT_OUT, Fixture, Opening, relocate_dev};

pub(super) const FIXTURE: Fixture = Fixture {
    name: "blue-green",
    since: Release::V0_4,
    can_run: |_| pooler::is_installed(),
    write,
    left_out: DEV_LEFT_OUT,
    relocate: relocate_dev,
    open,
};

const PASSWORD: &str = "fixture-password";
const PROXY: [&str; 4] = [
    "CreateDBProxy DBProxyName=front EngineFamily=POSTGRESQL IdleClientTimeout=900 RoleArn=role \
     Auth.member.1.SecretArn=secret VpcSubnetIds.member.1=subnet-a",
    "ModifyDBProxyTargetGroup DBProxyName=front TargetGroupName=default \
     ConnectionPoolConfig.MaxConnectionsPercent=60 ConnectionPoolConfig.ConnectionBorrowTimeout=45",
    "RegisterDBProxyTargets DBProxyName=front DBClusterIdentifiers.member.1=main",
    "CreateDBProxyEndpoint DBProxyName=front DBProxyEndpointName=reports TargetRole=READ_ONLY \
     VpcSubnetIds.member.1=subnet-a",
];
/// Each request, and something stored that its reply has.
const REPLIES: [(&str, &str); 5] = [
    ("DescribeBlueGreenDeployments", "main-green"),
    ("DescribeDBProxies", r#""IdleClientTimeout":900"#),
    ("DescribeDBProxyEndpoints", r#""TargetRole":"READ_ONLY""#),
    ("DescribeDBProxyTargetGroups DBProxyName=front", r#""MaxConnectionsPercent":60"#),
    ("DescribeDBProxyTargets DBProxyName=front", r#""TrackedClusterId":"main""#),
];

/// Begins to clone the cluster, and is killed before the first step.
fn interrupt_clone(dev: &Dev, name: &str) -> Result<()> {
    let mut command = dev.command(&["volume", "clone", "main", name]);
    let output = command.env("SIXFOLD_KILL_AFTER_STEP", "0").output()?;
    ensure!(output.status.signal() == Some(libc::SIGKILL), "it was not killed: {output:?}");
    Ok(())
}

/// Counts the rows of a copy of `main`, after adding one.
fn add_row(dev: &Dev, cluster: &str) -> Result<String> {
    let writer = dev.endpoint(cluster, "writer")?;
    writer.sql("insert into t select max(n) + 1 from t")?;
    writer.sql("select count(*) from t")
}

fn switch_reversibly(dev: &Dev) -> Result<()> {
    dev.sixfold("volume clone main shop")?;
    dev.sixfold("cluster create shop --existing-volume")?;
    dev.sixfold("blue-green create shop")?;
    dev.sixfold("blue-green switchover shop --reversible")?;
    ensure!(add_row(dev, "shop")? == "1001");
    Ok(())
}

/// Old blue still refuses commits, and gets those from before and after the archive was written.
fn switch_back(tour: &mut Tour<'_>) -> Result<()> {
    let dev = tour.dev;
    redirect(dev, "shop-old1", "shop")?;
    eventually(|| dev.endpoint("shop", "writer")?.sql("select 1"))?;
    refused(add_row(dev, "shop-old1"), "read-only transaction")?;
    ensure!(add_row(dev, "shop")? == "1002");
    tour.run("blue-green show shop")?;
    tour.run("blue-green switch-back shop --reversible")?;
    ensure!(add_row(dev, "shop")? == "1003");
    Ok(())
}

fn write(release: Release, dir: &Path) -> Result<()> {
    let arguments = ["--pg-version=15", "--backup=off", "--set=wal_level=logical"];
    let dev = Dev::up(&release.build()?, dir, &arguments)?;
    pooler::declare_role(&dev, PASSWORD)?;
    let api = Api::sign_in(&dev)?;
    PROXY.into_iter().try_for_each(|request| api.call(request).map(drop))?;
    dev.sixfold("cluster modify-instance main local-1 --set lock_timeout=77s")?;
    dev.sixfold("node balance --pause")?;
    let mut client = dev.connect()?;
    client.batch_execute(
        "create table t(n int primary key); grant select on t to web;
         insert into t select generate_series(1, 1000)",
    )?;
    if release >= Release::V0_5 {
        switch_reversibly(&dev)?;
    }
    dev.sixfold("blue-green create main --set work_mem=9MB")?;
    client.batch_execute("insert into t select generate_series(1001, 2000)")?;
    // The API server would finish the operation.
    dev.sixfold("dev kill api")?;
    interrupt_clone(&dev, "unfinished")?;
    dev.sixfold("node wait")?;
    dev.crash()
}

/// Checks the number of rows and two parameters, as the declared role sees them through the pooler.
fn check_pooled(dev: &Dev, expected: &str) -> Result<()> {
    let sql = "select concat_ws(' ', count(*), current_setting('work_mem'), current_setting('lock_timeout')) from t";
    let found = eventually(|| pooler::ask(dev, PASSWORD, sql))?;
    ensure!(found == expected, "the pooled endpoint has {found}, not {expected}");
    pooler::refuses(dev, "wrong")
}

/// A follower's subscription has its source's address, which differs in each run of a fixture.
fn redirect(dev: &Dev, follower: &str, source: &str) -> Result<()> {
    let source = eventually(|| dev.endpoint(source, "writer"))?.0;
    let query = format!(
        "select format('alter subscription %I connection %L', subname,
                       regexp_replace(subconninfo, 'host=[^&]*&port=[^&]*', 'host={}&port={}'))
         from pg_subscription",
        source.ip(),
        source.port()
    );
    eventually(|| {
        let writer = dev.endpoint(follower, "writer")?;
        let allow = "set sixfold.allow_changes = on";
        writer.sql(&format!("begin read write; {allow}; {}; commit", writer.sql(&query)?)).map(drop)
    })
}

fn tour_operations(tour: &mut Tour<'_>) -> Result<()> {
    tour.dev.sixfold("dev kill api")?;
    interrupt_clone(tour.dev, "copy")?;
    tour.run("operation list")?;
    tour.run("operation cancel copy")?;
    interrupt_clone(tour.dev, "copy")?;
    tour.run("operation resume copy")
}

fn open(&Opening { build, release, expected }: &Opening<'_>, dir: &Path) -> Result<Lines> {
    let dev = Dev::up(build, dir, &[])?;
    redirect(&dev, "main-green", "main")?;
    check_pooled(&dev, "2000 4MB 77s")?;
    dev.connect()?.batch_execute("insert into t values (2001)")?;
    ensure!(dev.json("node balance")?["paused"] == true, "the balancer runs");
    let (api, mut tour) = (Api::sign_in(&dev)?, Tour::new(&dev)?);
    for (request, stored) in REPLIES {
        let reply = api.call(request)?.to_string();
        ensure!(reply.contains(stored), "{request}: {reply}");
    }
    dev.wait_for("cluster show main", "the READ_ONLY endpoint keeps off the writer", |shown| {
        *build != Build::current() || shown["pooler"]["replicas_only"] == true
    })?;
    dev.wait_for("operation list", "the API server has finished the clone", |listed| {
        list(&listed["operations"]).is_empty()
    })?;
    dev.sixfold("volume show unfinished")?;
    data::check_nodes(&dev)?;
    dev.wait_for("cluster show main-green", "green runs", |green| green["state"] == "available")?;
    if let Some(expected) = expected {
        tour.settle(expected, |tour| {
            for command in ["blue-green list", "blue-green show main", "cluster show main"] {
                tour.run(command)?;
            }
            for (request, _) in REPLIES {
                note(&mut tour.seen, &format!("rds reply {request}"), "", &api.call(request)?);
            }
            tour.metrics("router")
        })?;
    }
    tour.run("blue-green switchover main")?;
    check_pooled(&dev, "2001 9MB 77s")?;
    tour.run("blue-green delete main")?;
    if release >= Release::V0_5 {
        switch_back(&mut tour)?;
    }
    tour_operations(&mut tour)?;
    Ok(tour.seen)
}
