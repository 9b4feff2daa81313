//! Offers of a client's socket, to a mock server that takes, declines or does not understand them; and the limit on clients.

use std::io::{IoSliceMut, Read as _, Write as _};
use std::mem::MaybeUninit;
use std::net::{TcpListener, TcpStream};
use std::os::linux::net::SocketAddrExt as _;
use std::os::unix::net::{SocketAddr, UnixStream};
use std::time::Duration;

use pgwire::messages::fatal;
use pgwire::routed::{COMMIT, INSIDE_MESSAGE_SECONDS, Note, PREAMBLE_BYTES, Preamble, socket_name};
use registry::ServerAt;
use router::{Protocol, Router, RouterOptions};
use rustix::net::{RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, recvmsg};

use crate::fake::{Client, PATIENCE, Server, message, packet, router_with, servers};

/// A router that makes offers, and its writer's port.
struct Setup {
    router: Router,
    listener: TcpListener,
}

fn start() -> Vec<u8> {
    packet(3 << 16, b"user\0me\0\0")
}

impl Setup {
    fn new() -> Setup {
        Setup::speaking(Protocol::Postgres)
    }

    fn speaking(protocol: Protocol) -> Setup {
        let mut options = RouterOptions::default();
        options.protocol = protocol;
        options.handoff = true;
        let router = router_with(PATIENCE, 10, &options);
        let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
        let address = listener.local_addr().expect("bound").to_string();
        let writer = ServerAt { name: "w".to_owned(), address, ready: true, lag_ms: None };
        router.known().tell(servers(1, Some(writer), &[]));
        Setup { router, listener }
    }

    fn client(&self) -> Client {
        let mut client = Client::connect(self.router.addresses()[0]);
        client.send(&start());
        client
    }

    fn accept(&self) -> Client {
        let (stream, _) = self.listener.accept().expect("the router connects");
        stream.set_read_timeout(Some(PATIENCE)).expect("a timeout");
        Client(stream)
    }

    /// The router's next connection, with its offer's name and token.
    fn offer(&self) -> (Client, u128, u128) {
        let mut line = self.accept();
        let Some(Preamble::Handoff { name, token }) = Preamble::decode(&line.read(PREAMBLE_BYTES))
        else {
            panic!("no offer");
        };
        (line, name, token)
    }

    /// A client, the server's copy of its socket, and the connection for notes.
    fn handed(&self) -> (Client, Client, Client) {
        let client = self.client();
        let (mut line, name, token) = self.offer();
        assert!(fetch(name, token ^ 1).is_none(), "a wrong token gets nothing");
        let mut socket = Client(fetch(name, token).expect("the socket"));
        line.send(&Note::Proceed.encode());
        assert_eq!(line.read(1), [COMMIT]);
        // The packet has arrived, so this read of a non-blocking socket succeeds.
        assert_eq!(socket.read(start().len()), start(), "the packet was left for the server");
        (client, socket, line)
    }
}

fn fetch(name: u128, token: u128) -> Option<TcpStream> {
    let address = SocketAddr::from_abstract_name(socket_name(name)).expect("a name");
    let mut stream = UnixStream::connect_addr(&address).expect("the router listens");
    stream.write_all(&token.to_be_bytes()).expect("sent");
    let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))];
    let mut control = RecvAncillaryBuffer::new(&mut space);
    recvmsg(&stream, &mut [IoSliceMut::new(&mut [0])], &mut control, RecvFlags::CMSG_CLOEXEC)
        .ok()?;
    let RecvAncillaryMessage::ScmRights(mut sockets) = control.drain().next()? else { return None };
    sockets.next().map(TcpStream::from)
}

#[test]
fn a_handed_session_ends_with_one_error_where_a_message_may_begin() {
    let setup = Setup::new();
    for (notes, is_told) in [
        (&[][..], true),
        (&[Note::Boundary(false), Note::Boundary(true)], true),
        (&[Note::Boundary(false)], false),
        (&[Note::Encrypted], false),
        (&[Note::Done], false),
    ] {
        let (mut client, socket, mut line) = setup.handed();
        notes.iter().for_each(|note| line.send(&note.encode()));
        drop((socket, line));
        if is_told {
            assert!(client.last_error("57P01").contains("went away"));
        } else {
            client.end();
        }
    }
    // The socket's send timeout says the same as a note.
    let (mut client, socket, line) = setup.handed();
    let inside = Duration::from_secs(INSIDE_MESSAGE_SECONDS.into());
    socket.0.set_write_timeout(Some(inside)).expect("set");
    drop((socket, line));
    client.end();
    // The former writer still holds the socket.
    let (mut client, mut socket, _line) = setup.handed();
    let other = Server::start(2);
    setup.router.known().tell(servers(2, Some(other.at()), &[]));
    assert!(client.last_error("57P01").contains("failover"));
    assert!(socket.0.write_all(b"late").is_err(), "the server can still answer");
}

#[test]
fn a_server_that_does_not_take_the_socket_gets_the_bytes() {
    let setup = Setup::new();
    let forwarded = |client: &mut Client, mut server: Client| {
        assert_eq!(server.read(start().len()), start());
        server.send(&message(b'R', &[0; 4]));
        assert_eq!(client.message().0, b'R');
        client.send(b"next");
        assert_eq!(server.read(4), b"next", "the packet is forwarded once");
    };
    // Starting, then dying before the commit, then declining: the client waits through the first two.
    let mut client = setup.client();
    setup.offer().0.send(&Note::NotNow.encode());
    let (line, name, token) = setup.offer();
    drop((fetch(name, token), line));
    let (mut line, ..) = setup.offer();
    line.send(&Note::Declined.encode());
    forwarded(&mut client, line);
    // An older server, which gets no second offer.
    let mut client = setup.client();
    setup.offer().0.send(&fatal("0A000", "unsupported frontend protocol", ""));
    forwarded(&mut client, setup.accept());
    forwarded(&mut setup.client(), setup.accept());
}

/// The router reads only a greeting's length and first byte.
fn greeting(number: u8) -> Vec<u8> {
    mywire::packet::encode(0, &[10, number])
}

impl Setup {
    fn greet(&self, number: u8) -> Client {
        let mut line = self.accept();
        line.send(&greeting(number));
        line
    }
}

#[test]
fn a_server_that_speaks_first_is_offered_the_socket_in_place_of_the_login() {
    let setup = Setup::speaking(Protocol::Mysql);
    let handed = || {
        let mut client = Client::connect(setup.router.addresses()[0]);
        let mut line = setup.greet(1);
        let Some(Preamble::Handoff { name, token }) = Preamble::decode(&line.read(PREAMBLE_BYTES))
        else {
            panic!("no offer");
        };
        let mut socket = Client(fetch(name, token).expect("the socket"));
        line.send(&Note::Proceed.encode());
        assert_eq!(line.read(1), [COMMIT]);
        assert_eq!(client.read(greeting(1).len()), greeting(1));
        socket.0.set_nonblocking(false).expect("open");
        client.send(b"login");
        assert_eq!(socket.read(5), b"login");
        (client, socket, line)
    };
    let (mut client, socket, line) = handed();
    drop((socket, line));
    client.end();
    // The former writer still holds the socket.
    let (mut client, mut socket, _line) = handed();
    setup.router.known().tell(servers(2, Some(Server::start(2).at()), &[]));
    client.end();
    assert!(socket.0.write_all(b"late").is_err(), "the server can still answer");
}

#[test]
fn a_client_gets_the_greeting_of_the_connection_that_forwards_it() {
    let setup = Setup::speaking(Protocol::Mysql);
    let connect = || Client::connect(setup.router.addresses()[0]);
    let forwarded = |mut client: Client, mut server: Client, number| {
        assert_eq!(client.read(greeting(number).len()), greeting(number));
        client.send(b"login");
        assert_eq!(server.read(5), b"login");
    };
    let (client, mut line) = (connect(), setup.greet(1));
    line.read(PREAMBLE_BYTES);
    line.send(&Note::Declined.encode());
    forwarded(client, line, 1);
    // A server without a free connection.
    let refusal = mywire::packet::ServerError { code: 1040, message: "full".to_owned() };
    let mut client = connect();
    setup.accept().send(&refusal.instead_of_greeting());
    assert_eq!(client.read(refusal.instead_of_greeting().len()), refusal.instead_of_greeting());
    // An older server resets the connection, and gets no second offer.
    let client = connect();
    setup.greet(2).read(4);
    forwarded(client, setup.greet(3), 3);
    forwarded(connect(), setup.greet(4), 4);
}

#[test]
fn a_client_that_gives_up_during_an_offer_is_not_waited_for() {
    let setup = Setup::new();
    let client = setup.client();
    let (mut line, ..) = setup.offer();
    drop(client);
    assert_eq!(line.0.read(&mut [0]).expect("closed"), 0);
}

#[test]
fn clients_beyond_the_limit_are_refused_but_can_cancel() {
    let mut options = RouterOptions::default();
    options.clients_max = Some(1);
    let (router, writer) = (router_with(PATIENCE, 10, &options), Server::start(1));
    router.known().tell(servers(1, Some(writer.at()), &[]));
    let connect = || Client::connect(router.addresses()[0]);
    let (mut first, mut second, mut cancel) = (connect(), connect(), connect());
    first.begin();
    second.send(&start());
    second.last_error("53300");
    cancel.send(&packet(80_877_102, &[0, 0, 0, 1, 0, 0, 0, 77]));
    cancel.end();
    assert_eq!(*writer.cancelled.lock().expect("whole"), [(1, 77)]);
    first.echoes();
}
