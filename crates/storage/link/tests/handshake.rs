//! A blocking client against an event-loop host over real sockets.

use std::io::{Read as _, Write as _};
use std::time::{Duration, Instant};

use link::{Client, Connection, Host, LinkError, Party, Received, Sent, letter};
use mio::net::TcpListener;
use mio::{Events, Interest, Poll, Token};
use types::{ClusterId, Incarnation, NodeId};
use wire::{Decoder, Frame, Message, PROTOCOL_VERSION, Refusal, Speaker, Welcome, frame};

const TIMEOUT: Duration = Duration::from_secs(5);

fn node(name: &str) -> NodeId {
    name.parse().expect("valid")
}

fn host(cluster: u128, latency: Duration) -> Host {
    Host {
        cluster: ClusterId(cluster),
        welcome: Welcome {
            node: node("a1"),
            incarnation: Incarnation(1),
            az: letter(Some("a".parse().expect("valid"))),
        },
        az_latency: latency,
    }
}

fn party(cluster: u128, az: &str, latency: Duration) -> Party {
    let az = Some(az.parse().expect("valid"));
    Party { cluster: ClusterId(cluster), from: Speaker::Control, az, az_latency: latency }
}

/// Answers every message of one guest with itself, until the guest leaves.
fn echo(host: Host) -> (String, std::thread::JoinHandle<Option<LinkError>>) {
    let mut listener =
        TcpListener::bind("127.0.0.1:0".parse().expect("an address")).expect("a free port");
    let address = listener.local_addr().expect("bound").to_string();
    let thread = std::thread::spawn(move || {
        let mut poll = Poll::new().expect("poll");
        let both = Interest::READABLE | Interest::WRITABLE;
        poll.registry().register(&mut listener, Token(0), Interest::READABLE).expect("registered");
        let mut guest: Option<Connection> = None;
        let (mut events, mut scratch) = (Events::with_capacity(8), vec![0; 4096]);
        let mut wait = None;
        loop {
            poll.poll(&mut events, wait).expect("polled");
            for event in &events {
                if event.token() == Token(0) {
                    let (stream, from) = listener.accept().expect("accepted");
                    let mut connection = Connection::accept(stream, from, &host).expect("set up");
                    poll.registry()
                        .register(connection.source(), Token(1), both)
                        .expect("registered");
                    guest = Some(connection);
                }
            }
            let Some(connection) = &mut guest else { continue };
            let closing = events.iter().any(|event| event.is_read_closed());
            let mut messages = Vec::new();
            let end = loop {
                match connection.receive(&mut scratch, closing, &mut messages) {
                    Ok(Received::More) => {}
                    Ok(Received::Drained) => break None,
                    Err(error) => break Some(error),
                }
            };
            messages.iter().for_each(|(request, message)| connection.send(*request, message));
            if let Some(error) = end {
                return Some(error);
            }
            wait = match connection.flush() {
                Ok(Sent::Held(due)) => Some(due.saturating_duration_since(Instant::now())),
                Ok(_) => None,
                Err(error) => return Some(error),
            };
        }
    });
    (address, thread)
}

#[test]
fn a_large_message_goes_there_and_back_and_the_close_is_noticed() {
    let (address, thread) = echo(host(1, Duration::ZERO));
    let mut client = Client::connect(node("a1"), &address, &party(1, "b", Duration::ZERO), TIMEOUT)
        .expect("welcome");
    assert_eq!(client.welcome().node.as_str(), "a1");
    assert_eq!(client.version(), PROTOCOL_VERSION);
    let large = Message::Chunk(vec![5; 3 << 20].into());
    assert_eq!(client.call(&large).expect("echoed"), large);
    assert_eq!(client.call(&Message::Done).expect("echoed"), Message::Done);
    drop(client);
    let end = thread.join().expect("no panic");
    assert!(matches!(end, Some(LinkError::Closed { .. })), "{end:?}");
}

#[test]
fn a_guest_of_another_cluster_is_told_so() {
    let (address, thread) = echo(host(1, Duration::ZERO));
    let error = Client::connect(node("a1"), &address, &party(2, "b", Duration::ZERO), TIMEOUT)
        .expect_err("another cluster");
    let expected = Refusal::Cluster { ours: ClusterId(1), theirs: ClusterId(2) };
    assert_eq!(error.refusal(), Some(&expected));
    assert!(matches!(thread.join().expect("no panic"), Some(LinkError::TurnedAway { .. })));
}

#[test]
fn another_node_at_the_address_is_not_taken_for_the_one_wanted() {
    let party = party(1, "b", Duration::ZERO);
    let is_stranger = |error: &LinkError| {
        matches!(error, LinkError::Stranger { found, wanted, .. }
            if (*found, *wanted) == (node("a1"), node("a2")))
    };
    let (address, _thread) = echo(host(1, Duration::ZERO));
    let error = Client::connect(node("a2"), &address, &party, TIMEOUT).expect_err("a1 answers");
    assert!(is_stranger(&error), "{error}");

    let (address, _thread) = echo(host(1, Duration::ZERO));
    let address = address.parse().expect("an address");
    let mut connection = Connection::connect(node("a2"), address, &party).expect("begun");
    let (mut scratch, mut messages) = (vec![0; 4096], Vec::new());
    let error = loop {
        let flushed = connection.flush().map(drop);
        match flushed.and(connection.receive(&mut scratch, false, &mut messages)) {
            Ok(_) => std::thread::sleep(Duration::from_millis(1)),
            Err(error) => break error,
        }
    };
    assert!(is_stranger(&error) && connection.peer().is_none(), "{error}");
}

#[test]
fn a_round_trip_between_zones_takes_the_latency_and_within_a_zone_does_not() {
    let latency = Duration::from_secs(1);
    for (zone, apart) in [("b", true), ("a", false)] {
        let (address, _thread) = echo(host(1, latency));
        let mut client = Client::connect(node("a1"), &address, &party(1, zone, latency), TIMEOUT)
            .expect("welcome");
        let begin = Instant::now();
        client.call(&Message::Done).expect("echoed");
        assert_eq!(begin.elapsed() >= latency, apart, "{:?}", begin.elapsed());
    }
}

/// Reads one frame as version 2 did: any other version in a header is fatal.
fn read_as_version_2(stream: &mut std::net::TcpStream) -> Option<Frame> {
    let mut bytes = vec![0; frame::HEADER_SIZE];
    stream.read_exact(&mut bytes).ok()?;
    assert_eq!(bytes[4..6], [2, 0], "a version 2 peer was sent a newer frame");
    let length = u32::from_le_bytes(bytes[16..20].try_into().expect("four bytes"));
    bytes.resize(frame::HEADER_SIZE + length as usize, 0);
    stream.read_exact(&mut bytes[frame::HEADER_SIZE..]).expect("a payload");
    let mut decoder = Decoder::new();
    decoder.feed(&bytes);
    Some(decoder.next().expect("well-formed").expect("complete"))
}

/// A version 2 node that echoes `Done` and refuses everything else.
fn version_2_node() -> (String, std::thread::JoinHandle<()>) {
    let listener = std::net::TcpListener::bind("127.0.0.1:0").expect("a free port");
    let address = listener.local_addr().expect("bound").to_string();
    let thread = std::thread::spawn(move || {
        let (mut stream, _) = listener.accept().expect("a client");
        let hello = read_as_version_2(&mut stream);
        assert!(matches!(&hello, Some(Frame::Hello(hello)) if hello.version == 2), "{hello:?}");
        stream.write_all(&frame::encode_welcome(&host(1, Duration::ZERO).welcome)).expect("sent");
        while let Some(Frame::Message { request, message }) = read_as_version_2(&mut stream) {
            let reply = match message {
                Message::Done => Message::Done,
                _ => Message::Refused(Refusal::Malformed("not a request".to_owned())),
            };
            stream.write_all(&frame::encode(request, &reply)).expect("sent");
        }
    });
    (address, thread)
}

/// A frame whose header says that it needs version 3.
fn version_3_frame(request: u64) -> bytes::Bytes {
    let mut bytes = frame::encode(request, &Message::Chunk(vec![1; 100].into())).to_vec();
    bytes[4] = 3;
    bytes.into()
}

/// Drives a connection until it has received `count` messages.
fn exchange(connection: &mut Connection, count: usize) -> Vec<(u64, Message)> {
    let (mut scratch, mut messages) = (vec![0; 4096], Vec::new());
    let deadline = Instant::now() + 6 * TIMEOUT;
    while messages.len() < count {
        assert!(Instant::now() < deadline, "received only {messages:?}");
        connection.flush().expect("open");
        connection.receive(&mut scratch, false, &mut messages).expect("open");
        std::thread::sleep(Duration::from_millis(1));
    }
    messages
}

const TOO_NEW: Message = Message::Refused(Refusal::Version { ours: 2, theirs: 3 });

#[test]
fn a_version_2_node_is_usable_and_is_never_sent_a_newer_frame() {
    let party = party(1, "b", Duration::ZERO);
    let (address, thread) = version_2_node();
    let mut client = Client::connect(node("a1"), &address, &party, TIMEOUT).expect("welcome");
    assert_eq!(client.version(), 2);
    assert_eq!(client.call(&Message::Done).expect("echoed"), Message::Done);
    drop(client);
    thread.join().expect("the node could read everything");

    let (address, thread) = version_2_node();
    let address = address.parse().expect("an address");
    let mut connection = Connection::connect(node("a1"), address, &party).expect("begun");
    assert_eq!(connection.version(), None);
    connection.send_bytes(version_3_frame(1));
    connection.send(2, &Message::Done);
    assert_eq!(exchange(&mut connection, 2), [(1, TOO_NEW), (2, Message::Done)]);
    assert_eq!(connection.version(), Some(2));
    let done = |request| frame::encode(request, &Message::Done);
    connection.send_bytes([done(3), version_3_frame(4), done(5)].concat().into());
    let replies = exchange(&mut connection, 3);
    assert_eq!(replies, [(3, Message::Done), (4, TOO_NEW), (5, Message::Done)]);
    assert_eq!(connection.queued_bytes(), 0);
    drop(connection);
    thread.join().expect("the node could read everything");
}

fn accept(listener: &std::net::TcpListener) -> Connection {
    let (stream, from) = listener.accept().expect("a client");
    stream.set_nonblocking(true).expect("a socket");
    let stream = mio::net::TcpStream::from_std(stream);
    Connection::accept(stream, from, &host(1, Duration::ZERO)).expect("set up")
}

#[test]
fn a_version_2_client_is_served_and_is_never_sent_a_newer_frame() {
    let listener = std::net::TcpListener::bind("127.0.0.1:0").expect("a free port");
    let address = listener.local_addr().expect("bound");
    let mut client = std::net::TcpStream::connect(address).expect("connected");
    let hello = wire::Hello { version: 2, cluster: ClusterId(1), from: Speaker::Control, az: b'b' };
    client.write_all(&frame::encode_hello(&hello)).expect("sent");
    client.write_all(&frame::encode(7, &Message::Done)).expect("sent");
    let mut connection = accept(&listener);
    assert_eq!(exchange(&mut connection, 1), [(7, Message::Done)]);
    assert_eq!(connection.version(), Some(2));
    connection.send_bytes(version_3_frame(7));
    assert_eq!(connection.flush().expect("open"), Sent::All);
    assert!(matches!(read_as_version_2(&mut client), Some(Frame::Welcome(_))));
    let reply = read_as_version_2(&mut client);
    assert_eq!(reply, Some(Frame::Message { request: 7, message: TOO_NEW }));
}

#[test]
fn two_current_builds_agree_on_the_newest_version() {
    let listener = std::net::TcpListener::bind("127.0.0.1:0").expect("a free port");
    let (address, party) = (listener.local_addr().expect("bound"), party(1, "b", Duration::ZERO));
    let mut client = Connection::connect(node("a1"), address, &party).expect("begun");
    client.send(1, &Message::Done);
    let thread = std::thread::spawn(move || (exchange(&mut client, 1), client.version()));
    let mut server = accept(&listener);
    assert_eq!(exchange(&mut server, 1), [(1, Message::Done)]);
    assert_eq!(server.version(), Some(PROTOCOL_VERSION));
    assert_eq!(server.peer(), Some(&link::Peer::Guest(party.hello())));
    server.send(1, &Message::Done);
    server.flush().expect("open");
    let expected = (vec![(1, Message::Done)], Some(PROTOCOL_VERSION));
    assert_eq!(thread.join().expect("no panic"), expected);
}
