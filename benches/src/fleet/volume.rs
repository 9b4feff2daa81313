//! Every operation on a volume of many small groups, whose sparse tables are as long as full groups would make it. A
//! ledger of commits runs through the faults, and is checked on the volume, a clone and a restore.

use std::fs::File;
use std::os::unix::fs::{MetadataExt as _, fchown};
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use serde_json::{Value, json};

use super::commits::{self, RATE_ROWS};
use super::nodes::{Fleet, until};
use crate::cpu::{peak_megabytes, seconds_of};
use crate::large::{self, ROWS_PER_GIGABYTE};
use crate::ledger::Ledger;
use crate::report::Report;
use crate::system::{System as _, connect, until_it_works};

const NODES: u32 = 12;
/// Files of 1 GiB in PostgreSQL's longest table.
const TABLE_GIBIBYTES_MAX: u32 = 32_767;
const TABLES_MAX: u32 = 4;
const BALANCE_FOR: Duration = Duration::from_secs(30);
const COMMIT: &str = "update large set id = id where id = 1";

const ROWS: [(&str, &str); 23] = [
    ("Groups with rows", "used_groups"),
    ("Add the groups, s", "grow_s"),
    ("Load, s", "load_s"),
    RATE_ROWS[0],
    RATE_ROWS[1],
    ("Open on an empty host, s", "open_s"),
    ("The daemon's CPU for that, s", "open_cpu_s"),
    ("Its presence maps then, MB", "maps_mb"),
    ("Sparse tables from here on, TiB", "tebibytes"),
    ("Open on an empty host, s", "sparse_open_s"),
    ("The daemon's CPU for that, s", "sparse_open_cpu_s"),
    ("Its presence maps then, MB", "sparse_maps_mb"),
    ("Attach a replica, s", "attach_s"),
    ("Failover to the first commit, s", "failover_s"),
    ("Rebuild a lost node, s", "rebuild_s"),
    ("Segments on two new nodes after 30 s", "balanced"),
    ("`sixfold status`, s", "status_s"),
    ("Clone to the first query, s", "clone_s"),
    ("Restore to the first query, s", "restore_s"),
    ("Commits of the ledger, none lost", "commits"),
    ("Peak memory of the daemon, MB", "daemon_mb"),
    ("Of a node, MB", "node_mb"),
    ("Of the control plane, MB", "control_mb"),
];

/// One size, and what was measured of it.
struct Subject {
    fleet: Fleet,
    groups: u32,
    rows: u64,
    result: Value,
}

pub(super) fn run(
    binary: Option<&Path>,
    sizes: &[u32],
    (megabytes, rounds): (u64, u32),
    report: &mut Report,
) -> Result<String> {
    let all = sizes.iter().map(|groups| Subject::loaded(binary, *groups, megabytes));
    let all = all.collect::<Result<Vec<_>>>()?;
    let rates = commits::measure(&Vec::from_iter(all.iter().map(|one| &one.fleet)), rounds)?;
    for (mut subject, rates) in all.into_iter().zip(rates) {
        RATE_ROWS.iter().zip(rates).for_each(|((_, field), value)| subject.note(field, value));
        subject.open_on_empty_host("")?;
        subject.add_sparse_tables()?;
        subject.open_on_empty_host("sparse_")?;
        subject.faults_and_copies()?;
        report.add(subject.result)?;
    }
    Ok(report.growth("fleet", ("Groups", "groups"), &ROWS))
}

fn timed(work: impl FnOnce() -> Result<()>) -> Result<f64> {
    let begun = Instant::now();
    work().map(|()| begun.elapsed().as_secs_f64())
}

impl Subject {
    fn loaded(binary: Option<&Path>, groups: u32, megabytes: u64) -> Result<Subject> {
        // With room for pgbench's tables, so that the volume does not outgrow its groups.
        let group_bytes = ((megabytes + 256) * 3 / 2 / u64::from(groups)).max(1) << 20;
        let (fleet, rows) =
            (Fleet::up(binary, NODES, group_bytes)?, megabytes * ROWS_PER_GIGABYTE / 1024);
        let result = json!({"measure": "fleet", "groups": groups});
        let mut subject = Subject { fleet, groups, rows, result };
        subject.note("grow_s", timed(|| subject.fleet.grow(groups))?);
        subject.note("load_s", large::load(subject.port(), rows)?);
        commits::create_tables(&subject.fleet)?;
        let shown = subject.fleet.cluster.command(&["volume", "show", "main", "--json"])?;
        let live = serde_json::from_str::<Value>(&shown)?["volume"]["live_bytes"].as_u64();
        subject.note("used_groups", live.context("no size")?.div_ceil(group_bytes) as f64);
        Ok(subject)
    }

    fn note(&mut self, field: &str, value: f64) {
        eprintln!("{} groups: {field} = {value:.1}", self.groups);
        self.result[field] = value.into();
    }

    fn port(&self) -> u16 {
        self.fleet.cluster.endpoint_port()
    }

    /// Empty files make the server take a table for that long. A row at its end tells the volume.
    fn add_sparse_tables(&mut self) -> Result<()> {
        let mut client = connect(self.port())?;
        let gibibytes = (self.groups * 10 / TABLES_MAX).min(TABLE_GIBIBYTES_MAX);
        for table in (0..TABLES_MAX).map(|number| format!("sparse{number}")) {
            client.batch_execute(&format!(
                "create table {table} (n int) with (autovacuum_enabled = off)"
            ))?;
            let path = "select current_setting('data_directory') || '/' || pg_relation_filepath($1::text::regclass)";
            let path: String = client.query_one(path, &[&table])?.get(0);
            let owner = std::fs::metadata(&path)?;
            for segment in 0..gibibytes {
                let name = if segment == 0 { path.clone() } else { format!("{path}.{segment}") };
                let file = File::options().create(true).append(true).open(name)?;
                file.set_len(1 << 30)?;
                fchown(&file, Some(owner.uid()), Some(owner.gid()))?;
            }
            connect(self.port())?.batch_execute(&format!("insert into {table} values (1)"))?;
        }
        Ok(())
    }

    fn open_on_empty_host(&mut self, prefix: &str) -> Result<()> {
        let cluster = &self.fleet.cluster;
        cluster.command(&["dev", "kill", "writer"])?;
        cluster.command(&["dev", "wipe", "writer"])?;
        let begun = Instant::now();
        cluster.command(&["dev", "start", "writer", "--no-wait"])?;
        let seconds = until_it_works(self.port(), COMMIT, begun)?;
        let cpu = seconds_of(&[cluster.node_pid("writer")?])?;
        let bytes = crate::disk::used(&cluster.cluster_dir().join("instances/writer/shm/maps"))?;
        let sizes = "select coalesce(sum(pg_relation_size(oid)), 0)::float8 from pg_class where relname ~ '^sparse'";
        let length: f64 = connect(self.port())?.query_one(sizes, &[])?.get(0);
        self.note("tebibytes", length / 2f64.powi(40));
        self.note(&format!("{prefix}open_s"), seconds);
        self.note(&format!("{prefix}open_cpu_s"), cpu);
        self.note(&format!("{prefix}maps_mb"), bytes as f64 / 1e6);
        Ok(())
    }

    fn command(&self, arguments: &[&str]) -> Result<f64> {
        timed(|| self.fleet.cluster.command(arguments).map(drop))
    }

    fn faults_and_copies(&mut self) -> Result<()> {
        let port = self.port();
        Ledger::create(&mut connect(port)?)?;
        let ledger = Ledger::start(port, 0, 2).paced();
        self.note("attach_s", self.command(&["replica", "add", "replica-1"])?);
        let begun = Instant::now();
        self.command(&["dev", "kill", "writer"])?;
        self.note("failover_s", until_it_works(port, COMMIT, begun)?);
        ledger.wait_for_progress(100, Duration::from_secs(60))?;

        let (_, seconds) = self.fleet.lose_node("c2")?;
        self.note("rebuild_s", seconds);
        let new = [self.fleet.add_node("a")?, self.fleet.add_node("c")?];
        std::thread::sleep(BALANCE_FOR);
        let held = |name: &String| Ok(self.fleet.node(name)?.map_or(0, |node| node.segments));
        let balanced = new.iter().map(held).sum::<Result<usize>>()?;
        self.note("balanced", balanced as f64);
        self.fleet.control.pause_balance(true)?;
        until("the moves to end", || Ok(self.fleet.control.balance()?.moving.is_empty()))?;
        self.note("status_s", self.command(&["status"])?);

        ledger.wait_for_progress(100, Duration::from_secs(60))?;
        let promises = ledger.stop();
        let verify = |port| promises.verify(&mut connect(port)?);
        let commits = verify(port)?;
        ensure!(commits > 0, "the ledger has no commits");
        self.note("commits", commits as f64);
        large::check(port, self.rows)?;
        let now: String = connect(port)?.query_one("select now()::text", &[])?.get(0);
        let copy = |subject: &Subject, command: &[&str]| {
            large::copy_and(&subject.fleet.cluster, command, subject.rows, |at| {
                verify(at).map(drop)
            })
        };
        self.note("clone_s", copy(self, &["volume", "clone", "main", "cloned"])?);
        large::until_restorable(&self.fleet.cluster, &now)?;
        self.note("restore_s", copy(self, &["restore", "--to-time", &now, "--name", "restored"])?);

        let cluster = &self.fleet.cluster;
        let nodes = [cluster.storage_pids()?, self.fleet.pids()].concat();
        let (daemon, control) = (cluster.node_pid("replica-1")?, cluster.node_pid("control")?);
        for (field, pids) in
            [("daemon_mb", vec![daemon]), ("node_mb", nodes), ("control_mb", vec![control])]
        {
            self.note(field, peak_megabytes(&pids)?);
        }
        Ok(())
    }
}
