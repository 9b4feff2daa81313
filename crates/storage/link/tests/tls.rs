//! TLS on non-blocking connections that are driven by edge-triggered events alone (rule L5).

use std::io::{self, IoSlice, Write};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use link::{Client, Connection, Host, LinkError, Party, Received};
use mio::net::TcpListener;
use mio::{Events, Interest, Poll, Token};
use tls::{Authority, Credentials, Expect, Request, Session};
use types::{ClusterId, Incarnation, NodeId};
use wire::{Message, Speaker, Welcome};

const PATIENCE: Duration = Duration::from_secs(120);

fn a1() -> NodeId {
    "a1".parse().expect("valid")
}

fn host() -> Host {
    let welcome = Welcome { node: a1(), incarnation: Incarnation(1), az: 0 };
    Host { cluster: ClusterId(1), welcome, az_latency: Duration::ZERO }
}

fn party() -> Party {
    Party { cluster: ClusterId(1), from: Speaker::Control, az: None, az_latency: Duration::ZERO }
}

fn identities<const N: usize>(names: [&str; N]) -> [Option<Arc<Credentials>>; N] {
    let dir = tempfile::tempdir().expect("a directory");
    let authority = Authority::create(dir.path(), None).expect("a CA");
    names.map(|name| {
        let issued = authority.issue(&Request::new(name.parse().expect("valid"))).expect("issued");
        Some(Credentials::load(&issued.dir).expect("loaded"))
    })
}

/// Drives a connection until `take`, which gets each message, says that it is enough. It reads only after an event,
/// so a byte that is stranded in a buffer makes it wait in vain.
fn drive(
    mut connection: Connection,
    scratch_bytes: usize,
    mut take: impl FnMut(&mut Connection, u64, Message) -> bool,
) -> Result<(), LinkError> {
    let (mut poll, mut events) = (Poll::new().expect("a poll"), Events::with_capacity(4));
    let both = Interest::READABLE | Interest::WRITABLE;
    poll.registry().register(connection.source(), Token(0), both).expect("registered");
    let mut scratch = vec![0; scratch_bytes];
    loop {
        poll.poll(&mut events, Some(PATIENCE)).expect("polled");
        let event = events.iter().next().expect("something is stranded");
        let mut more = event.is_readable();
        while more {
            let mut messages = Vec::new();
            more = connection.receive(&mut scratch, event.is_read_closed(), &mut messages)?
                == Received::More;
            if messages
                .into_iter()
                .any(|(request, message)| take(&mut connection, request, message))
            {
                return Ok(());
            }
        }
        connection.flush()?;
    }
}

/// Echoes one caller's messages in a thread, which ends with the connection's error.
fn echo(
    own: Option<Arc<Credentials>>,
    scratch_bytes: usize,
) -> (String, std::thread::JoinHandle<LinkError>) {
    let listener = std::net::TcpListener::bind("127.0.0.1:0").expect("a free port");
    let address = listener.local_addr().expect("bound").to_string();
    let serve = move || {
        let (stream, from) = TcpListener::from_std(listener).accept().expect("a caller");
        let connection = Connection::accept_with(own, stream, from, &host()).expect("set up");
        let answer = |connection: &mut Connection, request, message| {
            assert!(connection.caller().is_some());
            connection.send(request, &message);
            false
        };
        drive(connection, scratch_bytes, answer).expect_err("it ends with its caller")
    };
    (address, std::thread::spawn(serve))
}

#[test]
fn messages_of_any_size_come_back_whatever_the_size_of_a_read() {
    let [node, instance] = identities(["node/a1", "instance/main/db1"]);
    // Around a record's size, and more than both sockets hold.
    let sizes = [0, 1, 16_355, 16_356, 16_357, 300_000, 7, 6_000_000, 1];
    let chunk =
        |request: u64| Message::Chunk(Bytes::from(vec![request as u8; sizes[request as usize]]));
    for scratch_bytes in [1021, 16_384 + 22, 256 << 10] {
        let (address, server) = echo(node.clone(), scratch_bytes);
        let address = address.parse().expect("an address");
        let mut client =
            Connection::connect_with(instance.clone(), a1(), address, &party()).expect("begun");
        (0..sizes.len() as u64).for_each(|request| client.send(request, &chunk(request)));
        let mut expected = 0..sizes.len() as u64;
        let check = |_: &mut Connection, request, message| {
            assert!(Some(request) == expected.next() && message == chunk(request));
            expected.is_empty()
        };
        drive(client, scratch_bytes, check).expect("all came back");
        server.join().expect("no panic");
    }
}

#[test]
fn a_mismatch_is_explained_to_the_caller() {
    let [a1_own, a2, router] = identities(["node/a1", "node/a2", "router"]);
    for (server, client, says) in [
        (&a1_own, &None, "requires TLS"),
        (&None, &router, "--tls"),
        (&a2, &router, "its certificate is node/a2"),
        (&router, &router, "expected role node"),
    ] {
        let (address, server) = echo(server.clone(), 4096);
        let error = Client::connect_with(client.clone(), a1(), &address, &party(), PATIENCE)
            .expect_err(says);
        assert!(error.to_string().contains(says), "{error}");
        server.join().expect("no panic");
    }
}

/// A socket that takes everything, and counts the calls.
#[derive(Default)]
struct Counting(Vec<u8>, usize);

impl Write for Counting {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.write_vectored(&[IoSlice::new(bytes)])
    }

    fn write_vectored(&mut self, slices: &[IoSlice<'_>]) -> io::Result<usize> {
        self.1 += 1;
        self.0.write_vectored(slices)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[test]
fn the_frames_of_a_flush_are_one_record_and_one_write() {
    let [own] = identities(["node/a1"]);
    let mut client = Session::connect(own.clone(), Expect::Anyone).expect("begun");
    let mut server = Session::accept(own);
    for _ in 0..3 {
        let mut flight = Vec::new();
        client.flush(&mut flight).and_then(|()| server.receive(&flight, |_| {})).expect("carried");
        std::mem::swap(&mut client, &mut server);
    }
    let mut socket = Counting::default();
    let frames = [IoSlice::new(&[7; 100]); 20];
    assert_eq!(client.write(&frames, &mut socket).expect("encrypted"), 2000);
    client.flush(&mut socket).expect("sent");
    assert_eq!((socket.1, socket.0.len()), (1, 2000 + 22));
}
