//! Encryption at rest, on one cluster: it starts without, is restarted with `--secure`, rotates its master
//! key under load, meets wrong keys, and is restored from its bucket alone.

use std::collections::BTreeMap;
use std::fs;
use std::io::Read as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use serde_json::Value;
use tests::cluster::{PATIENCE, connect_to, free_port_pair, sixfold_binary};
use tests::hard::value;
use tests::{Cluster, Ledger, NodeDisk, Options};

use crate::security::{address, agent};

const ZSTD_MAGIC: [u8; 4] = [0x28, 0xb5, 0x2f, 0xfd];
const MARKER_ROWS: i64 = 2000;

fn wait_for(what: &str, mut is_so: impl FnMut() -> Result<bool>) -> Result<()> {
    let started = Instant::now();
    while !is_so()? {
        ensure!(started.elapsed() < PATIENCE, "timed out waiting until {what}");
        std::thread::sleep(Duration::from_millis(100));
    }
    Ok(())
}

/// A node's metric; with `--secure` that takes an identity.
fn metric(cluster: &Cluster, node: &str, name: &str) -> Result<f64> {
    let admin = tls::Credentials::load(&cluster.data_dir().join("tls/admin"))?;
    let url = format!("http://{}/metrics", address(cluster, "http", node)?);
    let text = agent(Some(&admin)).get(url).call()?.body_mut().read_to_string()?;
    let line = text.lines().find(|line| line.starts_with(&format!("{name}{{")));
    Ok(line.and_then(|line| line.rsplit(' ').next()).context("no such metric")?.parse()?)
}

fn expect_refusal(output: Output, words: &str) -> Result<()> {
    let said = String::from_utf8_lossy(&output.stderr);
    ensure!(!output.status.success() && said.contains(words), "expected `{words}` in: {said}");
    Ok(())
}

/// Every file below `dir`, except those that disappear meanwhile.
fn files(dir: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let mut found = BTreeMap::new();
    for path in fs::read_dir(dir).into_iter().flatten().flatten().map(|entry| entry.path()) {
        found.extend(files(&path));
        found.extend(fs::read(&path).ok().map(|content| (path, content)));
    }
    found
}

fn find(haystack: &[u8], needle: &[u8]) -> Option<usize> {
    let (start, wanted) = (haystack.as_ptr().cast(), needle.as_ptr().cast());
    // SAFETY: both pointers are valid for the lengths given.
    let found = unsafe { libc::memmem(start, haystack.len(), wanted, needle.len()) };
    (!found.is_null()).then(|| found.addr() - start.addr())
}

/// Whether `marker` is in a file below `dir`, or in a zstd frame there. LZ4 leaves random bytes as they are.
fn leaks(dir: &Path, marker: &[u8]) -> bool {
    files(dir).values().any(|content| {
        let mut rest = &content[..];
        let mut found = find(rest, marker).is_some();
        while let (false, Some(at)) = (found, find(rest, &ZSTD_MAGIC)) {
            let mut frame = Vec::new();
            let decoder = zstd::Decoder::with_buffer(&rest[at..]);
            let decoded =
                decoder.and_then(|decoder| decoder.single_frame().read_to_end(&mut frame));
            found = decoded.is_ok() && find(&frame, marker).is_some();
            rest = &rest[at + 1..];
        }
        found
    })
}

/// Writes a table of marker rows. Returns the marker, and whether it could be found in node a1's log, in
/// its page files and in the bucket when each had the rows.
fn plant(cluster: &Cluster, table: &str, bucket: &Path) -> Result<(Vec<u8>, [bool; 3])> {
    let (mut client, node) = (cluster.connect()?, NodeDisk::of(cluster, "a1"));
    let marker: Vec<u8> =
        value(&mut client, &format!("select substring(sha256('{table}') for 16)"))?;
    client.batch_execute(&format!(
        "create table {table} as
         select n, substring(sha256('{table}') for 16) marker from generate_series(1, {MARKER_ROWS}) n"
    ))?;
    cluster.sixfold(&["node", "wait"])?;
    let in_log = leaks(&node.dir().join("log"), &marker);
    // Less than the filler is unflushed only once the rows before it are in page files. It does not compress.
    let noise = "select string_agg(sha512(int4send(i)), '') from generate_series(1, 900) i";
    client.batch_execute(&format!(
        "create table {table}_filler as select substring(({noise}) from n % 64 * 900 + 1 for 900)
         from generate_series(1, 4000) n"
    ))?;
    cluster.sixfold(&["node", "wait"])?;
    wait_for(
        "a1 has flushed",
        || Ok(metric(cluster, "a1", "sixfold_node_unflushed_bytes")? < 2e6),
    )?;
    cluster.sixfold(&["snapshot", "create", table])?;
    let places = [node.dir().join("seg"), bucket.to_owned()];
    // More than once: a merge may replace a file between the listing and the read.
    let [in_pages, in_bucket] = places.map(|dir| (0..3).any(|_| leaks(&dir, &marker)));
    Ok((marker, [in_log, in_pages, in_bucket]))
}

fn check_markers(client: &mut postgres::Client) -> Result<()> {
    for table in ["plain", "secret"] {
        let sql = format!(
            "select count(*) from {table} where marker = substring(sha256('{table}') for 16)"
        );
        ensure!(value::<i64>(client, &sql)? == MARKER_ROWS, "rows of {table} are missing");
    }
    Ok(())
}

fn key_status(cluster: &Cluster) -> Result<Value> {
    Ok(serde_json::from_str(&cluster.sixfold(&["key", "status", "--json"])?)?)
}

/// Waits until exactly the keys in the file open all six nodes and the backup, and no page file is plain.
fn wait_for_keys(cluster: &Cluster) -> Result<()> {
    wait_for("every node uses the key file", || {
        let status = key_status(cluster)?;
        let [nodes, backups] = ["nodes", "backups"].map(|list| status[list].as_array());
        let (nodes, backups) = nodes.zip(backups).context("two lists")?;
        let fits = |one: &Value| {
            one["master_keys"] == status["master_keys"] && one["has_unencrypted_files"] != true
        };
        Ok(nodes.len() == 6 && !backups.is_empty() && nodes.iter().chain(backups).all(fits))
    })
}

fn rotate_with_a_node_down(cluster: &Cluster) -> Result<()> {
    cluster.kill("c2", "KILL")?;
    cluster.sixfold(&["key", "rotate"])?;
    expect_refusal(
        cluster.try_sixfold(&["key", "retire", "--timeout", "0"])?,
        "nothing was changed",
    )?;
    wait_for("only c2 is behind", || {
        let output = cluster.try_sixfold(&["key", "retire", "--timeout", "0"])?;
        ensure!(!output.status.success(), "the key that c2 needs was retired");
        Ok(String::from_utf8_lossy(&output.stderr).contains("does not open c2 yet"))
    })?;
    cluster.start("c2")?;
    cluster.sixfold(&["key", "retire"])?;
    wait_for_keys(cluster)
}

/// With a wrong key in the file, running nodes go on, and neither a used nor an empty node starts.
fn start_with_wrong_key(cluster: &Cluster, wrong: &Path) -> Result<()> {
    let (own, kept) = (cluster.data_dir().join("master.key"), wrong.with_extension("kept"));
    cluster.sixfold(&["node", "wait"])?;
    ["b1", "b2"].iter().try_for_each(|node| cluster.kill(node, "KILL"))?;
    cluster.wipe("b2")?;
    fs::rename(&own, &kept)?;
    fs::hard_link(wrong, &own)?;
    for node in ["b1", "b2"] {
        let dir = NodeDisk::of(cluster, node).dir().to_owned();
        let (before, log) = (files(&dir), cluster.data_dir().join(format!("log/{node}.log")));
        let seen = fs::read(&log)?.len();
        cluster.try_sixfold(&["dev", "start", node])?;
        wait_for("the node names the key", || {
            Ok(String::from_utf8_lossy(&fs::read(&log)?[seen..])
                .lines()
                .any(|line| line.starts_with("sixfold: ") && line.contains("wrong master key")))
        })?;
        ensure!(files(&dir) == before, "{node} changed its files");
    }
    fs::rename(&kept, &own)?;
    for node in ["b1", "b2"] {
        wait_for("the node starts", || Ok(cluster.start(node).is_ok()))?;
    }
    cluster.sixfold(&["node", "wait"])?;
    wait_for("b2 has copied page files", || {
        Ok(metric(cluster, "b2", "sixfold_node_hydrations_total")? > 0.0)
    })
}

#[test]
fn no_row_is_readable_on_disk_and_keys_rotate_under_load() -> Result<()> {
    let scratch = tempfile::tempdir()?;
    let bucket_dir = scratch.path().join("bucket");
    let bucket = format!("file://{}", bucket_dir.display());
    // Little log is kept, so that an emptied node has to copy page files.
    let settings = [("FLUSH_SIZE", "1MB"), ("LOG_RETAIN", "4MB"), ("BACKUP", &bucket)];
    let setting = |(name, value): (&str, &str)| (format!("SIXFOLD_{name}"), value.to_owned());
    let mut cluster =
        Cluster::up(Options { environment: settings.map(setting).into(), ..Options::default() })?;
    let (plain, found) = plant(&cluster, "plain", &bucket_dir)?;
    ensure!(found == [true; 3], "the search misses an unencrypted marker: {found:?}");

    cluster.down()?;
    cluster.add_arguments(&["--secure"]);
    cluster.resume()?;
    let (secret, found) = plant(&cluster, "secret", &bucket_dir)?;
    ensure!(found == [false; 3], "the marker is readable (log, pages, bucket): {found:?}");
    wait_for_keys(&cluster)?;
    wait_for("the older page files are gone", || {
        Ok(!leaks(&NodeDisk::of(&cluster, "a1").dir().join("seg"), &plain))
    })?;

    let (key_file, old_key) =
        (cluster.data_dir().join("master.key"), scratch.path().join("old.key"));
    fs::copy(&key_file, &old_key)?;
    Ledger::create(&mut cluster.connect()?)?;
    let ledger = Ledger::start(cluster.writer_port(), 0, 2).paced();
    ledger.wait_for_progress(10, PATIENCE)?;
    rotate_with_a_node_down(&cluster)?;
    start_with_wrong_key(&cluster, &old_key)?;
    ledger.wait_for_progress(10, PATIENCE)?;
    let promises = ledger.stop();
    promises.verify(&mut cluster.connect()?)?;
    cluster.sixfold(&["segment", "verify"])?;
    expect_refusal(
        cluster.try_sixfold(&[
            "restore",
            "--name",
            "refused",
            "--master-key-file",
            &old_key.to_string_lossy(),
        ])?,
        "wrong master key",
    )?;
    let volumes = cluster.sixfold(&["volume", "list", "--json"])?;
    ensure!(!volumes.contains("refused"), "a refused restore left a volume: {volumes}");
    cluster.sixfold(&["volume", "clone", "main", "copy"])?;
    cluster.sixfold(&["restore", "--name", "lazy", "--lazy"])?;
    for volume in ["copy", "lazy"] {
        let port = free_port_pair()?;
        cluster.sixfold(&["dev", "serve", volume, "--port", &port.to_string()])?;
        check_markers(&mut connect_to(port)?)?;
    }

    cluster.down()?;
    if tests::rounds(false, true) {
        fs::remove_file(cluster.data_dir().join("control/control.redb"))?;
        cluster.sixfold(&["control", "recover"])?;
        cluster.resume()?;
        promises.verify(&mut cluster.connect()?)?;
        wait_for_keys(&cluster)?;
        cluster.down()?;
    }
    for dir in [cluster.data_dir().join("nodes"), cluster.data_dir().join("control"), bucket_dir] {
        ensure!(!leaks(&dir, &secret), "the marker is readable in {}", dir.display());
    }
    for file in [&old_key, &key_file] {
        let text = fs::read_to_string(file)?;
        let key = text.lines().last().and_then(|line| line.get(..64)).context("a key")?;
        ensure!(!leaks(&cluster.data_dir().join("log"), key.as_bytes()), "a log has a master key");
    }

    let mut up = Command::new(sixfold_binary());
    up.args(["dev", "up", "--restore-from", &bucket, "--dir"]).arg(scratch.path().join("new"));
    expect_refusal(up.output()?, "no master key is configured")?;
    ensure!(!scratch.path().join("new").exists(), "a refused restore left a directory");
    let key_file = key_file.to_string_lossy();
    let restored =
        Cluster::up(Options::with(&["--restore-from", &bucket, "--master-key-file", &key_file]))?;
    check_markers(&mut restored.connect()?)?;
    ensure!(!leaks(&restored.data_dir().join("nodes"), &secret), "the restored rows are readable");
    Ok(())
}
