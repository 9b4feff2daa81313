//! The MySQL edition beside MariaDB with two durable semi-synchronous replicas: sysbench, replica lag, reopening,
//! failover, import and the daemon's memory. Every system has two replicas throughout, and the systems take turns.

use std::fs;
use std::io::{BufRead as _, BufReader};
use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use clap::Args;
use serde_json::Value;

use crate::arguments::Files;
use crate::sixfold::{free_port_pair, open_to_everyone};

type Session = mywire::Client<TcpStream>;

const PATIENCE: Duration = Duration::from_secs(120);
const SETTINGS: [&str; 2] = ["innodb_buffer_pool_size=512M", "max_connections=300"];
/// Each figure is the median of so many measurements.
const ROUNDS: usize = 3;
const SEMI_SYNCHRONOUS: [&str; 8] = [
    "log_bin=binlog",
    "log_slave_updates=1",
    "binlog_format=ROW",
    "sync_binlog=1",
    "innodb_log_file_size=512M",
    "rpl_semi_sync_slave_enabled=1",
    "rpl_semi_sync_master_wait_point=AFTER_SYNC",
    "rpl_semi_sync_master_timeout=3600000",
];

/// Options of `sixfold-bench mysql`.
#[derive(Args, Clone, Debug)]
pub struct Arguments {
    /// Seconds of each measurement.
    #[arg(long, default_value_t = 6)]
    seconds: u32,
    /// Rows in each of sysbench's four tables.
    #[arg(long, default_value_t = 25_000)]
    rows: u32,
    /// Write transactions before reopening is first measured; it is measured again after ten times as many.
    #[arg(long, default_value_t = 2000)]
    transactions: u32,
    /// Numbers of sysbench threads.
    #[arg(long, value_delimiter = ',', default_value = "8,32")]
    threads: Vec<u32>,
    #[command(flatten)]
    files: Files,
}

/// A child that is asked to stop when it is dropped.
struct Running(Child);

impl Drop for Running {
    fn drop(&mut self) {
        // SAFETY: kill(2) touches no memory of ours.
        unsafe { libc::kill(self.0.id().cast_signed(), libc::SIGTERM) };
        self.0.wait().ok();
    }
}

fn until<T>(mut attempt: impl FnMut() -> Result<T>) -> Result<T> {
    let begun = Instant::now();
    loop {
        match attempt() {
            Err(_) if begun.elapsed() < PATIENCE => std::thread::sleep(Duration::from_millis(1)),
            outcome => return outcome,
        }
    }
}

fn login(port: u16) -> Result<Session> {
    let stream = TcpStream::connect(("127.0.0.1", port))?;
    stream.set_nodelay(true)?;
    Ok(Session::login(stream, "root", "")?)
}

fn output(command: &mut Command) -> Result<String> {
    let output = command.output().with_context(|| format!("run {command:?}"))?;
    let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    ensure!(output.status.success(), "{command:?} failed: {text}");
    Ok(text)
}

/// The ports of a writer and of a replica.
#[derive(Clone, Copy)]
struct Ports(u16, u16);

/// With a `sync_relay_log` of 1, a replica syncs every event before it acknowledges; 10000 is MariaDB's default.
fn stock(dir: &Path, sync_relay_log: u32) -> Result<(Ports, Vec<Running>)> {
    let (mut ports, mut servers) = (Vec::new(), Vec::new());
    for id in 1..=3 {
        let (data, port) =
            (format!("--datadir={}/stock-{sync_relay_log}-{id}", dir.display()), free_port_pair()?);
        let installer =
            ["--no-defaults", "--skip-test-db", "--auth-root-authentication-method=normal"];
        output(Command::new("mariadb-install-db").args(installer).arg(&data))?;
        let mut server = Command::new("/usr/sbin/mariadbd");
        server.args([
            "--no-defaults",
            "--user=root",
            "--bind-address=127.0.0.1",
            "--socket=s",
            &data,
        ]);
        server.args([format!("--port={port}"), format!("--server-id={id}")]);
        server.args(SETTINGS.iter().chain(&SEMI_SYNCHRONOUS).map(|setting| format!("--{setting}")));
        server.arg(format!("--sync-relay-log={sync_relay_log}"));
        servers.push(Running(server.stderr(Stdio::null()).spawn()?));
        let mut session = until(|| login(port))?;
        if let Some(writer) = ports.first() {
            let source =
                format!("master_host = '127.0.0.1', master_port = {writer}, master_user = 'root'");
            session.query(&format!(
                "CHANGE MASTER TO {source}, master_use_gtid = slave_pos; START SLAVE"
            ))?;
        } else {
            session.query("SET GLOBAL rpl_semi_sync_master_enabled = 1")?;
        }
        ports.push(port);
    }
    let mut writer = login(ports[0])?;
    until(|| {
        let clients = writer.query("SHOW STATUS LIKE 'Rpl_semi_sync_master_clients'")?;
        (clients.get("Value") == Some("2")).then_some(()).context("no semi-synchronous replicas")
    })?;
    servers.reverse();
    Ok((Ports(ports[0], ports[1]), servers))
}

struct Ours {
    _up: Running,
    binary: PathBuf,
    dir: PathBuf,
    ports: Ports,
}

impl Ours {
    fn up(dir: &Path, files: &Files) -> Result<Ours> {
        let beside = std::env::current_exe()?.with_file_name("sixfold");
        let binary = files.sixfold().map_or(beside, Path::to_path_buf);
        let (dir, port) = (dir.join("cluster"), free_port_pair()?);
        let mut up = Command::new(&binary);
        up.args(["dev", "up", "--engine=mysql", "--backup=off", "--replicas=2"]);
        up.arg(format!("--port={port}")).args(SETTINGS.map(|setting| format!("--set={setting}")));
        let mut up = Running(up.arg("--dir").arg(&dir).stdout(Stdio::piped()).spawn()?);
        let mut line = String::new();
        BufReader::new(up.0.stdout.take().context("piped")?).read_line(&mut line)?;
        ensure!(line.starts_with("ready: "), "dev up said `{line}`");
        let ours = Ours { _up: up, binary, dir, ports: Ports(port, port + 1) };
        ours.wait_for_replicas().map(|()| ours)
    }

    fn run(&self, arguments: &[&str]) -> Result<String> {
        let output =
            Command::new(&self.binary).args(arguments).arg("--dir").arg(&self.dir).output()?;
        ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        Ok(String::from_utf8(output.stdout)?)
    }

    fn ready(&self, role: &str) -> Result<Vec<Value>> {
        let status: Value = serde_json::from_str(&self.run(&["status", "--json"])?)?;
        let instances = status["instances"].as_array().context("instances")?.iter();
        Ok(instances
            .filter(|one| one["role"] == role && one["state"] == "ready")
            .cloned()
            .collect())
    }

    fn writer(&self) -> Result<String> {
        let writers = self.ready("writer")?;
        Ok(writers.first().and_then(|one| one["name"].as_str()).context("no writer")?.to_owned())
    }

    fn wait_for_replicas(&self) -> Result<()> {
        until(|| {
            std::thread::sleep(Duration::from_millis(200));
            (self.ready("replica")?.len() == 2).then_some(()).context("replicas are not ready")
        })
    }

    fn daemon_megabytes(&self) -> Result<u64> {
        let status: Value = serde_json::from_str(&self.run(&["status", "--json"])?)?;
        let mut processes = status["processes"].as_array().context("processes")?.iter();
        let writer = self.writer()?;
        let pid =
            &processes.find(|one| one["name"] == writer.as_str()).context("no writer")?["pid"];
        let text = fs::read_to_string(format!("/proc/{pid}/status"))?;
        Ok(number_after(&text, "VmHWM:")? as u64 / 1024)
    }

    /// Seconds from killing the writer until the next commit, and of those, the new writer's time to open the volume.
    fn failover(&self) -> Result<(f64, f64)> {
        let (old, begun) = (self.writer()?, Instant::now());
        self.run(&["dev", "kill", &old])?;
        until(|| Ok(login(self.ports.0)?.query("UPDATE sbtest.mark SET n = n + 1")?))?;
        let seconds = begun.elapsed().as_secs_f64();
        self.run(&["dev", "start", &old, "--no-wait"])?;
        self.wait_for_replicas()?;
        let log = fs::read_to_string(self.dir.join(format!("log/{}.log", self.writer()?)))?;
        let (_, line) = log.rsplit_once("ready for writes").context("the writer's log")?;
        Ok((seconds, number_after(line, " ms=")? / 1000.0))
    }
}

fn number_after(text: &str, label: &str) -> Result<f64> {
    let (_, rest) = text.split_once(label).with_context(|| format!("no {label} in {text}"))?;
    Ok(rest.split_whitespace().next().unwrap_or_default().parse()?)
}

fn sysbench(arguments: &Arguments, ports: Ports, workload: &str) -> Command {
    let mut command = Command::new("sysbench");
    command.args([workload, "--mysql-host=127.0.0.1", "--mysql-user=root", "--tables=4"]);
    command
        .arg(format!("--mysql-port={}", ports.0))
        .arg(format!("--table-size={}", arguments.rows));
    command
}

/// Runs for the length of one measurement.
fn timed(arguments: &Arguments, ports: Ports, workload: &str) -> Command {
    let mut command = sysbench(arguments, ports, workload);
    command.arg(format!("--time={}", arguments.seconds));
    command
}

/// Time from a commit until the replica shows it.
fn lag(writer: &mut Session, replica: &mut Session) -> Result<Duration> {
    let sql = "UPDATE sbtest.mark SET n = n + 1; SELECT n FROM sbtest.mark";
    let (written, begun) = (writer.query(sql)?, Instant::now());
    until(|| {
        (replica.query("SELECT n FROM sbtest.mark")? == written).then_some(()).context("behind")
    })?;
    Ok(begun.elapsed())
}

/// Connects anew for each look, because a replica may start another server.
fn catch_up(ports: Ports) -> Result<()> {
    let read = "SELECT n FROM sbtest.mark";
    let written = login(ports.0)?.query(&format!("UPDATE sbtest.mark SET n = n + 1; {read}"))?;
    until(|| {
        std::thread::sleep(Duration::from_millis(50));
        (login(ports.1)?.query(read)? == written).then_some(()).context("behind")
    })
}

/// The 99th percentile of the lag at 200 transactions a second, in milliseconds.
fn lag_p99(arguments: &Arguments, ports: Ports) -> Result<f64> {
    let mut load = timed(arguments, ports, "oltp_write_only");
    let mut load = load.args(["--threads=4", "--rate=200", "run"]).stdout(Stdio::null()).spawn()?;
    let (mut writer, mut replica, mut samples) = (login(ports.0)?, login(ports.1)?, Vec::new());
    while load.try_wait()?.is_none() {
        samples.push(lag(&mut writer, &mut replica)?);
        std::thread::sleep(Duration::from_millis(20));
    }
    samples.sort();
    Ok(samples.get(samples.len() * 99 / 100).context("no samples")?.as_secs_f64() * 1000.0)
}

/// What is slow to replay: a name, its preparation and the statement.
const SLOW: [[&str; 3]; 2] = [
    [
        "deleting 1,500 of 100,000 rows without a primary key",
        "CREATE OR REPLACE TABLE slow (id INT, v CHAR(32)) SELECT seq AS id, MD5(seq) AS v FROM seq_1_to_100000",
        "DELETE FROM slow WHERE id > 98500",
    ],
    [
        "rebuilding a million rows",
        "CREATE OR REPLACE TABLE slow (id INT PRIMARY KEY, v CHAR(32), KEY (v)) SELECT seq AS id, MD5(seq) AS v FROM seq_1_to_1000000",
        "ALTER TABLE slow MODIFY id BIGINT",
    ],
];

/// Seconds from a statement's end until new connections to each replica's own port see it; a reader endpoint would turn to
/// the writer. Meanwhile one client keeps reading through that endpoint, and another connects for each read; no read may fail.
fn time_to_current(
    ports: Ports,
    replicas: &[u16],
    [_, prepare, statement]: [&str; 3],
) -> Result<f64> {
    let mut writer = login(ports.0)?;
    writer.query(&format!("USE sbtest; {prepare}"))?;
    let all_caught_up =
        || replicas.iter().try_for_each(|replica| catch_up(Ports(ports.0, *replica)));
    all_caught_up()?;
    std::thread::sleep(Duration::from_secs(2));
    let stop = &AtomicBool::new(false);
    let read = |reconnects: bool| -> Result<()> {
        let mut session = login(ports.1)?;
        while !stop.load(Relaxed) {
            session.query("SELECT c FROM sbtest.sbtest1 WHERE id = 1")?;
            std::thread::sleep(Duration::from_millis(10));
            session = if reconnects { login(ports.1)? } else { session };
        }
        Ok(())
    };
    std::thread::scope(|scope| {
        let readers = [false, true].map(|reconnects| scope.spawn(move || read(reconnects)));
        let ended = writer.query(statement).map(|_| Instant::now()).map_err(Into::into);
        let seconds =
            ended.and_then(|ended| all_caught_up().map(|()| ended.elapsed().as_secs_f64()));
        std::thread::sleep(Duration::from_secs(2));
        stop.store(true, Relaxed);
        readers
            .into_iter()
            .try_for_each(|reader| reader.join().expect("no panic"))
            .context("a read failed")
            .and(seconds)
    })
}

/// Seconds from the cutover command to the first commit through the writer endpoint.
fn cutover(ours: &Ours, source: Ports) -> Result<f64> {
    let import = ["import", "--replace", "--from", &format!("mysql://root@127.0.0.1:{}", source.0)];
    let mut command = Command::new(&ours.binary);
    command.args(import).arg("--dir").arg(&ours.dir).stdout(Stdio::null()).stderr(Stdio::piped());
    let mut follower = Running(command.spawn()?);
    let mut said = BufReader::new(follower.0.stderr.take().context("piped")?).lines();
    said.find(|line| line.as_ref().is_ok_and(|line| line.contains("caught up")))
        .context("the import failed")??;
    let begun = Instant::now();
    ours.run(&[&import[..], &["--cutover"]].concat())?;
    login(ours.ports.0)?.query("UPDATE sbtest.mark SET n = n + 1")?;
    Ok(begun.elapsed().as_secs_f64())
}

fn median(mut values: Vec<f64>) -> f64 {
    values.sort_by(f64::total_cmp);
    values[values.len() / 2]
}

/// The medians of failover and of opening, each directly after a write load. The load goes on until `total`
/// transactions, and leaves the tables as large as they were.
fn reopen(arguments: &Arguments, ours: &Ours, (done, total): (u32, u32)) -> Result<(f64, f64)> {
    eprintln!("failover after {total} transactions ...");
    // The same load precedes each kill, so that only the amount of older log differs.
    let last = arguments.transactions / ROUNDS as u32;
    let mut times = Vec::new();
    for round in 0..ROUNDS {
        let events = if round == 0 { total - done - last * (ROUNDS as u32 - 1) } else { last };
        let mut load = sysbench(arguments, ours.ports, "oltp_write_only");
        output(load.args(["--threads=8", "--time=0", &format!("--events={events}"), "run"]))?;
        catch_up(ours.ports)?;
        times.push(ours.failover()?);
    }
    let (failovers, openings) = times.into_iter().unzip();
    Ok((median(failovers), median(openings)))
}

/// Measures, prints the table and writes it.
///
/// # Errors
/// When a system does not start or a client fails.
pub fn run(arguments: &Arguments) -> Result<()> {
    let dir = tempfile::Builder::new().prefix("sixfold-bench-").tempdir()?;
    open_to_everyone(dir.path())?;
    let (durable, _durable_servers) = stock(dir.path(), 1)?;
    let (unsynced, _unsynced_servers) = stock(dir.path(), 10_000)?;
    let ours = Ours::up(dir.path(), &arguments.files)?;
    let systems = [ours.ports, durable, unsynced];
    for ports in systems {
        login(ports.0)?.query("CREATE DATABASE sbtest; CREATE TABLE sbtest.mark (id INT PRIMARY KEY, n BIGINT) SELECT 1 AS id, 0 AS n")?;
        output(sysbench(arguments, ports, "oltp_write_only").arg("prepare"))?;
        catch_up(ports)?;
    }
    let (few, many) = (arguments.transactions, 11 * arguments.transactions);
    let after_few = reopen(arguments, &ours, (0, few))?;
    let after_many = reopen(arguments, &ours, (few, many))?;

    let mut lines = vec![
        "| | Sixfold | MariaDB, replicas sync their relay logs | MariaDB, they do not |".to_owned(),
        "|---|---|---|---|".to_owned(),
    ];
    let mut compare = |name: String, measure: &dyn Fn(Ports) -> Result<f64>| -> Result<()> {
        eprintln!("{name} ...");
        let mut values = systems.map(|_| Vec::new());
        for _ in 0..ROUNDS {
            for (ports, values) in systems.into_iter().zip(&mut values) {
                values.push(measure(ports)?);
                catch_up(ports)?;
            }
        }
        let [ours, durable, unsynced] = values.map(median);
        lines.push(format!("| {name} | {ours:.0} | {durable:.0} | {unsynced:.0} |"));
        Ok(())
    };
    for workload in ["oltp_write_only", "oltp_read_write"] {
        for threads in &arguments.threads {
            compare(format!("{workload}, {threads} threads, transactions/s"), &|ports| {
                let mut load = timed(arguments, ports, workload);
                let text = output(load.arg(format!("--threads={threads}")).arg("run"))?;
                Ok(number_after(&text, "transactions:")? / f64::from(arguments.seconds))
            })?;
        }
    }
    compare("Replica lag at 200 transactions/s, p99, ms".to_owned(), &|ports| {
        lag_p99(arguments, ports)
    })?;
    let megabytes = ours.daemon_megabytes()?;
    lines.push(format!("| Peak memory of the writer's daemon, MB | {megabytes} | | |"));
    for (total, (failover, opening)) in [(few, after_few), (many, after_many)] {
        let after = format!("after {total} transactions, s");
        lines.push(format!(
            "| From killing the writer to the next commit, {after} | {failover:.2} | | |"
        ));
        lines.push(format!(
            "| Of that, opening the volume and starting MariaDB, s | {opening:.2} | | |"
        ));
    }
    ours.wait_for_replicas()?;
    let port = |replica: &Value| replica["endpoint"].as_str()?.rsplit(':').next()?.parse().ok();
    let replicas: Vec<u16> =
        ours.ready("replica")?.iter().map(port).collect::<Option<_>>().context("no port")?;
    for slow @ [name, ..] in SLOW {
        eprintln!("{name} ...");
        let own = median(
            (0..ROUNDS)
                .map(|_| time_to_current(ours.ports, &replicas, slow))
                .collect::<Result<_>>()?,
        );
        let stock = time_to_current(unsynced, &[unsynced.1], slow)?;
        lines.push(format!("| Replicas are current after {name}, s | {own:.1} | | {stock:.1} |"));
    }
    eprintln!("import ...");
    let pause = median((0..ROUNDS).map(|_| cutover(&ours, unsynced)).collect::<Result<_>>()?);
    lines.push(format!("| From the cutover of an import to the next commit, s | {pause:.1} | | |"));
    let (table, path) = (lines.join("\n") + "\n", arguments.files.table("mysql"));
    print!("{table}");
    fs::create_dir_all(path.parent().unwrap_or(Path::new(".")))?;
    Ok(fs::write(path, table)?)
}
