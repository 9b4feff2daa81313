//! Servers and programs that speak German: nothing may depend on the English text of a message.

use std::path::Path;
use std::process::{Command, Output};

use anyhow::{Context as _, Result, ensure};
use postgres::Client;
use postgres::error::SqlState;
use tempfile::TempDir;
use tests::cluster::systemd::eventually;
use tests::cluster::{open_to_everyone, sixfold_binary};
use tests::hard::run;
use tests::{Cluster, Options};

const GERMAN: &str = "de_DE.UTF-8";

/// A directory with that locale, so that the machine need not have it.
struct German(TempDir);

impl German {
    fn new() -> Result<Option<German>> {
        if !Path::new("/usr/share/i18n/locales/de_DE").exists() {
            eprintln!("skipped: the package locales is not installed");
            return Ok(None);
        }
        let dir = tempfile::tempdir()?;
        open_to_everyone(dir.path())?;
        let mut compile = Command::new("localedef");
        compile.args(["-i", "de_DE", "-f", "UTF-8"]).arg(dir.path().join(GERMAN));
        ensure!(compile.status()?.success(), "localedef failed");
        Ok(Some(German(dir)))
    }

    fn environment(&self) -> Vec<(String, String)> {
        let dir = self.0.path().display().to_string();
        let variables = [("LOCPATH", dir.as_str()), ("LC_MESSAGES", GERMAN), ("LANGUAGE", "de")];
        variables.map(|(name, value)| (name.to_owned(), value.to_owned())).into()
    }

    /// `None` if this PostgreSQL was built without translations.
    fn up(&self, arguments: &[&str]) -> Result<Option<Cluster>> {
        let cluster =
            Cluster::up(Options { environment: self.environment(), ..Options::with(arguments) })?;
        let mut client = cluster.connect()?;
        run(&mut client, &format!("alter system set lc_messages = '{GERMAN}'"))?;
        run(&mut client, &format!("select pg_reload_conf(); set lc_messages = '{GERMAN}'"))?;
        if failure(&mut client, "select 1 / 0")?.1 != "FEHLER" {
            eprintln!("this PostgreSQL has no translations");
            return Ok(None);
        }
        Ok(Some(cluster))
    }

    fn sixfold(&self, cluster: &Cluster, words: &str) -> Result<Output> {
        let mut command = Command::new(sixfold_binary());
        command.args(words.split(' ')).arg("--dir").arg(cluster.data_dir());
        Ok(command.envs(self.environment()).output()?)
    }
}

/// The code and the translated severity of a statement's error.
fn failure(client: &mut Client, sql: &str) -> Result<(SqlState, String)> {
    let error = client.batch_execute(sql).err().context("it has succeeded")?;
    let error = error.as_db_error().context("not the server's error")?;
    Ok((error.code().clone(), error.severity().to_owned()))
}

#[test]
fn the_setting_that_prevents_a_start_is_named() -> Result<()> {
    let Some(german) = German::new()? else { return Ok(()) };
    let Some(mut cluster) = german.up(&[])? else { return Ok(()) };
    run(&mut cluster.connect()?, "alter system set shared_preload_libraries = 'no_such_lib'")?;
    cluster.down()?;
    let error = cluster.resume().err().context("it started")?.to_string();
    ensure!(error.contains("»no_such_lib«"), "{error}");
    ensure!(error.contains("`sixfold settings reset shared_preload_libraries --dir"), "{error}");
    Ok(())
}

mod full {
    use tests::cluster::connect_to;
    use tests::following::{catch_up, port_of};
    use tests::hard::value;

    use super::*;
    use crate::mysql::harness;

    #[test]
    fn an_upgrade_names_its_first_failure_and_the_settings_that_it_leaves_out() -> Result<()> {
        let Some(_minor) = tests::cluster::minors::upgradable_to(18)? else { return Ok(()) };
        let Some(german) = German::new()? else { return Ok(()) };
        let Some(cluster) = german.up(&[])? else { return Ok(()) };
        let mut client = cluster.connect()?;
        if value::<bool>(
            &mut client,
            "select current_setting('server_version_num')::int >= 160000",
        )? {
            return Ok(());
        }
        // The other database's job is still running when this one's fails.
        run(
            &mut client,
            &format!(
                "create database shop; alter database shop set lc_messages = '{GERMAN}';
                 alter system set vacuum_defer_cleanup_age = 1"
            ),
        )?;
        client.batch_execute(
            "do $$ begin for i in 1..1500 loop
                 execute format('create function f%s() returns int language sql return 1', i);
             end loop; end $$",
        )?;
        let mut shop = cluster.connect_to_database("shop")?;
        run(
            &mut shop,
            "create function old() returns bigint language sql return pg_stat_get_bgwriter_timed_checkpoints()",
        )?;
        let check = || german.sixfold(&cluster, "volume upgrade main --to=18 --check");
        let said = String::from_utf8(check()?.stderr)?;
        let first = said.lines().find(|line| line.starts_with("sixfold: ")).unwrap_or_default();
        ensure!(first.contains("pg_stat_get_bgwriter_timed_checkpoints"), "{said}");

        run(&mut shop, "drop function old")?;
        let checked = check()?;
        let said = String::from_utf8([checked.stdout, checked.stderr].concat())?;
        ensure!(checked.status.success() && said.contains("vacuum_defer_cleanup_age"), "{said}");
        Ok(())
    }

    #[test]
    fn forwarding_and_a_failover_work() -> Result<()> {
        let Some(german) = German::new()? else { return Ok(()) };
        let Some(cluster) = german.up(&["--replicas=1", "--write-forwarding"])? else {
            return Ok(());
        };
        let (mut writer, mut replica) =
            (cluster.connect()?, connect_to(port_of(&cluster, "replica-1")?)?);
        run(&mut writer, "create table t(n int primary key)")?;
        writer.batch_execute("create function add() returns void language plpgsql as 'begin insert into t values (2); end'")?;
        catch_up(&mut writer, &mut replica)?;
        run(
            &mut replica,
            &format!("set lc_messages = '{GERMAN}'; insert into t values (1); select add()"),
        )?;
        let duplicate = failure(&mut replica, "insert into t values (1)")?;
        assert_eq!(duplicate, (SqlState::UNIQUE_VIOLATION, "FEHLER".to_owned()));
        cluster.kill("writer", "KILL")?;
        eventually(|| {
            run(
                &mut connect_to(cluster.writer_port())?,
                "insert into t values (3) on conflict do nothing",
            )
        })?;
        assert_eq!(
            value::<i64>(&mut connect_to(cluster.writer_port())?, "select sum(n) from t")?,
            6
        );
        Ok(())
    }

    #[test]
    fn mariadb_names_what_is_refused_and_restarts() -> Result<()> {
        let Some(cluster) = harness::up(&["--set=lc_messages=de_DE"], &[])? else { return Ok(()) };
        let mut root = harness::connect(cluster.writer_port())?;
        root.query("CREATE DATABASE o; USE o; CREATE TABLE t (id INT PRIMARY KEY); INSERT INTO t VALUES (1)")?;
        for (sql, words) in [
            ("INSERT INTO t VALUES (1)", "Doppelter Eintrag"),
            ("CREATE TABLE z (id INT) ROW_FORMAT=COMPRESSED", "ROW_FORMAT=COMPRESSED"),
            ("CREATE TABLE z (id INT) DATA DIRECTORY = '/tmp'", "DATA DIRECTORY is not supported"),
            ("CREATE TABLE z (id INT) ENCRYPTED=YES", "ENCRYPTED=YES is not supported"),
        ] {
            let said = harness::refusal(&mut root, sql)?;
            ensure!(said.contains(words), "{sql}: {said}");
        }
        harness::crash(&cluster, "writer")?;
        let count = || {
            harness::value(
                &mut harness::connect(cluster.writer_port())?,
                "SELECT COUNT(*) FROM o.t",
            )
        };
        assert_eq!(harness::eventually(count)?, "1");
        Ok(())
    }
}
