//! Instances on hosts that differ: where they cannot start, and where they cannot serve their databases.

mod site;

use std::fs;
use std::net::{SocketAddr, TcpListener};
use std::process::Command;

use anyhow::{Context as _, Result, ensure};
use postgres::{Client, NoTls};
use serde_json::Value;
use site::{PASSWORD, Site, address, instance, run};
use tests::cluster::free_port_pair;

const SMALL: &str = "--set shared_buffers=16MB";
const CREATE_SHOP: &str = "create database shop template template0 locale 'sv_SE.UTF-8'";
const NO_LOCALE: &str = "the locale sv_SE.UTF-8 of database shop is not installed";

fn connect(address: SocketAddr, database: &str) -> Result<Client> {
    let mut config = postgres::Config::new();
    config.hostaddr(address.ip()).port(address.port()).user("app").password(PASSWORD);
    config.dbname(database).connect(NoTls).with_context(|| format!("connect to {address}"))
}

fn says(value: &Value, text: &str) -> bool {
    value.as_str().is_some_and(|value| value.contains(text))
}

fn is(cluster: &Value, name: &str, role: &str, state: &str) -> bool {
    instance(cluster, name)["role"] == role && instance(cluster, name)["state"] == state
}

fn can_mount() -> bool {
    let made = run(Command::new("unshare").args(["--mount", "true"]));
    made.inspect_err(|error| {
        eprintln!("skipped (no privilege): hosts cannot have their own mounts: {error}")
    })
    .is_ok()
}

/// Starts a host with locales of its own: C.UTF-8, and Swedish if `is_swedish`.
fn add_host(site: &mut Site, name: &str, is_swedish: bool, more_mounts: &str) -> Result<()> {
    let locales = site.path(&format!("{name}-root/usr/lib/locale"));
    run(Command::new("install").args(["-d", "-m755"]).arg(&locales))?;
    run(Command::new("cp").args(["-a", "/usr/lib/locale/C.utf8"]).arg(&locales))?;
    if is_swedish {
        install_locale(site, name)?;
    }
    let mounts = format!("mount --bind '{}' /usr/lib/locale {more_mounts}", locales.display());
    site.add_host(name, Some(&mounts), &[])
}

/// Into the archive, as `locale-gen` does. The content is that of C.UTF-8, so no sources are needed.
fn install_locale(site: &Site, host: &str) -> Result<()> {
    let (compiled, root) = (site.path("sv_SE.utf8"), site.path(&format!("{host}-root")));
    run(Command::new("cp").args(["-aT", "/usr/lib/locale/C.utf8"]).arg(&compiled))?;
    run(Command::new("localedef")
        .arg("--prefix")
        .arg(&root)
        .arg("--add-to-archive")
        .arg(&compiled))?;
    run(Command::new("chmod").args(["-R", "a+rX"]).arg(root)).map(drop)
}

/// The cluster `db`, with its writer `db-1` on host `a`, which has the locale, and `db-2` on `b`, which lacks it and is
/// the first choice otherwise. Returns what `cluster show` says once that is noticed.
fn with_unfit_replica(site: &mut Site) -> Result<Value> {
    add_host(site, "a", true, "")?;
    add_host(site, "b", false, "")?;
    let port = free_port_pair()?;
    site.create("db", port, SMALL)?;
    site.sixfold("cluster add-instance db --az b --tier 0")?;
    connect((site.ip("a"), port).into(), "postgres")?.batch_execute(CREATE_SHOP)?;
    site.until_shown("db", "the replica has failed", |shown| {
        is(shown, "db-2", "replica", "failed")
            && says(&instance(shown, "db-2")["problem"], NO_LOCALE)
    })
}

#[test]
fn an_instance_leaves_a_broken_directory_and_then_ports_that_are_taken() -> Result<()> {
    let mut site = Site::start()?;
    site.add_host("a", None, &[])?;
    site.add_host("b", None, &[])?;
    let port = free_port_pair()?;
    fs::write(site.path("a/instances/db-1"), "not a directory")?;
    // The endpoints take the first two ports, and the router the first internal one.
    let taken =
        [port + 2, site.internal_port() + 1].map(|port| TcpListener::bind((site.ip("b"), port)));
    ensure!(taken.iter().all(Result::is_ok), "{taken:?}");

    let shown = site.create("db", port, SMALL)?;
    let moved = instance(&shown, "db-1");
    ensure!(moved["state"] == "available", "{shown:#}");
    ensure!(address(&moved["address"])? == (site.ip("b"), port + 3).into(), "{shown:#}");
    connect((site.ip("a"), port).into(), "postgres")?.batch_execute("create table t ()")?;
    let text = site.sixfold("cluster show db")?;
    ensure!(
        text.contains("db-1 was given other internal ports on b: another process listens on"),
        "{text}"
    );
    let log = fs::read_to_string(site.path("control.log"))?;
    ensure!(log.contains(" on b: cannot write to "), "{log}");
    Ok(())
}

#[test]
fn a_replica_without_a_databases_locale_is_named_and_passed_over_until_that_is_installed()
-> Result<()> {
    if !can_mount() {
        return Ok(());
    }
    let mut site = Site::start()?;
    let shown = with_unfit_replica(&mut site)?;
    ensure!(shown["state"] == "available", "{shown:#}");
    let status = site.sixfold("status --volume db")?;
    ensure!(status.contains(&format!("db-2 is unfit: {NO_LOCALE}")), "{status}");
    let doctor = site.json("doctor")?;
    let mut findings = doctor["findings"].as_array().into_iter().flatten();
    ensure!(
        findings.any(|it| it["check"] == "fitness" && says(&it["message"], NO_LOCALE)),
        "{doctor:#}"
    );
    site.until("the metric counts it", || {
        let metrics = ureq::get(format!("http://{}/metrics", site.control())).call()?;
        let metrics = metrics.into_body().read_to_string()?;
        Ok(metrics
            .lines()
            .any(|line| line.contains("control_instances_unfit") && line.ends_with(" 1")))
    })?;
    let refusal =
        site.sixfold("failover --volume db").err().context("it was promoted")?.to_string();
    ensure!(
        refusal.contains("db-2 cannot be promoted") && refusal.contains(NO_LOCALE),
        "{refusal}"
    );
    let reader = address(&shown["endpoints"][1]["addresses"][0])?;
    site.until("readers get the writer", || Ok(connect(reader, "shop").is_ok()))?;

    // Host b then has fewer instances, and its replica the better tier.
    site.sixfold("cluster add-instance db --az a")?;
    let shown = site.json("cluster add-instance db db-4 --no-wait")?;
    ensure!(instance(&shown, "db-4")["host"] == "a", "{shown:#}");
    site.sixfold("cluster remove-instance db db-4")?;
    site.sixfold("cluster remove-instance db db-1")?;
    site.until_shown("db", "the fit replica writes", |shown| {
        is(shown, "db-3", "writer", "available")
    })?;

    install_locale(&site, "b")?;
    let shown =
        site.until_shown("db", "it is fit", |shown| is(shown, "db-2", "replica", "available"))?;
    connect(address(&instance(&shown, "db-2")["address"])?, "shop").map(drop)
}

mod full {
    use std::net::TcpStream;
    use std::os::unix::fs::symlink;

    use super::*;

    #[test]
    fn the_instances_of_a_lost_host_all_start_on_the_next() -> Result<()> {
        let mut site = Site::start()?;
        site.add_host("a", None, &[])?;
        let clusters = [("one", free_port_pair()?), ("two", free_port_pair()?)];
        for (name, port) in clusters {
            site.create(name, port, SMALL)?;
            connect((site.ip("a"), port).into(), "postgres")?.batch_execute("create table t ()")?;
        }
        site.add_host("b", None, &[])?;
        site.lose_host("a")?;
        for (name, port) in clusters {
            let own = format!("{name}-1");
            let shown = site.until_shown(name, "it runs on b", |shown| {
                instance(shown, &own)["host"] == "b" && is(shown, &own, "writer", "available")
            })?;
            ensure!(says(&instance(&shown, &own)["last_move"], "stopped responding"), "{shown:#}");
            connect((site.ip("b"), port).into(), "postgres")?.batch_execute("table t")?;
            let shown = site.sixfold(&format!("cluster show {name}"))?;
            ensure!(shown.contains("stopped responding"), "{shown}");
            let changed = site.sixfold(&format!("cluster modify {name} --set work_mem=5MB"))?;
            ensure!(!changed.contains("stopped responding"), "{changed}");
        }
        Ok(())
    }

    #[test]
    fn a_cluster_whose_writer_lacks_a_locale_has_failed_even_for_a_new_leader() -> Result<()> {
        if !can_mount() {
            return Ok(());
        }
        let mut site = Site::start()?;
        with_unfit_replica(&mut site)?;
        site.kill("control")?;
        site.lose_host("a")?;
        site.start_control()?;
        let has_failed = |cause: &'static str| {
            move |shown: &Value| {
                is(shown, "db-2", "writer", "failed")
                    && shown["state"] == "failed"
                    && says(&shown["problem"], cause)
            }
        };
        site.until_shown("db", "the last replica writes", has_failed(NO_LOCALE))?;
        install_locale(&site, "b")?;
        site.until_shown("db", "a reboot is due", has_failed("needs a restart"))?;
        site.sixfold("cluster reboot db db-2")?;
        let shown = site.until_shown("db", "it works", |shown| {
            shown["state"] == "available" && is(shown, "db-2", "writer", "available")
        })?;
        connect(address(&instance(&shown, "db-2")["address"])?, "shop").map(drop)
    }

    #[test]
    fn an_extensions_library_makes_a_difference_and_a_collation_version_that_all_lack_does_not()
    -> Result<()> {
        if !can_mount() || !tests::installed::extension("citext") {
            return Ok(());
        }
        let libdir =
            run(Command::new(tests::tools::pg_bin().join("pg_config")).arg("--pkglibdir"))?;
        let library = format!("{}/citext.so", libdir.trim());
        let version = run(Command::new(tests::tools::pg_bin().join("pg_config")).arg("--version"))?;
        let major = version.split([' ', '.']).nth(1).context("no version")?;
        let mut site = Site::start()?;
        add_host(&mut site, "a", true, "")?;
        add_host(&mut site, "b", true, &format!("&& mount --bind /dev/null '{library}'"))?;
        let port = free_port_pair()?;
        site.create("db", port, &format!("{SMALL} --instances 2 --engine-version {major}"))?;
        let writer = (site.ip("a"), port).into();
        let mut session = connect(writer, "postgres")?;
        session.batch_execute(CREATE_SHOP)?;
        session.batch_execute(
            "update pg_database set datcollversion = '2.17' where datname = 'shop'",
        )?;
        session.batch_execute(
            "create collation de (provider = icu, locale = 'de');
             create collation old (provider = icu, locale = 'sv', version = '1.2');
             create table t (a text collate de, b text collate old)",
        )?;
        site.until("both are named", || {
            let status = site.sixfold("status --volume db")?;
            let line = status.lines().find(|line| line.contains("db-2 cannot serve everything"));
            let line = line.with_context(|| status.clone())?;
            Ok(line.contains("database shop is sorted with glibc 2.17")
                && line.contains("collation old in")
                && !line.contains("collation de"))
        })?;
        ensure!(is(&site.json("cluster show db")?, "db-2", "replica", "available"));

        connect(writer, "shop")?.batch_execute("create extension citext")?;
        let cause =
            "the library $libdir/citext of extension citext in database shop is not installed";
        site.until_shown("db", "it is unfit", |shown| {
            says(&instance(shown, "db-2")["problem"], cause)
        })?;
        site.sixfold("failover --volume db --force")?;
        site.until_shown("db", "both serve", |shown| {
            is(shown, "db-2", "writer", "available") && is(shown, "db-1", "replica", "available")
        })?;
        site.sixfold("failover --volume db")?;
        site.until_shown("db", "it is unfit again", |shown| {
            is(shown, "db-2", "replica", "failed")
        })?;
        run(Command::new("nsenter").args([
            "--mount",
            "-t",
            &site.pid("b").to_string(),
            "umount",
            &library,
        ]))?;
        site.until_shown("db", "it is fit", |shown| is(shown, "db-2", "replica", "available"))
            .map(drop)
    }

    /// The worker that reads the needs is a process in the database, and here it waits for a lock.
    #[test]
    fn reading_the_needs_does_not_keep_a_database_from_being_copied_or_dropped() -> Result<()> {
        let dev = tests::Cluster::up(tests::Options::default())?;
        let mut admin = dev.connect()?;
        admin.batch_execute("create database old")?;
        let mut config = postgres::Config::new();
        config.host("127.0.0.1").port(dev.writer_port()).user("postgres").dbname("old");
        let mut session = config.connect(NoTls)?;
        // Without a lock timeout, which the worker sets only once it has connected.
        session.batch_execute("create collation plain from \"C\"")?;
        session.batch_execute("begin; lock pg_class")?;
        let workers =
            "select count(*) from pg_locks where not granted and relation = 'pg_class'::regclass";
        for expected in [1_i64, 0] {
            let begun = std::time::Instant::now();
            while admin.query_one(workers, &[])?.get::<_, i64>(0) != expected {
                ensure!(
                    begun.elapsed() < tests::cluster::PATIENCE,
                    "never {expected} waiting\n{}",
                    dev.logs()
                );
                std::thread::sleep(std::time::Duration::from_millis(20));
            }
        }
        drop(session);
        for _ in 0..10 {
            admin.batch_execute("create database new template old")?;
            admin.batch_execute("drop database old")?;
            admin.batch_execute("alter database new rename to old")?;
        }
        Ok(())
    }

    #[test]
    fn a_mariadb_replica_is_unfit_without_a_file_that_the_writer_has_for_a_function() -> Result<()>
    {
        if !tests::installed::mariadb() {
            return Ok(());
        }
        let mut site = Site::start()?;
        for host in ["a", "b"] {
            // An installation of its own, with its own folder of plugins.
            let base = site.path(&format!("{host}-usr"));
            run(Command::new("install").args(["-d", "-m755"]).arg(base.join("lib/mysql/plugin")))?;
            for folder in ["bin", "sbin", "share"] {
                symlink(
                    tests::tools::mariadbd().with_file_name("..").join(folder),
                    base.join(folder),
                )?;
            }
            site.add_host(host, None, &[("SIXFOLD_MARIADBD", base.join("sbin/mariadbd"))])?;
        }
        let port = free_port_pair()?;
        site.create("db", port, "--engine mysql --engine-version 10.11 --instances 2")?;
        let plugin = |host: &str| site.path(&format!("{host}-usr/lib/mysql/plugin/extra.so"));
        fs::write(plugin("a"), "")?;
        let mut session =
            mywire::Client::login(TcpStream::connect((site.ip("a"), port))?, "app", PASSWORD)?;
        session.query("INSERT INTO mysql.func VALUES ('twice', 2, 'extra.so', 'function')")?;
        let cause = "the library extra.so of function twice is not installed";
        site.until_shown("db", "it is unfit", |shown| {
            says(&instance(shown, "db-2")["problem"], cause)
        })?;
        let refusal = site.sixfold("failover --volume db").err().context("it was promoted")?;
        ensure!(refusal.to_string().contains(cause), "{refusal}");
        fs::write(plugin("b"), "")?;
        site.until_shown("db", "it is fit", |shown| is(shown, "db-2", "replica", "available"))?;
        site.sixfold("failover --volume db").map(drop)
    }
}
