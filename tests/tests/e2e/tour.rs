//! The README's tour works when it is pasted as one block, and the commands in it return only after their effect.

use std::collections::BTreeSet;
use std::io::Write as _;
use std::path::Path;
use std::process::Stdio;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use serde_json::Value;
use tests::cluster::{PATIENCE, open_to_everyone, sixfold_binary};
use tests::following::is_ready;
use tests::tools::pg_bin;
use tests::{Cluster, Namespaces, Options};

use crate::mysql::harness::eventually;

const HOST: &str = "laptop";

fn tour() -> Result<String> {
    let readme = Path::new(env!("CARGO_MANIFEST_DIR")).join("../README.md");
    let readme = std::fs::read_to_string(readme)?;
    let section = readme.split_once("\n## Tour\n").context("the README has no tour")?.1;
    let block = section.split_once("```sh\n").and_then(|(_, rest)| rest.split_once("```"));
    Ok(block.context("the tour has no commands")?.0.to_owned())
}

/// Starts `dev up` without options. It ends with its namespace.
fn start_cluster(network: &Namespaces, checkout: &Path) -> Result<()> {
    let log = checkout.join("up.log");
    let output = std::fs::File::create(&log)?;
    let mut up = network.command(HOST, sixfold_binary());
    up.args(["dev", "up"]).current_dir(checkout).env("SIXFOLD_LOG_FILE_SIZE", "4MB");
    let mut up = up.stdout(output.try_clone()?).stderr(output).spawn()?;
    let begun = Instant::now();
    loop {
        let said = std::fs::read_to_string(&log)?;
        if said.contains("ready: postgres://postgres@127.0.0.1:5432/postgres") {
            return Ok(());
        }
        ensure!(up.try_wait()?.is_none() && begun.elapsed() < PATIENCE, "dev up said: {said}");
        std::thread::sleep(Duration::from_millis(50));
    }
}

/// The ends of the logs that tell why an instance has failed.
fn instance_logs(checkout: &Path) -> Result<String> {
    let mut tail = std::process::Command::new("sh");
    tail.args(["-c", "tail -n 25 log/control.log log/local-*.log instances/*/postgres.log"]);
    let output = tail.current_dir(checkout.join("sixfold-dev")).output()?;
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}

/// The tour's ports are fixed, so it runs in a network namespace. Like a terminal, the shell's standard input has the
/// later lines, where a command that reads it would swallow them.
#[test]
fn the_readmes_tour_runs_as_one_block() -> Result<()> {
    let checkout = tempfile::Builder::new().prefix("sixfold-e2e-").tempdir()?;
    let Some(network) = Namespaces::new(&[(HOST, "10.0.0.1")]) else { return Ok(()) };
    let (checkout, tour) = (checkout.path(), tour()?);
    open_to_everyone(checkout)?;
    std::fs::create_dir(checkout.join("target"))?;
    let programs = sixfold_binary().with_file_name("");
    std::os::unix::fs::symlink(programs, checkout.join("target/release"))?;
    start_cluster(&network, checkout)?;

    let mut bash = network.command(HOST, "bash");
    let path = format!("{}:{}", pg_bin().display(), std::env::var("PATH")?);
    bash.args(["-e", "-v"]).current_dir(checkout).env_clear().env("PATH", path);
    bash.env("HOME", checkout).env("AWS_EC2_METADATA_DISABLED", "true");
    let mut bash =
        bash.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn()?;
    bash.stdin.take().context("piped")?.write_all(tour.as_bytes())?;
    let output = bash.wait_with_output()?;
    let [printed, read] = [output.stdout, output.stderr].map(String::from_utf8);
    let (printed, read) = (printed?, read?);
    // The last command, `verify-volume`, cannot judge a page that autovacuum keeps changing.
    let is_inconclusive = output.status.code() == Some(2) && printed.contains("\ninconclusive ");
    ensure!(
        output.status.success() || is_inconclusive,
        "{printed}\nthe tour stopped:\n{read}\n{}",
        instance_logs(checkout)?
    );
    check_every_page_was_compared(&printed)?;
    if is_inconclusive {
        eventually(|| {
            let mut verify = network.command(HOST, sixfold_binary());
            let output = verify.args(["verify-volume", "--all"]).current_dir(checkout).output()?;
            ensure!(output.status.success(), "{output:?}");
            Ok(())
        })?;
    }
    for line in tour.lines() {
        ensure!(read.contains(line), "the shell never read `{line}`:\n{read}");
    }
    for said in
        ["create copy --existing-volume`", "create test --existing-volume`", "7d by default"]
    {
        ensure!(printed.contains(said), "nothing said `{said}`:\n{printed}");
    }
    ensure!(printed.contains("yes, local-1 takes writes"), "`status` has no answer:\n{printed}");
    let counts = printed.lines().filter(|line| line.trim() == "1000").count();
    ensure!(counts == 2, "the reader endpoint and the copy should have 1000 rows:\n{printed}");
    eventually(|| {
        check_agreement(|words| {
            let mut sixfold = network.command(HOST, sixfold_binary());
            let output = sixfold.args(words).arg("--json").current_dir(checkout).output()?;
            serde_json::from_slice(&output.stdout).with_context(|| format!("{output:?}"))
        })
    })
}

/// After the tour's wipe and failover, the writer has cached only a few of the pages.
fn check_every_page_was_compared(printed: &str) -> Result<()> {
    let counts = printed.lines().find_map(|line| {
        let (compared, all) = line.split_once(" pages compared across ")?.0.split_once(" of ")?;
        Some((compared.trim().parse::<u64>().ok()?, all.parse::<u64>().ok()?))
    });
    // The catalogs of a new cluster's three databases alone have more.
    let is_all = counts.is_some_and(|(compared, all)| compared == all && all > 2_000);
    ensure!(is_all, "`verify-volume` has not compared every page:\n{printed}");
    Ok(())
}

/// Checks that `status`, `cluster show`, `host list` and `doctor` say the same of a healthy `main`.
pub(crate) fn check_agreement(run: impl Fn(&[&str]) -> Result<Value>) -> Result<()> {
    let (status, shown) = (run(&["status", "main"])?, run(&["cluster", "show", "main"])?);
    let rows = |of: &Value, fields: [&str; 3], state: &str| -> Result<BTreeSet<[String; 3]>> {
        let instances = of["instances"].as_array().context("instances")?;
        ensure!(instances.iter().all(|instance| instance["state"] == state), "{of:#}");
        Ok(instances.iter().map(|one| fields.map(|field| one[field].to_string())).collect())
    };
    let instances = rows(&shown, ["name", "role", "address"], "available")?;
    let of_status = rows(&status, ["instance_name", "role", "endpoint"], "ready")?;
    ensure!(of_status == instances, "{of_status:?} and {instances:?}");
    for endpoint in &shown["endpoints"].as_array().context("endpoints")?[..2] {
        let name = endpoint["name"].as_str().context("a name")?;
        ensure!(status["endpoints"][name] == endpoint["addresses"][0], "{status:#} {shown:#}");
    }
    let host = &run(&["host", "list"])?["hosts"][0];
    ensure!(host["state"] == "up", "{host:#}");
    for [name, role, _] in &instances {
        let lists = |field: &str| host[field].to_string().contains(name);
        ensure!(lists("instances") && lists("writers") == role.contains("writer"), "{host:#}");
    }
    let doctor = run(&["doctor"])?;
    let findings = doctor["findings"].as_array().context("findings")?;
    let about = ["clusters", "services"].map(Value::from);
    let mut findings =
        findings.iter().filter(|finding| about.contains(&finding["check"])).peekable();
    ensure!(findings.peek().is_some() && findings.all(|it| it["level"] == "ok"), "{doctor:#}");
    Ok(())
}

#[cfg(feature = "suites")]
#[test]
fn dev_start_returns_when_the_process_is_ready_has_failed_or_needs_another() -> Result<()> {
    let cluster = Cluster::up(Options::default())?;
    let mistyped = cluster.sixfold(&["status", "mian"])?;
    ensure!(mistyped.contains("there is no cluster or volume mian"), "{mistyped}");
    let start = |name| -> Result<(bool, String)> {
        let output = cluster.try_sixfold(&["dev", "start", name])?;
        Ok((output.status.success(), String::from_utf8(output.stderr)?))
    };
    for name in ["writer", "b2", "c1", "c2"] {
        cluster.kill(name, "KILL")?;
    }
    let (succeeded, said) = start("writer")?;
    ensure!(succeeded && said.contains("until four storage nodes run"), "{said}");
    cluster.kill("writer", "KILL")?;

    // It refuses another node's directory.
    let nodes = cluster.data_dir().join("nodes");
    cluster.wipe("c1")?;
    std::fs::rename(nodes.join("c2"), nodes.join("c1"))?;
    let (succeeded, said) = start("c1")?;
    ensure!(!succeeded && said.contains("data directory of node c2"), "{said}");

    // This one registers, and then cannot open its store.
    cluster.wipe("c1")?;
    cluster.sixfold(&["dev", "start", "c1"])?;
    cluster.kill("c1", "KILL")?;
    std::fs::remove_dir_all(nodes.join("c1/log"))?;
    std::fs::write(nodes.join("c1/log"), "")?;
    let (succeeded, said) = start("c1")?;
    ensure!(!succeeded, "{said}");

    for name in ["control", "router", "agent"] {
        cluster.kill(name, "KILL")?;
    }
    for name in ["control", "b2", "router", "agent", "writer"] {
        cluster.sixfold(&["dev", "start", name])?;
    }
    ensure!(is_ready(&cluster.status()?, "writer"));
    cluster.connect()?.batch_execute("create table written()")?;
    cluster.sixfold(&["replica", "add"])?;
    ensure!(is_ready(&cluster.status()?, "replica-1"));
    Ok(())
}
