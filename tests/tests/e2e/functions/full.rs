//! The cases that only `make test-full` runs: newer versions, and AWS's Python wrapper.

use std::fs::File;
use std::path::Path;
use std::process::{Child, Command, Stdio};

use anyhow::Context as _;
use tests::cluster::{
    free_port_pair, open_to_everyone, signal, sixfold_binary, tools_dir, wait_for_exit,
};

use super::*;

#[test]
fn the_functions_work_on_newer_versions() -> Result<()> {
    for version in ["16", "17", "18"] {
        let cluster = Cluster::up(Options::with(&["--replicas", "1", "--pg-version", version]))?;
        check_functions(&cluster, false).with_context(|| format!("PostgreSQL {version}"))?;
    }
    Ok(())
}

/// An instance of the volume `orders` whose name is the last number of its address.
struct Instance(Child);

impl Instance {
    fn start(
        control: &str,
        dir: &Path,
        (name, role): (&str, &str),
        port: u16,
        options: &[&str],
    ) -> Result<Instance> {
        let log = File::create(dir.join(format!("{name}.log")))?;
        let child = Command::new(sixfold_binary())
            .args(["compute", "--volume", "orders", "--name", name, "--role", role])
            .args(["--control", control, "--listen", &format!("127.0.0.{name}")])
            .args(["--port", &port.to_string()])
            .args(options)
            .arg("--dir")
            .arg(dir.join(name))
            .stdin(Stdio::null())
            .stdout(log.try_clone()?)
            .stderr(log)
            .spawn()?;
        Ok(Instance(child))
    }
}

impl Drop for Instance {
    fn drop(&mut self) {
        signal(self.0.id(), libc::SIGTERM);
        wait_for_exit(&mut self.0, PATIENCE).ok();
    }
}

#[test]
fn the_aws_python_wrapper_recognises_the_cluster_and_follows_a_failover() -> Result<()> {
    let rules = tempfile::tempdir()?;
    open_to_everyone(rules.path())?;
    let file = rules.path().join("pg_hba.conf");
    std::fs::write(&file, "host all all 127.0.0.0/8 trust\n")?;
    let options = ["--set", "shared_buffers=32MB", "--hba", &file.to_string_lossy()];
    follow_a_failover("postgresql", &options, |host, port| {
        let mut client =
            Client::connect(&format!("host={host} port={port} user=postgres"), postgres::NoTls)?;
        column(&mut client, "select server_id from aurora_replica_status() where durable_lsn > 0")
    })
}

#[test]
fn the_aws_python_wrapper_follows_a_failover_of_mariadb() -> Result<()> {
    ["10.11", "11.8"].into_iter().try_for_each(|series| {
        follow_a_failover("mysql", &["--engine=mysql", "--engine-version", series], |host, port| {
            let mut session =
                mywire::Client::login(std::net::TcpStream::connect((host, port))?, "root", "")?;
            let listed =
                session.query("SELECT server_id FROM information_schema.replica_host_status")?;
            Ok(listed.rows.into_iter().flatten().flatten().collect())
        })
    })
}

/// `list` asks the server at an address for the names of the instances.
fn follow_a_failover(
    engine: &str,
    options: &[&str],
    list: fn(&str, u16) -> Result<Vec<String>>,
) -> Result<()> {
    let cluster = Cluster::up(Options::default())?;
    let (control, dir, port) =
        (cluster.control_address()?, tempfile::tempdir()?, free_port_pair()?);
    open_to_everyone(dir.path())?;
    let mut instances = Vec::new();
    for (name, role) in [("2", "writer"), ("3", "replica")] {
        instances.push(Instance::start(&control, dir.path(), (name, role), port, options)?);
        let started = Instant::now();
        while !list(&format!("127.0.0.{name}"), port)
            .is_ok_and(|all| all.iter().any(|listed| listed == name))
        {
            let log = std::fs::read_to_string(dir.path().join(format!("{name}.log")))?;
            ensure!(started.elapsed() < PATIENCE, "instance {name} does not start:\n{log}");
            std::thread::sleep(Duration::from_millis(200));
        }
    }
    let output = Command::new(tools_dir().join("venv/bin/python"))
        .arg(Path::new(env!("CARGO_MANIFEST_DIR")).join("python/aws_wrapper.py"))
        .args([engine, &port.to_string()])
        .arg(sixfold_binary())
        .args(["failover", "--volume", "orders", "--target", "3", "--dir"])
        .arg(cluster.data_dir())
        .envs([("AWS_ACCESS_KEY_ID", "test"), ("AWS_SECRET_ACCESS_KEY", "test")])
        .env("AWS_ENDPOINT_URL", format!("http://127.0.0.1:{}", port + 1))
        .env("AWS_EC2_METADATA_DISABLED", "true")
        .output()
        .context("run the Python of `make install-test`")?;
    ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    Ok(())
}
