//! Tours of the interfaces that the releases from 0.2.0 on have added: commands, routes, metrics and SQL functions.

use anyhow::{Context as _, Result};
use serde_json::Value;
use tests::Stock;
use tests::cluster::connect_to;
use tests::cluster::systemd::eventually;
use tests::hard::{column, directory_for_postgres};

use super::super::dev::Dev;
use super::super::outputs::{Lines, Tour, note};
use super::super::{Build, Cluster as _, NODES, Release, http, scratch};
use super::rds::{self, Api};

const READING_COMMANDS: [&str; 10] = [
    "access-key list",
    "backup status --volume main",
    "cert list",
    "cluster hosts",
    "cluster list",
    "cluster show main",
    "dev env",
    "key status",
    "snapshot list",
    "volume files main",
];
const CHANGING_COMMANDS: [&str; 14] = [
    "snapshot create tuesday",
    "snapshot delete tuesday",
    "volume clone main copy",
    "cluster create copy --existing-volume",
    "cluster modify copy --auto-pause 1h",
    "cluster add-instance copy second",
    "cluster set-endpoint copy reports --members second",
    "cluster remove-endpoint copy reports",
    "cluster remove-instance copy second",
    "cluster stop copy",
    "cluster delete copy --yes",
    "cert issue operator",
    "cert revoke operator",
    "access-key create reader --read-only",
];
/// Asked for a thing that does not exist, and with a body that is not JSON: the status shows that the route is served.
const OTHER_ROUTES: [&str; 20] = [
    "GET /documents",
    "GET /hosts/{id}/assignments",
    "GET /hosts/{id}/routes",
    "POST /backup/heartbeats",
    "POST /clusters",
    "POST /clusters/{id}",
    "POST /documents",
    "POST /global",
    "POST /global/{id}",
    "POST /hosts",
    "POST /hosts/{id}/activity",
    "POST /hosts/{id}/heartbeat",
    "POST /regions/check",
    "POST /regions/sync",
    "POST /replication/heartbeats",
    "POST /replication/requests",
    "POST /volumes/seeded",
    "POST /volumes/{id}/restored",
    "POST /volumes/{id}/rewind",
    "POST /volumes/{id}/suspend",
];
const API_ROUTES: [&str; 7] = [
    "GET /",
    "GET /?Action=DescribeDBClusters",
    "POST /?Action=DescribeDBClusters",
    "GET /healthz",
    "POST /console/session",
    "GET /console/overview",
    "POST /console/actions",
];
const SQL_INTERFACE: &str = "
    select format('sql function | %s(%s) returns %s',
                  proname, pg_get_function_arguments(oid), pg_get_function_result(oid))
    from pg_proc where proname ~ '^(aurora|sixfold)_'
    union all select 'sql setting | ' || name from pg_settings where name ~ '^(rds|sixfold)\\.'
    union all select 'sql role | ' || rolname from pg_roles where rolname ~ '^rds_'";
/// `pg_settings` leaves them out.
const UNLISTED_SETTINGS: [&str; 3] = ["sixfold.allow_changes", "sixfold.follower", "sixfold.green"];

/// The part of [`manage`] that 0.3.0 added.
fn manage_0_3(tour: &mut Tour<'_>, volume: &str, expected: &Lines) -> Result<()> {
    let dev = tour.dev;
    let (control, api) = (dev.address("addresses", "control")?, dev.address("addresses", "api")?);
    let writer = dev.http_address("writer")?;
    tour.settle(expected, |tour| {
        tour.run("backup retention")?;
        tour.run("settings show work_mem")?;
        for path in [
            "/backup/history",
            "/backup/retentions",
            "/health",
            "/idle-volumes",
            "/out-of-service",
            "/volumes/{id}/activation",
        ] {
            tour.get(path, volume)?;
        }
        tour.request(&writer, "GET /logs", "", "").map(drop)
    })?;
    for (address, route) in [
        (&control, "POST /backup/requests"),
        (&control, "POST /clusters/{id}/rename"),
        (&control, "POST /nodes/{id}/failure"),
        (&control, "POST /volumes/{id}/activate"),
        (&control, "POST /volumes/{id}/activation"),
        (&control, "POST /volumes/{id}/retention"),
        (&api, "GET /console/insight"),
        (&writer, "POST /replica-failure"),
    ] {
        tour.request(address, route, "none", "[")?;
    }
    // Their replies depend on the load.
    for path in ["/cpu", "/insight"] {
        tour.seen.insert(format!("GET {path} {}", http(&writer, "GET", path, "")?.0));
    }
    tour.run("volume activate main")?;
    tour.run("volume rewind main --snapshot monday --check")?;
    // Its exit status, and whether it has a remedy to give, depend on this machine.
    let report = dev.command(&["doctor", "--json"]).output()?;
    let mut report: Value = serde_json::from_slice(&report.stdout).context("doctor's JSON")?;
    for finding in report["findings"].as_array_mut().into_iter().flatten() {
        finding.get_mut("remedy").map(Value::take);
    }
    note(&mut tour.seen, "doctor", "", &report);
    Ok(())
}

/// The part of [`manage`] that 0.4.0 added. The fixture `blue_green` tours what needs a deployment or a pooler.
fn manage_0_4(tour: &mut Tour<'_>, volume: &str, expected: &Lines) -> Result<()> {
    let dev = tour.dev;
    let (control, writer) = (dev.address("addresses", "control")?, dev.http_address("writer")?);
    tour.settle(expected, |tour| {
        tour.run("node balance")?;
        for path in ["/balance", "/replicas", "/volumes/{id}/pooled", "/volumes/{id}/switchover"] {
            tour.get(path, volume)?;
        }
        tour.request(&writer, "GET /jobs", "", "").map(drop)
    })?;
    for (address, route) in [
        (&control, "POST /balance"),
        (&control, "POST /hosts/{id}/fitness"),
        (&control, "POST /volumes/{id}/fitness"),
        (&control, "POST /volumes/{id}/switchover"),
        (&writer, "POST /freeze"),
        (&writer, "POST /pooler"),
    ] {
        tour.request(address, route, "none", "[")?;
    }
    tour.run("node balance --pause")?;
    tour.run("cluster modify-instance main local-1 --set lock_timeout=77s")
}

/// The part of [`manage`] that 0.5.0 added. The fixture `policy` tours what needs an installation.
fn manage_0_5(tour: &mut Tour<'_>, volume: &str, expected: &Lines) -> Result<()> {
    let dev = tour.dev;
    let (control, api) = (dev.address("addresses", "control")?, dev.address("addresses", "api")?);
    tour.run("access-key create team --level operate --clusters shop-* --valid-for 30d")?;
    tour.settle(expected, |tour| {
        tour.run("audit")?;
        tour.get("/targets", volume)?;
        tour.request(&control, "POST /audit/search", "", "{}").map(drop)
    })?;
    for (address, route) in [
        (&control, "POST /audit"),
        (&control, "POST /claims/check"),
        (&control, "POST /volumes/{id}/allow-writes"),
        (&api, "GET /console/audit"),
        (&api, "GET /console/installation"),
        (&dev.http_address("writer")?, "POST /pooler/access"),
    ] {
        tour.request(address, route, "none", "[")?;
    }
    // What its lists have depends on the load.
    let mut insight = dev.json("insight main")?;
    for value in insight.as_object_mut().into_iter().flat_map(|fields| fields.values_mut()) {
        value.as_array_mut().map(Vec::clear);
    }
    note(&mut tour.seen, "insight main", "", &insight);
    let verified = dev.wait_for("verify-volume --all", "every page is verified", |_| true)?;
    note(&mut tour.seen, "verify-volume --all", "", &verified);
    for name in UNLISTED_SETTINGS {
        dev.connect()?.batch_execute(&format!("show {name}"))?;
        tour.seen.insert(format!("sql setting | {name}"));
    }
    tour.run("volume allow-writes main")
}

/// Tours a local cluster that has backup and the API.
pub fn manage(tour: &mut Tour<'_>, release: Release, expected: &Lines) -> Result<()> {
    let dev = tour.dev;
    let api = Api::sign_in(dev)?;
    let volume = dev.json("status")?["volume"]["id"].as_str().context("an id")?.to_owned();
    tour.settle(expected, |tour| {
        READING_COMMANDS.into_iter().try_for_each(|command| tour.run(command))?;
        for path in ["/backup", "/clusters", "/clusters/{id}", "/hosts"] {
            tour.get(path, "main")?;
        }
        tour.get("/volumes/{id}/instances", &volume)?;
        rds::note_replies(tour, &api, release)?;
        tour.metrics("api")?;
        NODES.into_iter().try_for_each(|node| tour.metrics_as("a node", node))
    })?;
    let (control, server) =
        (dev.address("addresses", "control")?, dev.address("addresses", "api")?);
    for (address, routes) in [(control, &OTHER_ROUTES[..]), (server, &API_ROUTES[..])] {
        routes.iter().try_for_each(|route| tour.request(&address, route, "none", "[").map(drop))?;
    }
    tour.seen.extend(column::<String>(&mut dev.connect()?, SQL_INTERFACE)?);
    rds::note_actions(tour, &api, release, expected)?;
    if release >= Release::V0_3 {
        manage_0_3(tour, &volume, expected)?;
    }
    if release >= Release::V0_4 {
        manage_0_4(tour, &volume, expected)?;
    }
    if release >= Release::V0_5 {
        manage_0_5(tour, &volume, expected)?;
    }
    CHANGING_COMMANDS.into_iter().try_for_each(|command| tour.run(command))
}

/// The part of [`long_commands`] that 0.4.0 added.
fn replicate_logically(tour: &mut Tour<'_>) -> Result<()> {
    let dir = directory_for_postgres()?;
    let source = Stock::start(dir.path(), &[("wal_level", "logical")])?;
    connect_to(source.port)?
        .batch_execute("create table t(n int primary key); insert into t values (1)")?;
    let from = format!("postgres://postgres@127.0.0.1:{}/postgres", source.port);
    for command in ["import --logical --check", "import --logical --cutover"] {
        let arguments = format!("{command} --volume shop --from {from}");
        // In 0.4.0, a cutover that has to make the copy first succeeds only when it is repeated.
        tour.run_as(command, &arguments).or_else(|_| tour.run_as(command, &arguments))?;
    }
    tour.dev.sixfold("cluster create shop --existing-volume --set wal_level=logical")?;
    tour.run("blue-green create shop")
}

/// The part of [`long_commands`] that 0.5.0 added. Only a volume that cannot be opened can be salvaged.
fn check_salvage(tour: &mut Tour<'_>) -> Result<()> {
    let lost = ["a1", "b1", "c1"];
    for node in lost {
        tour.dev.sixfold(&format!("dev kill {node}"))?;
    }
    eventually(|| tour.run("volume salvage main rescued --check"))?;
    lost.into_iter().try_for_each(|node| tour.dev.sixfold(&format!("dev start {node}")).map(drop))
}

/// Tours the commands that copy a whole database.
pub fn long_commands(build: &Build, release: Release) -> Result<Lines> {
    let (scratch, exported) = (scratch()?, directory_for_postgres()?);
    let dev = Dev::up(build, &scratch.path().join("dev"), &["--pg-version=15", "--api=off"])?;
    let (mut tour, exported) = (Tour::new(&dev)?, exported.path().join("data"));
    dev.snapshot("monday")?;
    tour.run("backup verify")?;
    tour.run_as("export", &format!("export --to {}", exported.display()))?;
    tour.run_as("import", &format!("import --volume imported --from {}", exported.display()))?;
    tour.run("volume rewind main --snapshot monday")?;
    if release >= Release::V0_3 {
        tour.run("volume upgrade main --to 18 --check")?;
    }
    tour.run("volume upgrade main --to 18")?;
    if release >= Release::V0_3 {
        dev.wait_for("backup status --volume imported", "the import has a backup", |status| {
            status["volumes"][0]["latest_time"].is_string()
        })?;
        tour.run("backup restart --volume imported")?;
        dev.sixfold("volume delete imported")?;
        tour.run("backup delete imported --yes")?;
    }
    if release >= Release::V0_4 {
        replicate_logically(&mut tour)?;
    }
    if release >= Release::V0_5 {
        check_salvage(&mut tour)?;
    }
    dev.sixfold("dev kill control")?;
    tour.run("control recover --dry-run")?;
    Ok(tour.seen)
}
