//! The order of an agent's first requests to the control plane.

use std::io::{BufRead as _, BufReader};
use std::net::TcpListener;
use std::sync::Arc;
use std::time::{Duration, Instant};

use agent::Files;

use crate::supervisor::Fake;

/// A heartbeat would make the host's old record look alive, which then keeps a new address from registering.
#[test]
fn no_heartbeat_is_sent_before_a_registration_is_accepted() {
    let dir = tempfile::tempdir().expect("a directory");
    let control = TcpListener::bind("127.0.0.1:0").expect("a port");
    let client = registry::Client::new(&control.local_addr().expect("bound").to_string());
    agent::start(client, Arc::new(Fake::default()), Files::new(dir.path())).expect("started");
    // Two heartbeats would be due by then. Each connection is closed without an answer.
    let until = Instant::now() + Duration::from_millis(2500);
    while Instant::now() < until {
        let (connection, _) = control.accept().expect("the agent tries again");
        let mut request = String::new();
        BufReader::new(connection).read_line(&mut request).expect("a request");
        assert!(request.starts_with("POST /hosts "), "{request}");
    }
}
