//! The router in a real cluster: both endpoints, a lost writer, another writer, cancel requests, TLS.

use std::process::{Child, Command, Stdio};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use postgres::error::SqlState;
use postgres::{Client, NoTls};
use registry::{InstanceHeartbeat, InstanceRole};
use tests::cluster::{PATIENCE, connect_to, signal, wait_for_exit};
use tests::stock::{directory_for_postgres, unprivileged};
use tests::{Cluster, Instance, Ledger, Options, Stock};

/// A statement that ends only by force.
const SLEEP: &str = "select pg_sleep(100000)";

fn server_port(client: &mut Client) -> Result<u16> {
    let port: String = client.query_one("show port", &[])?.get(0);
    Ok(port.parse()?)
}

/// Waits until the statement that never ends runs on the server that `client` is connected to.
fn wait_for_sleep(client: &mut Client) -> Result<()> {
    let count = "select count(*) from pg_stat_activity
                 where query = $1 and state = 'active' and wait_event = 'PgSleep'";
    let began = Instant::now();
    while client.query_one(count, &[&SLEEP])?.get::<_, i64>(0) == 0 {
        ensure!(began.elapsed() < PATIENCE, "the statement does not run");
        std::thread::sleep(Duration::from_millis(20));
    }
    Ok(())
}

/// `psql` for one statement, its errors to be read.
fn psql(port: u16, further: &str, sql: &str) -> Command {
    let mut command = Command::new(tests::tools::pg_bin().join("psql"));
    command.stdin(Stdio::null()).stderr(Stdio::piped()).args(["-Atc", sql]);
    command.arg(format!("host=127.0.0.1 port={port} dbname=postgres {further}"));
    command
}

/// The port that a connection string with several hosts leads to.
fn found_by_libpq([first, second]: [u16; 2], wanted: &str) -> Result<u16> {
    let hosts = format!("host=127.0.0.1,127.0.0.1 port={first},{second} connect_timeout=20");
    let options = format!("user=postgres {hosts} target_session_attrs={wanted}");
    let output = psql(first, &options, "show port").output()?;
    ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    Ok(String::from_utf8(output.stdout)?.trim().parse()?)
}

/// Waits for its end, and gives what it said.
fn errors_of(mut client: Child) -> Result<String> {
    wait_for_exit(&mut client, PATIENCE)?;
    Ok(std::io::read_to_string(client.stderr.take().context("piped")?)?)
}

#[test]
fn clients_find_the_writer_wherever_it_is() -> Result<()> {
    let cluster = Cluster::up(Options::default())?;
    let (write, read) = (cluster.writer_port(), cluster.reader_port());
    connect_to(write)?.batch_execute("create table kept(n int); insert into kept values (1)")?;
    // Without a replica the writer serves readers.
    ensure!(server_port(&mut connect_to(read)?)? == cluster.port());
    let status = cluster.status()?;
    ensure!(status["endpoints"]["writer"] == format!("127.0.0.1:{write}"), "{status:#}");
    ensure!(status["endpoints"]["reader"] == format!("127.0.0.1:{read}"), "{status:#}");

    // A cancel request comes in a connection of its own.
    let mut direct = connect_to(cluster.port())?;
    let mut sleeper = connect_to(write)?;
    let cancel = sleeper.cancel_token();
    let sleep = std::thread::spawn(move || sleeper.batch_execute(SLEEP));
    wait_for_sleep(&mut direct)?;
    cancel.cancel_query(NoTls)?;
    let error = sleep.join().expect("no panic").expect_err("cancelled");
    ensure!(error.code() == Some(&SqlState::QUERY_CANCELED), "{error}");

    // The writer's host is lost: its session ends with one error, and who comes now waits for the next.
    let sleeping = psql(write, "user=postgres sslmode=disable", SLEEP).spawn()?;
    wait_for_sleep(&mut direct)?;
    // All at once: a backend that sees its postmaster die first exits without a message, as on a stock server.
    cluster.kill("writer", "STOP")?;
    cluster.kill("writer", "KILL")?;
    let said = errors_of(sleeping)?;
    ensure!(
        said.contains("terminating connection because the database instance went away"),
        "{said}"
    );
    let waiting: Vec<_> = [write, write, read]
        .map(|port| {
            std::thread::spawn(move || -> Result<i64> {
                let began = Instant::now();
                loop {
                    // On a slow machine the writer may take longer to come back than a client is held.
                    match connect_to(port) {
                        Ok(mut client) => {
                            return Ok(client.query_one("select count(*) from kept", &[])?.get(0));
                        }
                        Err(error) => ensure!(began.elapsed() < PATIENCE, error),
                    }
                }
            })
        })
        .into();
    cluster.start("writer")?;
    for client in waiting {
        ensure!(client.join().expect("no panic")? == 1);
    }

    // Another writer takes over: clients are led there, and those of the old one sent away.
    let mut before = connect_to(write)?;
    Ledger::create(&mut before)?;
    let ledger = Ledger::start(write, 0, 4).paced();
    ledger.wait_for_progress(50, PATIENCE)?;
    let mut second = Instance::start(&cluster, "writer-2", "main")?;
    let port = second.port();
    cluster.wait_until("the second instance follows the writer", |status| {
        let instances = status["instances"].as_array();
        instances.is_some_and(|all| {
            all.iter()
                .any(|i| i["name"] == "writer-2" && i["role"] == "replica" && i["state"] == "ready")
        })
    })?;
    // Without a router, libpq finds either role in a list of instances.
    let direct_ports = [cluster.port(), port];
    ensure!(found_by_libpq(direct_ports, "read-write")? == cluster.port());
    ensure!(found_by_libpq(direct_ports, "standby")? == port);
    cluster.sixfold(&["failover", "--target", "writer-2"])?;
    let began = Instant::now();
    while connect_to(write).and_then(|mut client| server_port(&mut client)).ok() != Some(port) {
        ensure!(
            began.elapsed() < PATIENCE,
            "clients are not led to the new writer\n{}",
            cluster.logs()
        );
        std::thread::sleep(Duration::from_millis(50));
    }
    ledger.wait_for_progress(50, PATIENCE)?;
    ensure!(found_by_libpq(direct_ports, "read-write")? == port);
    ledger.stop().verify(&mut connect_to(port)?)?;
    connect_to(write)?.batch_execute("insert into kept values (2)")?;
    ensure!(before.batch_execute("insert into kept values (3)").is_err(), "the old writer goes on");

    // Without a control plane the router goes on with what it knows.
    cluster.kill("control", "KILL")?;
    let count: i64 = connect_to(write)?.query_one("select count(*) from kept", &[])?.get(0);
    ensure!(count == 2, "{count} rows of 2");
    cluster.start("control")?;
    cluster.kill("router", "KILL")?;
    ensure!(
        connect_to(write).is_err() && connect_to(port).is_ok(),
        "the server is there without it"
    );
    cluster.start("router")?;
    ensure!(server_port(&mut cluster.connect_when_ready()?)? == port);
    second.stop()
}

#[cfg(feature = "suites")]
#[test]
fn tls_and_passwords_are_between_client_and_server() -> Result<()> {
    if !tests::installed::program("openssl") {
        return Ok(());
    }
    let dir = tempfile::tempdir()?;
    tests::cluster::open_to_everyone(dir.path())?;
    let home = dir.path().join("stock");
    directory_for_postgres(&home)?;
    let made = unprivileged("openssl".as_ref())?
        .args(["req", "-new", "-x509", "-nodes", "-days", "9", "-subj", "/CN=localhost"])
        .args(["-out", "tls.crt", "-keyout", "tls.key"])
        .current_dir(&home)
        .output()
        .context("run openssl")?;
    ensure!(made.status.success(), "{}", String::from_utf8_lossy(&made.stderr));
    let file = |name: &str| format!("'{}'", home.join(name).display());
    let (certificate, key) = (file("tls.crt"), file("tls.key"));
    let settings = [("ssl", "on"), ("ssl_cert_file", &certificate), ("ssl_key_file", &key)];
    let stock = Stock::start(&home, &settings)?;
    let access = home.join("data/pg_hba.conf");
    let rules = "hostssl all secure all scram-sha-256\nhostnossl all secure all reject\n";
    std::fs::write(&access, rules.to_owned() + &std::fs::read_to_string(&access)?)?;
    let mut direct = connect_to(stock.port)?;
    direct.batch_execute("create role secure login password 'one two'")?;
    direct.batch_execute("select pg_reload_conf()")?;

    // It says that it is a replica of the cluster's volume. Without TLS the router states no client
    // addresses, which a stock server could not accept.
    let cluster = Cluster::up(Options::with(&["--tls", "off"]))?;
    let control = registry::Client::new(&cluster.control_address()?);
    let volume = control.volumes()?.first().context("a volume")?.id;
    let first = InstanceHeartbeat::first("stock".to_owned(), InstanceRole::Replica, volume);
    let endpoint = format!("127.0.0.1:{}", stock.port);
    let beat = InstanceHeartbeat { state: "ready".to_owned(), lag_ms: Some(1), endpoint, ..first };
    let over = AtomicBool::new(false);
    std::thread::scope(|scope| {
        scope.spawn(|| {
            while !over.load(Ordering::SeqCst) {
                if let Err(error) = control.heartbeat(&beat) {
                    eprintln!("no heartbeat: {error}");
                }
                std::thread::sleep(Duration::from_millis(300));
            }
        });
        let outcome = through_tls(&cluster, &mut direct, stock.port);
        over.store(true, Ordering::SeqCst);
        outcome
    })
}

fn through_tls(cluster: &Cluster, direct: &mut Client, port: u16) -> Result<()> {
    let began = Instant::now();
    while server_port(&mut connect_to(cluster.reader_port())?)? != port {
        ensure!(began.elapsed() < PATIENCE, "readers are not led to the replica");
        std::thread::sleep(Duration::from_millis(50));
    }
    ensure!(server_port(&mut cluster.connect()?)? == cluster.port(), "writers are");
    // The password is bound to the server's certificate: nobody between them can have made up either.
    let secure = "user=secure password='one two' sslmode=require channel_binding=require";
    let psql = |sql: &str| psql(cluster.reader_port(), secure, sql);
    let output = psql("select ssl from pg_stat_ssl where pid = pg_backend_pid()").output()?;
    ensure!(output.stdout == b"t\n", "{}", String::from_utf8_lossy(&output.stderr));

    // Ctrl-C: the router cannot know the session's key.
    let sleeping = psql(SLEEP).spawn()?;
    wait_for_sleep(direct)?;
    signal(sleeping.id(), libc::SIGINT);
    let said = errors_of(sleeping)?;
    ensure!(said.contains("canceling statement due to user request"), "{said}");
    Ok(())
}
