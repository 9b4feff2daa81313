//! The relay before a stock server: replicas get what they need of it, nobody gets anything else.

use std::fs;
use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::path::Path;
use std::process::{Command, Output};
use std::time::Duration;

use compute::create::Scratch;
use compute::relay;
use compute::replica::origin::{Origin, connect, rows};
use compute::supervise::{Server, ServerConfig};
use registry::InstanceRole;

use crate::common::{leave_root, pg_bin};

/// A stock server that listens on its socket only, and its directory.
pub fn server(instance: &Path) -> (Server, ServerConfig) {
    let scratch = Scratch::initdb(&pg_bin(), instance).expect("initdb");
    fs::rename(scratch.path(), instance.join("pgdata")).expect("moved");
    fs::create_dir(scratch.path()).expect("for its removal");
    let config = ServerConfig {
        pg_bin: pg_bin(),
        shim: None,
        instance: instance.to_owned(),
        listen: String::new(),
        port: 5432,
    };
    let mut server = Server::start(&config, InstanceRole::Writer).expect("starts");
    server.wait_ready(Duration::from_secs(60), &mut |_| Ok(())).expect("ready");
    (server, config)
}

/// `psql` at the relay, with more of a connection string.
fn psql(port: u16, more: &str, statement: &str) -> Output {
    let plain = "host=127.0.0.1 sslmode=disable gssencmode=disable";
    Command::new(pg_bin().join("psql"))
        .arg(format!("{plain} port={port} {more}"))
        .args(["-XAtc", statement])
        .output()
        .expect("psql runs")
}

fn refused(output: &Output, words: &str) {
    let said = String::from_utf8_lossy(&output.stderr);
    assert!(!output.status.success() && said.contains(words), "{output:?}");
}

#[test]
fn a_replica_gets_log_and_answers_and_nobody_gets_anything_else() {
    leave_root();
    let instance = tempfile::tempdir().expect("a directory");
    let (mut server, config) = server(instance.path());
    let address = relay::start("127.0.0.1:0", config.socket()).expect("a free port");
    let (at, port) = (address.to_string(), address.port());

    let origin = Origin::ask(&at).expect("a checkpoint");
    assert_eq!(origin.least.len(), 5);
    let mut session = connect(&at).expect("let in");
    let durable = rows(&mut session, relay::speech::DURABLE).expect("answered");
    assert!(durable[0][0].parse::<types::Lsn>().expect("a position") > origin.control.checkpoint);
    rows(&mut session, "create table mine()").expect_err("not a question");

    let walreceiver = "user=postgres replication=true";
    let said = psql(port, walreceiver, "IDENTIFY_SYSTEM");
    let system = format!("{}|1|", origin.control.system_id);
    assert!(String::from_utf8_lossy(&said.stdout).starts_with(&system), "{said:?}");
    refused(&psql(port, walreceiver, "BASE_BACKUP"), "not allowed on the replication relay");
    refused(
        &psql(port, "user=postgres dbname=postgres", "select 1"),
        "not allowed on the replication relay",
    );
    refused(&psql(port, "user=postgres replication=database", "select 1"), "for the volume's");
    refused(&psql(port, "user=me", "select 1"), "for the volume's replicas only");

    // Lengths are not believed.
    let mut rude = TcpStream::connect(address).expect("listens");
    rude.write_all(&u32::MAX.to_be_bytes()).expect("sent");
    let mut answer = Vec::new();
    rude.read_to_end(&mut answer).expect("answered and closed");
    assert!(String::from_utf8_lossy(&answer).contains("invalid length"), "{answer:?}");

    // A session ends with its server, and the next is told why there is none.
    let mut session = connect(&at).expect("let in");
    server.stop_fast().expect("signalled");
    assert!(server.ended_within(Duration::from_secs(60)), "it stops");
    rows(&mut session, relay::speech::DURABLE).expect_err("its server is gone");
    refused(
        &psql(port, walreceiver, "IDENTIFY_SYSTEM"),
        "PostgreSQL is not running on this instance",
    );
}
