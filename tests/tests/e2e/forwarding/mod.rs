//! Write forwarding through a real replica, router and preload library. The `forward` crate tests the protocol.

#[cfg(feature = "suites")]
mod differential;
#[cfg(feature = "suites")]
mod full;
mod pair;
mod raw;
mod state;
#[cfg(feature = "suites")]
mod tls;

use std::io::{Read as _, Write as _};
use std::net::{Ipv4Addr, SocketAddrV4, TcpStream};
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use pgwire::frames::message;
use postgres::error::SqlState;
use postgres::{Client, NoTls};
use rustix::net::{AddressFamily, SocketType};
use tests::cluster::{PATIENCE, connect_to, signal};
use tests::hard::value;
use tests::metrics::metric;
use tests::{Cluster, Options};

const INSERT: &str = "insert into notes default values";
const SEEN: &str = "select count(*) || ' ' || pg_is_in_recovery() from notes";

/// Repeats an attempt until it succeeds.
pub(crate) fn eventually<T>(what: &str, mut attempt: impl FnMut() -> Result<T>) -> Result<T> {
    let began = Instant::now();
    loop {
        match attempt() {
            Err(_) if began.elapsed() < PATIENCE => std::thread::sleep(Duration::from_millis(100)),
            outcome => return outcome.with_context(|| format!("timed out until {what}")),
        }
    }
}

/// A session on a replica behind this reader endpoint, which leads to the writer while there is none.
fn on_replica(port: u16, consistency: &str) -> Result<Client> {
    eventually("the reader endpoint leads to a replica", || {
        let mut client = connect_to(port)?;
        client.batch_execute("set sixfold.consistency = eventual")?;
        ensure!(
            value::<bool>(&mut client, "select pg_is_in_recovery()")?,
            "it leads to the writer"
        );
        client.batch_execute(&format!("set sixfold.consistency = {consistency}"))?;
        Ok(client)
    })
}

/// Runs one of PostgreSQL's clients, and returns its output.
fn client(program: &str, port: u16, options: &str, arguments: &[&str]) -> Result<String> {
    let to = format!("host=127.0.0.1 port={port} user=postgres dbname=postgres {options}");
    let output =
        Command::new(tests::tools::pg_bin().join(program)).args(arguments).arg(to).output()?;
    ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    Ok(String::from_utf8(output.stdout)?.trim().to_owned())
}

fn up(replicas: &str) -> Result<Cluster> {
    let cluster = Cluster::up(Options::with(&["--replicas", replicas, "--write-forwarding"]))?;
    on_replica(cluster.reader_port(), "session")?.batch_execute(
        "create table notes (id serial, author text default current_user);
         create role alice login password 'secret'; grant all on notes, notes_id_seq to alice",
    )?;
    Ok(cluster)
}

/// Puts rules before the others in every instance's `pg_hba.conf`.
fn add_rules(cluster: &Cluster, rules: &str) -> Result<()> {
    let file = cluster.data_dir().join("instances/pg_hba.conf");
    std::fs::write(&file, format!("{rules}{}", std::fs::read_to_string(&file)?))?;
    for name in ["writer", "replica-1"] {
        signal(cluster.pid(name)?, libc::SIGHUP);
    }
    Ok(())
}

/// All that the server says to a client at 127.0.0.2.
pub(crate) fn from_elsewhere(port: u16, sql: &str) -> Result<String> {
    let socket = rustix::net::socket(AddressFamily::INET, SocketType::STREAM, None)?;
    rustix::net::bind(&socket, &SocketAddrV4::new(Ipv4Addr::new(127, 0, 0, 2), 0))?;
    rustix::net::connect(&socket, &SocketAddrV4::new(Ipv4Addr::LOCALHOST, port))?;
    let mut socket = TcpStream::from(socket);
    socket.set_read_timeout(Some(PATIENCE))?;
    let startup = pgwire::startup::start(&[("user", "postgres")]);
    socket.write_all(
        &[startup, message(b'Q', &[sql.as_bytes(), b"\0"]), message(b'X', &[])].concat(),
    )?;
    let mut said = Vec::new();
    socket.read_to_end(&mut said)?;
    Ok(String::from_utf8_lossy(&said).into_owned())
}

#[test]
fn a_replica_forwards_writes_with_the_clients_rights_and_survives_its_promotion() -> Result<()> {
    let cluster = up("1")?;
    let port = cluster.reader_port();
    let psql = |options: &str, sql: &str| client("psql", port, options, &["-XAtqw", "-c", sql]);
    let default = eventually("a session has the setting", || psql("", "show sixfold.consistency"))?;
    ensure!(default == "session", "{default}");
    ensure!(psql("", &format!("{INSERT} returning author"))? == "postgres");

    add_rules(
        &cluster,
        "hostssl all alice all scram-sha-256\nhost all postgres 127.0.0.2/32 trust\n",
    )?;
    // This succeeds only once both instances have the new rules, so both then ask for alice's password.
    let sql = format!("{INSERT} returning host(inet_client_addr()) || ' ' || pg_is_in_recovery()");
    eventually("the writer sees the client's address", || {
        let said = from_elsewhere(port, &sql)?;
        ensure!(said.contains("127.0.0.2 false"), "{said}");
        Ok(())
    })?;
    let alice = "user=alice password=secret channel_binding=require";
    let author = eventually("alice writes", || psql(alice, &format!("{INSERT} returning author")))?;
    ensure!(author == "alice", "{author}");

    // While replay is paused, only an eventual read may come from the replica.
    // The router would send later clients to the writer, because of the lag.
    let mut eventual = on_replica(port, "eventual")?;
    let (mut session, mut global) = (on_replica(port, "session")?, on_replica(port, "global")?);
    eventually("the replica catches up", || {
        ensure!(value::<String>(&mut eventual, SEEN)? == "3 true");
        Ok(())
    })?;
    eventual.batch_execute("select pg_wal_replay_pause()")?;
    eventually("replay pauses", || {
        ensure!(
            value::<String>(&mut eventual, "select pg_get_wal_replay_pause_state()")? == "paused"
        );
        Ok(())
    })?;
    session.batch_execute(INSERT)?;
    ensure!(value::<String>(&mut eventual, SEEN)? == "3 true");
    ensure!(value::<String>(&mut session, SEEN)? == "4 false");
    ensure!(value::<String>(&mut global, SEEN)? == "4 false");
    eventual.batch_execute("select pg_wal_replay_resume()")?;
    eventually("reads return to the replica", || {
        ensure!(value::<String>(&mut session, SEEN)? == "4 true");
        Ok(())
    })?;
    ensure!(metric(&cluster, "replica-1", "sixfold_forward_lagging_reads_total")? > 0.0);

    let token = session.cancel_token();
    let sleeper = std::thread::spawn(move || session.batch_execute("begin; select pg_sleep(1000)"));
    eventually("the statement is cancelled", || {
        token.cancel_query(NoTls)?;
        ensure!(sleeper.is_finished());
        Ok(())
    })?;
    let error = sleeper.join().expect("no panic").expect_err("cancelled");
    ensure!(error.code() == Some(&SqlState::QUERY_CANCELED), "{error:?}");

    cluster.sixfold(&["failover"])?;
    eventual.batch_execute(INSERT)?;
    ensure!(value::<String>(&mut eventual, SEEN)? == "5 false");
    Ok(())
}
