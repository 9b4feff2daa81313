//! What thousands of idle sessions cost: this process is the router, another one holds both ends.

#[path = "it/fake/mod.rs"]
mod fake;

use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::process::{Command, Stdio};

use fake::{Client, message, packet, router, servers};
use registry::ServerAt;

const SESSIONS: usize = 5000;
const MEMORY_MAX: usize = 200 << 20;
/// Tells the other process that it is that one, and where the router is.
const ROUTER: &str = "SIXFOLD_TEST_ROUTER";

#[test]
fn five_thousand_idle_sessions_take_less_than_200_mb() {
    telemetry::raise_open_files();
    if let Ok(address) = std::env::var(ROUTER) {
        return hold_both_ends(address.parse().expect("an address"));
    }
    let router = router(fake::PATIENCE, SESSIONS);
    let before = resident_bytes();
    let program = std::env::current_exe().expect("this program");
    let mut other = Command::new(program)
        .args(["five_thousand", "--nocapture"])
        .env(ROUTER, router.addresses()[0].to_string())
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()
        .expect("started");
    let mut lines = BufReader::new(other.stdout.take().expect("piped")).lines();
    let mut said = |word: &str| {
        let mut lines = lines.by_ref().map(|line| line.expect("text"));
        let line = lines.find_map(|line| Some(line.split_once(word)?.1.to_owned()));
        line.expect("the other process goes on")
    };
    let address = said("server ");
    let server = ServerAt { name: "w".to_owned(), address, ready: true, lag_ms: None };
    router.known().tell(servers(1, Some(server), &[]));
    said("open");
    let resident = resident_bytes();
    println!("{SESSIONS} idle sessions: {} kB each", (resident - before) / SESSIONS / 1024);
    assert!(resident < MEMORY_MAX, "{resident} bytes");
    drop(other.stdin.take());
    assert!(other.wait().expect("ended").success());
}

/// Opens the sessions one after the other, each from both ends, and keeps them until told to stop.
fn hold_both_ends(router: SocketAddr) {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
    println!("\nserver {}", listener.local_addr().expect("bound"));
    let start = packet(3 << 16, b"user\0me\0\0");
    let greeting = [message(b'R', &[0; 4]), message(b'Z', b"I")].concat();
    let mut held: Vec<(Client, TcpStream)> = Vec::new();
    for _ in 0..SESSIONS {
        let mut client = Client::connect(router);
        client.send(&start);
        let (mut server, _) = listener.accept().expect("the router comes");
        let mut asked = vec![0; start.len()];
        server.read_exact(&mut asked).expect("the packet");
        server.write_all(&greeting).expect("sent");
        assert_eq!(client.read(greeting.len()), greeting);
        held.push((client, server));
    }
    println!("\nopen");
    std::io::stdin().read_to_end(&mut Vec::new()).expect("told to stop");
}

fn resident_bytes() -> usize {
    let status = std::fs::read_to_string("/proc/self/status").expect("readable");
    let line = status.lines().find(|line| line.starts_with("VmRSS:")).expect("a line");
    line.split_whitespace().nth(1).expect("a number").parse::<usize>().expect("kB") * 1024
}
