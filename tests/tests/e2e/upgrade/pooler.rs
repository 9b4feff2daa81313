//! A pooled endpoint whose router and instances are of different releases, as during a rolling upgrade.

use std::path::Path;
use std::process::Child;

use anyhow::{Context as _, Result, ensure};
use postgres::{NoTls, SimpleQueryMessage};
use tests::cluster::systemd::eventually;
use tests::cluster::{PATIENCE, signal, wait_for_exit};

use super::dev::Dev;
use super::{Build, Cluster as _, Release, list, refused, scratch};

/// A local cluster trusts every client, so the role has a rule of its own.
const DECLARATION: &str = r#"
hba = ["host all web all scram-sha-256"]
roles = [{ name = "web", login = true, passwordFile = "password", connectionLimit = 20, inRoles = ["pg_monitor"] }]
databases = [{ name = "postgres", owner = "postgres", extensions = [{ name = "pg_trgm" }] }]
"#;

pub fn is_installed() -> bool {
    tests::PgBouncer::V1_18.is_installed()
}

/// Gives the cluster `main` the role `web`, which needs this password.
pub fn declare_role(dev: &Dev, password: &str) -> Result<()> {
    let dir = scratch()?;
    let file = dir.path().join("declaration.toml");
    std::fs::write(&file, DECLARATION)?;
    std::fs::write(dir.path().join("password"), password)?;
    dev.sixfold(&format!("cluster modify main --declare {}", file.display())).map(drop)
}

/// Logs in at `pooled-writer` as that role, and returns the first value of a query.
pub fn ask(dev: &Dev, password: &str, sql: &str) -> Result<String> {
    let mut login = dev.endpoint("main", "pooled-writer")?.config();
    let mut session = login.user("web").password(password).dbname("postgres").connect(NoTls)?;
    let first = session.simple_query(sql)?.into_iter().find_map(|message| match message {
        SimpleQueryMessage::Row(row) => row.get(0).map(str::to_owned),
        _ => None,
    });
    first.context("a row")
}

pub fn refuses(dev: &Dev, password: &str) -> Result<()> {
    refused(ask(dev, password, "select 1"), "authentication failed")
}

/// Stops the agent's router, and runs another build with the same arguments.
fn replace_router(dev: &Dev, build: &Build, dir: &Path) -> Result<Child> {
    let status = dev.json("status")?;
    let router = list(&status["processes"]).iter().find(|process| process["role"] == "router");
    let pid = &router.context("a router")?["pid"];
    let words = std::fs::read_to_string(format!("/proc/{pid}/cmdline"))?;
    dev.sixfold("dev kill router --signal TERM")?;
    // `dev up` is not its parent.
    let arguments = words.split_terminator('\0').filter(|word| !word.starts_with("--supervisor="));
    Ok(build.command().args(arguments.skip(1)).current_dir(dir).spawn()?)
}

fn wait_for_login(dev: &Dev, right: &str, wrong: &str) -> Result<()> {
    eventually(|| {
        ensure!(ask(dev, right, "select pg_is_in_recovery()")? == "f", "it leads to a replica");
        Ok(())
    })?;
    refuses(dev, wrong)
}

fn check_logins(dev: &Dev) -> Result<()> {
    wait_for_login(dev, "first", "second")?;
    dev.sixfold("failover")?;
    wait_for_login(dev, "first", "second")?;
    declare_role(dev, "second")?;
    wait_for_login(dev, "second", "first")
}

fn check_mixed(instances: &Build, router: &Build) -> Result<()> {
    let dir = scratch()?;
    let arguments = ["--replicas=1", "--backup=off", "--api=off"];
    let dev = Dev::up(instances, &dir.path().join("dev"), &arguments)?;
    declare_role(&dev, "first")?;
    dev.sixfold("cluster modify main --pooler on")?;
    dev.wait_for_instance("replica-1", "replica")?;
    let mut router = replace_router(&dev, router, dir.path())?;
    let checked = check_logins(&dev).with_context(|| dev.logs());
    ensure!(router.try_wait()?.is_none(), "the router has ended: {checked:?}");
    signal(router.id(), libc::SIGTERM);
    wait_for_exit(&mut router, PATIENCE)?;
    checked
}

#[cfg(feature = "suites")]
#[test]
#[ignore = "needs the release's binaries: make test-upgrade"]
fn with_release_a_pool_serves_password_logins_for_instances_of_the_other_release() -> Result<()> {
    Release::for_each_built(|release| {
        if release < Release::V0_4 || !is_installed() {
            return Ok(());
        }
        let (released, current) = (release.build()?, Build::current());
        check_mixed(&current, &released).context("with the release's router")?;
        check_mixed(&released, &current).context("with the release's instances")
    })
}
