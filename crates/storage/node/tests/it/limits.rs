//! Limits of a node's listener.

use std::io::{ErrorKind, Read as _};
use std::net::TcpStream;

use types::*;

use crate::common::*;

#[test]
fn silent_connections_beyond_the_limit_are_closed_oldest_first_and_keep_no_client_out() {
    telemetry::raise_open_files();
    let cluster = Cluster::start();
    cluster.open(&all(), &first_epoch(), Span::ZERO, Lsn::ZERO);
    let connect = |_| TcpStream::connect(cluster.address("a1")).expect("a connection");
    let mut silent: Vec<_> = (0..1025).map(connect).collect();

    silent[0].read_to_end(&mut Vec::new()).expect("the node closes the oldest");
    let newest = silent.last().expect("a connection");
    newest.set_nonblocking(true).expect("a socket");
    assert_eq!(newest.peek(&mut [0]).map_err(|error| error.kind()), Err(ErrorKind::WouldBlock));
    assert_eq!(append(&cluster, "a1", &batch(1, 0, 3, Span::ZERO)), end(2));
}
