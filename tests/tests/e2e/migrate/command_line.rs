//! An import has the settings that its source had on the command line, and finds the files that those name.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Stdio;

use anyhow::{Result, ensure};
use postgres::Client;
use tempfile::TempDir;
use tests::cluster::systemd::eventually;
use tests::cluster::{PATIENCE, connect_to, signal, wait_for_exit};
use tests::hard::{directory_for_postgres, value};
use tests::stock::unprivileged;
use tests::tools::pg_bin;
use tests::{Cluster, Options, Stock};

use super::support::Running;

const OPTIONS: [&str; 14] = [
    "-c",
    "TimeZone=Asia/Tokyo",
    "--shared-preload-libraries=pg_stat_statements",
    "-c",
    r#"archive_command=cp "%p" "/wal/%f""#,
    "-c",
    r#"app.region=it's "west" "east""#,
    "-c",
    r#"search_path="$user", "a b""#,
    "-efs",
    "-S6000",
    "-N",
    "57",
    "-B200",
];
const SHOW: &str = "select string_agg(current_setting(name), '|') from unnest(array['timezone', \
    'shared_preload_libraries', 'app.region', 'search_path', 'datestyle', 'enable_seqscan', 'work_mem', \
    'max_connections', 'lock_timeout', 'cursor_tuple_fraction']) name";
const SHOWN: &str = r#"Asia/Tokyo|pg_stat_statements|it's "west" "east"|"$user", "a b"|ISO, DMY|off|6000kB|57|7s|0.25"#;

/// A stopped server whose `ALTER SYSTEM` settings the options partly override.
struct Source {
    dir: TempDir,
    port: u16,
}

impl Source {
    fn new() -> Result<Source> {
        let dir = directory_for_postgres()?;
        let altered = [
            ("autovacuum", "off"),
            ("work_mem", "'9MB'"),
            ("max_connections", "33"),
            ("app.region", "'north'"),
            ("lock_timeout", "'7s'"),
        ];
        let port = Stock::start(dir.path(), &altered)?.port;
        Ok(Source { dir, port })
    }

    fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    /// Writes a configuration that only this file has.
    fn configure(&self, file: &str, fraction: &str) -> Result<()> {
        let data = self.path("data");
        let text = format!(
            "data_directory = '{0}'\nhba_file = '{0}/pg_hba.conf'\ncursor_tuple_fraction = {fraction}\n",
            data.display()
        );
        tests::stock::directory_for_postgres(&self.path(file).with_file_name(""))?;
        Ok(fs::write(self.path(file), text)?)
    }

    /// Starts the server with `-D` and these options, does something, and stops it.
    fn run(
        &self,
        directory: &str,
        options: &[&str],
        work: impl FnOnce(&mut Client) -> Result<()>,
    ) -> Result<()> {
        let mut command = unprivileged(&pg_bin().join("postgres"))?;
        command.arg("-D").arg(self.path(directory)).args(options).current_dir(self.dir.path());
        let mut server = command.stderr(Stdio::null()).spawn()?;
        let outcome = eventually(|| connect_to(self.port)).and_then(|mut client| work(&mut client));
        signal(server.id(), libc::SIGINT);
        wait_for_exit(&mut server, PATIENCE)?;
        outcome
    }
}

/// Replaces the cluster's database, and returns what the command has said.
fn import(cluster: &Cluster, from: &Path, more: &[&str]) -> Result<String> {
    let from = from.to_string_lossy();
    Running::start(cluster, &[&["import", "--replace", "--from", &from], more].concat())?.finish()
}

fn check_settings(client: &mut Client) -> Result<()> {
    assert_eq!(value::<String>(client, SHOW)?, SHOWN);
    Ok(())
}

fn check_line(said: &str, start: &str, names: &[&str]) -> Result<()> {
    let line = said.lines().find(|line| line.contains(start)).unwrap_or_default();
    ensure!(
        names.iter().all(|name| line.contains(name)),
        "no `{start}` with {names:?} in:\n{said}"
    );
    Ok(())
}

#[test]
fn a_directory_keeps_the_settings_of_its_command_line_and_names_the_hosts() -> Result<()> {
    let (source, cluster) = (Source::new()?, Cluster::up(Options::with(&[]))?);
    source.configure("data/postgresql.conf", "0.5")?;
    source.configure("etc/postgresql.conf", "0.25")?;
    source.run("etc", &OPTIONS, check_settings)?;
    let said = import(&cluster, &source.path("data"), &[])?;
    check_settings(&mut cluster.connect_when_ready()?)?;
    check_line(&said, "last command line", &["timezone", "app.region", "work_mem"])?;
    check_line(&said, "stay with the source's host", &["archive_command", "shared_buffers"])?;

    let said = import(&cluster, &source.path("data"), &[])?;
    check_line(&said, "was already imported", &["replaces it"])?;
    let said = import(&cluster, &source.path("data"), &["--volume=mian", "--check"])?;
    check_line(&said, "no volume mian to replace", &["creates a new one"])?;

    // Its libraries are checked like those in a file.
    let opts = source.path("data/postmaster.opts");
    fs::write(&opts, fs::read_to_string(&opts)?.replace("pg_stat_statements", "not_installed"))?;
    let refusal = import(&cluster, &source.path("data"), &["--check"]).err();
    ensure!(refusal.is_some_and(|error| error.to_string().contains("not_installed")));
    Ok(())
}

mod full {
    use super::*;

    #[test]
    fn a_running_server_keeps_its_applications_settings_from_the_command_line() -> Result<()> {
        let (source, cluster) = (Source::new()?, Cluster::up(Options::with(&[]))?);
        source.configure("data/postgresql.conf", "0.25")?;
        source.run("data", &OPTIONS, |client| {
            client.batch_execute(
                "create role mover login replication in role pg_read_all_settings",
            )?;
            let url = |user| {
                PathBuf::from(format!("postgres://{user}@127.0.0.1:{}/postgres", source.port))
            };
            let said = import(&cluster, &url("mover"), &["--check"])?;
            check_line(&said, "source's command line", &["superuser"])?;
            import(&cluster, &url("postgres"), &["--cutover"]).map(drop)
        })?;
        check_settings(&mut cluster.connect_when_ready()?)
    }

    #[test]
    fn a_moved_directory_has_its_own_files_and_none_of_pg_upgrades_options() -> Result<()> {
        let (source, cluster) = (Source::new()?, Cluster::up(Options::with(&[]))?);
        let shown = || {
            let both = "select current_setting('cursor_tuple_fraction') || current_setting('synchronous_commit')";
            value::<String>(&mut cluster.connect_when_ready()?, both)
        };
        source.configure("data/own.conf", "0.25")?;
        let file = format!("--config-file={}", source.path("data/own.conf").display());
        source.run("data", &[&file, "-b", "-c", "synchronous_commit=off"], |_| Ok(()))?;
        let moved = source.path("moved");
        fs::rename(source.path("data"), &moved)?;
        // Another cluster has taken its place.
        source.configure("data/own.conf", "0.5")?;
        source.configure("data/postgresql.conf", "0.5")?;
        fs::copy(moved.join("PG_VERSION"), source.path("data/PG_VERSION"))?;
        check_line(&import(&cluster, &moved, &[])?, "pg_upgrade", &["synchronous_commit"])?;
        assert_eq!(shown()?, "0.25on");

        let opts = moved.join("postmaster.opts");
        fs::write(&opts, format!("postgres \"-D\" \"{}\"\n", source.path("data").display()))?;
        check_line(
            &import(&cluster, &moved, &["--check"])?,
            "reading the settings",
            &["moved/postgresql.conf"],
        )?;
        fs::write(&opts, "postgres \"-c\" \"work_m")?;
        check_line(
            &import(&cluster, &moved, &["--check"])?,
            "warning: the settings in",
            &["postmaster.opts"],
        )
    }
}
