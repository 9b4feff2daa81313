//! Input as people type it: any path, real zone names, IPv6, URLs and units.

use std::ffi::OsStr;
use std::fs::{self, File};
use std::net::TcpListener;
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use postgres::{Client, NoTls};
use serde_json::{Value, json};
use tests::cluster::{
    PATIENCE, free_port_pair, open_to_everyone, signal, sixfold_binary, wait_for_exit,
};

/// Everything that the loader, a shell, a list setting or a configuration file treats specially.
const ODD: &str = "a b:c,'d\"$LIB%f\\\n";

/// `sixfold` processes with a common log, stopped in reverse order when dropped.
struct Processes {
    dir: tempfile::TempDir,
    running: Vec<Child>,
}

impl Processes {
    fn new() -> Result<Processes> {
        let dir = tempfile::Builder::new().prefix("sixfold-e2e-").tempdir()?;
        open_to_everyone(dir.path())?;
        Ok(Processes { dir, running: Vec::new() })
    }

    fn path(&self, name: impl AsRef<Path>) -> PathBuf {
        self.dir.path().join(name)
    }

    fn start(&mut self, command: &mut Command) -> Result<()> {
        let log = File::options().create(true).append(true).open(self.path("log"))?;
        self.running.push(command.stdout(log.try_clone()?).stderr(log).spawn()?);
        Ok(())
    }

    /// Retries until it works; fails at once when a process has exited.
    fn retry<T>(&mut self, mut attempt: impl FnMut() -> Result<T>) -> Result<T> {
        let started = Instant::now();
        loop {
            let error = match attempt() {
                Ok(value) => return Ok(value),
                Err(error) => error,
            };
            let all_run = self.running.iter_mut().all(|child| matches!(child.try_wait(), Ok(None)));
            ensure!(all_run && started.elapsed() < PATIENCE, "{error:#}\n{}", self.log());
            std::thread::sleep(Duration::from_millis(200));
        }
    }

    fn log(&self) -> String {
        String::from_utf8_lossy(&fs::read(self.path("log")).unwrap_or_default()).into_owned()
    }
}

impl Drop for Processes {
    fn drop(&mut self) {
        while let Some(mut child) = self.running.pop() {
            if matches!(child.try_wait(), Ok(None)) {
                signal(child.id(), libc::SIGTERM);
            }
            if wait_for_exit(&mut child, Duration::from_secs(60)).is_err() {
                child.kill().ok();
            }
        }
    }
}

/// `sixfold WORDS PATH`.
fn sixfold(words: &str, path: &Path) -> Command {
    let mut command = Command::new(sixfold_binary());
    command.args(words.split_whitespace()).arg(path).stdin(Stdio::null());
    command
}

fn json_of(words: &str, path: &Path) -> Result<Value> {
    let output = sixfold(words, path).output()?;
    ensure!(output.status.success(), "{words}: {output:?}");
    Ok(serde_json::from_slice(&output.stdout)?)
}

fn connect(host: &str, port: u16) -> Result<Client> {
    Ok(Client::connect(&format!("host={host} port={port} user=postgres"), NoTls)?)
}

fn values(list: &Value, field: &str) -> Vec<Value> {
    list.as_array().into_iter().flatten().map(|one| one[field].clone()).collect()
}

#[test]
fn a_deployment_runs_on_ipv6_with_real_zone_names_in_odd_directories() -> Result<()> {
    if TcpListener::bind("[::1]:0").is_err() {
        eprintln!("not run: this machine has no IPv6 loopback address");
        return Ok(());
    }
    let mut all = Processes::new()?;
    let odd = all.path(ODD);
    let deep = (0..3).fold(odd.clone(), |path, _| path.join("long".repeat(50)));
    let deep = deep.join(OsStr::from_bytes(b"caf\xe9"));
    fs::create_dir_all(&deep)?;
    let [control, writer, endpoint] = [free_port_pair()?, free_port_pair()?, free_port_pair()?];
    let (config, hba) = (deep.join("control.toml"), deep.join("pg_hba.conf"));
    fs::write(&config, format!("listen = '[::1]:{control}'\nreplace_after = '1.5h'\n"))?;
    fs::write(&hba, b"\xef\xbb\xbf# caf\xe9\r\nhost all all ::1/128 trust\r\n")?;
    all.start(sixfold("control --dir", &deep.join("control")).arg("--config").arg(&config))?;
    let common = format!("--control http://[::1]:{control}/ --http [::1]:0");
    for name in ["a1", "a2", "b1", "b2", "c1", "c2"] {
        let zone = format!("us-east-1{}", &name[..1]);
        let words = format!("node --name {name} --az {zone} --listen [::1]:0 {common} --dir");
        all.start(&mut sixfold(&words, &deep.join(name)))?;
    }
    let instance = |words: &str, dir: PathBuf| {
        let words = format!("compute {words} {common} --az us-east-1a --cache-size 0.5Gi --dir");
        let mut command = sixfold(&words, &dir);
        command.args(["--set", "shared_buffers=16MB", "--hba"]).arg(&hba);
        command
    };
    let words = format!("--name db1 --listen :: --relay [::]:0 --port {writer}");
    all.start(&mut instance(&words, odd.join("1")))?;
    let (reader, replica) = (endpoint + 1, writer + 1);
    let words =
        format!("router {common} --writer [::1]:{endpoint} --reader [::1]:{reader} --config");
    fs::write(odd.join("router.toml"), "lag_limit = '1m'\nhold = '500ms'\n")?;
    all.start(&mut sixfold(&words, &odd.join("router.toml")))?;
    let mut client = all.retry(|| connect("::1", endpoint))?;
    client.batch_execute("create table t as select 1 as n; copy t to program 'cat'")?;

    let words =
        format!("--name db2 --role replica --listen [::1] --relay [::1]:0 --port {replica}");
    all.start(&mut instance(&words, deep.join("2")))?;
    all.retry(|| Ok(connect("::1", reader)?.query_one("select n from t", &[])?))?;
    all.retry(|| {
        Ok(client.query_one("select from pg_stat_replication where state = 'streaming'", &[])?)
    })?;
    client.batch_execute("insert into t values (2)")?;
    let status = json_of("status --json --config", &config)?;
    ensure!(values(&status["processes"], "az").contains(&json!("us-east-1c")), "{status:#}");
    let expected = [writer, replica].map(|port| json!(format!("[::1]:{port}")));
    ensure!(values(&status["instances"], "endpoint") == expected, "{status:#}");
    let log = fs::read_to_string(odd.join("1/postgres.log"))?;
    ensure!(!log.contains("LD_PRELOAD"), "{log}");
    json_of("segment verify --wait 1m --json --config", &config)?;

    // The promoted replica has both rows, and storage has what it has.
    drop(client);
    all.retry(|| json_of("failover --json --config", &config))?;
    let sum =
        all.retry(|| Ok(connect("::1", endpoint)?.query_one("select sum(n) from t", &[])?))?;
    ensure!(sum.get::<_, i64>(0) == 3);
    ensure!(json_of("verify-volume --json --config", &config)?["outcome"] == "same");

    let alias = status["instances"][1]["data_dir"].as_str().context("a data directory")?;
    let alias = Path::new(alias).ancestors().nth(2).context("the link's directory")?;
    let stopped = all.running.pop().map(|mut child| {
        signal(child.id(), libc::SIGTERM);
        wait_for_exit(&mut child, PATIENCE)
    });
    ensure!(stopped.context("the replica")??.success(), "{}", all.log());
    ensure!(fs::read_link(alias.join("instance"))? == deep.join("2").canonicalize()?);
    Ok(fs::remove_dir_all(alias)?)
}

#[test]
fn a_development_cluster_runs_in_an_odd_directory_and_tells_its_volumes_apart() -> Result<()> {
    let mut all = Processes::new()?;
    let (dir, port, other) = (all.path("a b:'$c"), free_port_pair()?, free_port_pair()?);
    let words = format!("dev up --port {port} --az-latency 100us --replace-after 5m --dir");
    all.start(&mut sixfold(&words, &dir))?;
    all.retry(|| connect("127.0.0.1", port))?.batch_execute("create table t as select 1 as n")?;
    ensure!(json_of("verify-volume --json --dir", &dir)?["outcome"] == "same");

    let status = json_of("status --json --volume v1 --dir", &dir)?;
    ensure!(status["endpoints"]["writer"].is_null() && status["groups"] == json!([]), "{status:#}");
    let control = status["processes"][0]["address"].as_str().context("the control plane")?;
    let words =
        format!("compute --name v1-db --volume v1 --port {other} --control {control} --dir");
    all.start(sixfold(&words, &all.path("v1")).args(["--set", "shared_buffers=16MB"]))?;
    let status = all.retry(|| {
        let status = json_of("status --json --volume v1 --dir", &dir)?;
        ensure!(status["instances"][0]["state"] == "ready", "{status:#}");
        Ok(status)
    })?;
    ensure!(status["endpoints"]["writer"] == format!("127.0.0.1:{other}"), "{status:#}");
    ensure!(values(&status["instances"], "name") == ["v1-db"], "{status:#}");
    let status = json_of("status --json --dir", &dir)?;
    ensure!(status["endpoints"]["writer"] == format!("127.0.0.1:{port}"), "{status:#}");
    ensure!(values(&status["instances"], "name") == ["writer"], "{status:#}");
    Ok(())
}

#[test]
fn an_old_minor_release_of_postgresql_gets_a_warning() -> Result<()> {
    let dir = tempfile::tempdir()?;
    for program in ["postgres", "initdb"] {
        let script =
            "echo '#!/bin/sh\necho \"postgres (PostgreSQL) 15.6\"' > \"$0\"; chmod +x \"$0\"";
        // Written by another process: a file that this one has had open may be busy when it is run.
        Command::new("sh").args(["-c", script]).arg(dir.path().join(program)).status()?;
    }
    for words in ["dev up --dir", "compute --name db1 --control 127.0.0.1:1 --dir"] {
        let mut command = sixfold(words, &dir.path().join("unused"));
        // Without a preload library the command ends right after the warning.
        command.env("SIXFOLD_PG_BIN", dir.path()).env("SIXFOLD_SHIM", dir.path().join("missing"));
        let said = String::from_utf8(command.output()?.stderr)?;
        ensure!(said.contains("15.6 is older than 15.7") && said.contains("preload"), "{said}");
    }
    Ok(())
}
