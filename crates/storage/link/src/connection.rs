//! A connection in an event loop: edge-triggered, buffered both ways, written with one call.
//!
//! The owner registers [`Connection::source`] for reading and writing, calls
//! [`Connection::receive`] when it is readable (again at once on [`Received::More`]), and
//! [`Connection::flush`] after it queued something, when it is writable, and when the instant of
//! [`Sent::Held`] has come. A TLS handshake answers from within `receive`; if the socket does not take that,
//! [`Connection::is_blocked`] says so.
//!
//! Invariants: frames leave in the order they were queued, each no sooner than the delay to the
//! peer's zone allows; nothing but the greeting leaves before the handshake is done; no frame
//! leaves that is newer than the negotiated version.

use std::collections::{BTreeMap, VecDeque};
use std::io::{self, IoSlice, Read as _, Write as _};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::{Buf as _, Bytes};
use mio::net::TcpStream;
use tls::{Credentials, Expect, Identity, Role, Session};
use types::NodeId;
use wire::version::{self, NEGOTIATES};
use wire::{Decoder, Frame, Hello, Message, PROTOCOL_VERSION, Refusal, Welcome, frame};

use crate::error::LinkError;
use crate::faults::{self, Effect};
use crate::party::{Host, Party};
use crate::socket;

/// Slices given to one write.
const SLICES_MAX: usize = 64;
/// Reads of one [`Connection::receive`], so that a busy peer does not starve the others.
pub const READS_MAX: usize = 4;

/// The other side, once it has introduced itself.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Peer {
    /// It connected to us.
    Guest(Hello),
    /// We connected to it.
    Node(Welcome),
}

/// What [`Connection::receive`] leaves in the socket.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Received {
    /// Nothing: the next event tells of more.
    Drained,
    /// Perhaps more: call again without waiting for an event.
    More,
}

/// What [`Connection::flush`] leaves in the queue.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Sent {
    /// Nothing.
    All,
    /// Something, until the socket is writable.
    Blocked,
    /// Something, until this instant (delay between zones).
    Held(Instant),
    /// Something, until the handshake is done.
    Greeting,
}

#[derive(Debug)]
enum Side {
    Caller { party: Party, node: NodeId },
    Host(Host),
}

#[derive(Debug)]
struct Queued {
    since: Option<Instant>,
    bytes: Bytes,
}

/// One connection.
#[derive(Debug)]
pub struct Connection {
    stream: TcpStream,
    session: Session,
    side: Side,
    address: String,
    peer: Option<Peer>,
    decoder: Decoder,
    greeting: Bytes,
    queue: VecDeque<Queued>,
    queued_bytes: usize,
    delay: Duration,
    delayed: bool,
    /// An injected fault has held something back.
    has_fault: bool,
    /// Requests that the node is too old for, until it has answered their substitutes.
    too_new: BTreeMap<u64, Refusal>,
    /// The last `receive` may have left whole frames in the decoder.
    has_backlog: bool,
}

impl Connection {
    /// Begins to connect to a node; register it at once.
    ///
    /// # Errors
    /// When the attempt cannot even begin. Later failures show in `receive` and `flush`; that another
    /// node answers is one.
    pub fn connect(
        node: NodeId,
        address: SocketAddr,
        party: &Party,
    ) -> Result<Connection, LinkError> {
        Connection::connect_with(tls::for_cluster(party.cluster), node, address, party)
    }

    /// [`Connection::connect`] with other credentials than the process's; in plaintext without any.
    ///
    /// # Errors
    /// The same.
    pub fn connect_with(
        credentials: Option<Arc<Credentials>>,
        node: NodeId,
        address: SocketAddr,
        party: &Party,
    ) -> Result<Connection, LinkError> {
        let named = address.to_string();
        let io = |source| LinkError::Io { what: "cannot connect to", peer: named.clone(), source };
        let stream = TcpStream::connect(address).map_err(io)?;
        let session = Session::connect(credentials, Expect::Role(Role::Node)).map_err(io)?;
        let greeting = party.greeting();
        let delayed = !party.az_latency.is_zero();
        let side = Side::Caller { party: party.clone(), node };
        Connection::new(stream, session, side, named, greeting, delayed)
    }

    /// Takes a connection that a listener accepted.
    ///
    /// # Errors
    /// When the socket cannot be set up.
    pub fn accept(
        stream: TcpStream,
        from: SocketAddr,
        host: &Host,
    ) -> Result<Connection, LinkError> {
        Connection::accept_with(tls::installed(), stream, from, host)
    }

    /// [`Connection::accept`] with other credentials than the process's.
    ///
    /// # Errors
    /// The same.
    pub fn accept_with(
        credentials: Option<Arc<Credentials>>,
        stream: TcpStream,
        from: SocketAddr,
        host: &Host,
    ) -> Result<Connection, LinkError> {
        let (session, side) = (Session::accept(credentials), Side::Host(host.clone()));
        let delayed = !host.az_latency.is_zero();
        Connection::new(stream, session, side, from.to_string(), Bytes::new(), delayed)
    }

    fn new(
        stream: TcpStream,
        session: Session,
        side: Side,
        address: String,
        greeting: Bytes,
        delayed: bool,
    ) -> Result<Connection, LinkError> {
        socket::configure(&stream).map_err(|source| LinkError::Io {
            what: "cannot set up the connection with",
            peer: address.clone(),
            source,
        })?;
        Ok(Connection {
            stream,
            session,
            side,
            address,
            peer: None,
            decoder: Decoder::new(),
            greeting,
            queue: VecDeque::new(),
            queued_bytes: 0,
            delay: Duration::ZERO,
            delayed,
            has_fault: false,
            too_new: BTreeMap::new(),
            has_backlog: false,
        })
    }

    /// What to register with the poll.
    pub fn source(&mut self) -> &mut TcpStream {
        &mut self.stream
    }

    /// The other side, once the handshake is done.
    #[must_use]
    pub fn peer(&self) -> Option<&Peer> {
        self.peer.as_ref()
    }

    /// Who has connected to us, by its certificate; none in plaintext, and on the connecting side.
    #[must_use]
    pub fn caller(&self) -> Option<&Identity> {
        self.session.identity().filter(|_| matches!(self.side, Side::Host(_)))
    }

    /// Whether encrypted bytes wait for the socket: flush when it is writable.
    #[must_use]
    pub fn is_blocked(&self) -> bool {
        self.session.has_unsent()
    }

    /// The protocol version of this connection, once the handshake is done. On the accepting side it
    /// is final when the first message has arrived.
    #[must_use]
    pub fn version(&self) -> Option<u16> {
        self.peer.as_ref().map(|_| version::negotiate(self.decoder.announced()))
    }

    /// The other side's name and address, for messages.
    #[must_use]
    pub fn describe(&self) -> String {
        match &self.peer {
            None => self.address.clone(),
            Some(Peer::Node(welcome)) => format!("{} at {}", welcome.node, self.address),
            Some(Peer::Guest(hello)) => match &hello.from {
                wire::Speaker::Node { node, .. } => format!("node {node} at {}", self.address),
                wire::Speaker::Instance { name, .. } => {
                    format!("instance {name} at {}", self.address)
                }
                wire::Speaker::Control => format!("control at {}", self.address),
            },
        }
    }

    /// Bytes queued and not yet sent: the owner bounds them.
    #[must_use]
    pub fn queued_bytes(&self) -> usize {
        self.queued_bytes
    }

    /// Queues a message. If it is too new for the peer, the requester (this side or the other) receives
    /// [`Refusal::Version`] under the same request number instead.
    pub fn send(&mut self, request: u64, message: &Message) {
        self.send_bytes(frame::encode(request, message));
    }

    /// Queues an `Append` of a batch that is encoded already, without copying it.
    pub fn send_batch(&mut self, request: u64, batch: Bytes) {
        self.send_bytes(frame::append_header(request, &batch));
        self.send_bytes(batch);
    }

    /// As [`Connection::send_batch`], for a batch of either format. An older peer gets it uncompressed.
    ///
    /// # Errors
    /// When it has to be decompressed and is not a batch.
    pub fn send_packed(&mut self, request: u64, batch: Bytes) -> Result<(), wire::WireError> {
        if self.version().is_some_and(|version| version >= version::PACKED_VERSION) {
            self.send_bytes(frame::append_packed_header(request, &batch));
            self.send_bytes(batch);
        } else {
            self.send_batch(request, wire::PackedBatch::to_plain(batch)?);
        }
        Ok(())
    }

    /// The latest pace that the node has asked for since the last call.
    pub fn take_pace(&mut self) -> Option<Duration> {
        self.decoder.take_pace()
    }

    /// Queues bytes of whole frames.
    pub fn send_bytes(&mut self, bytes: Bytes) {
        if let Side::Caller { node, .. } = self.side
            && let Some(Effect::Delayed(wait) | Effect::Blocked(wait)) = faults::effect(node)
        {
            self.has_fault = true;
            return self.enqueue(Some(Instant::now() + wait), bytes);
        }
        self.enqueue(self.delayed.then(Instant::now), bytes);
    }

    fn enqueue(&mut self, since: Option<Instant>, mut bytes: Bytes) {
        if let Some(version) = self.version().filter(|version| *version < PROTOCOL_VERSION) {
            bytes = frame::limit_to(version, bytes, |request, refusal| {
                if matches!(self.side, Side::Caller { .. }) {
                    self.too_new.insert(request, refusal);
                }
            });
        }
        self.queued_bytes += bytes.len();
        self.queue.push_back(Queued { since, bytes });
    }

    /// Reads what has come and yields whole messages. `closing`: the event said that the peer will
    /// send no more, so read to the end. One call takes about [`READS_MAX`] times the length of `scratch`,
    /// counting compressed batches by their uncompressed length.
    ///
    /// # Errors
    /// When the connection is over; messages yielded before it are good.
    pub fn receive(
        &mut self,
        scratch: &mut [u8],
        closing: bool,
        into: &mut Vec<(u64, Message)>,
    ) -> Result<Received, LinkError> {
        let mut budget = scratch.len() * READS_MAX;
        if self.has_backlog {
            self.take_frames(into, &mut budget)?;
        }
        for _ in 0..READS_MAX {
            if self.has_backlog {
                break;
            }
            let count = match self.stream.read(scratch) {
                Ok(0) => return Err(LinkError::Closed { peer: self.describe() }),
                Ok(count) => count,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => continue,
                Err(error) if not_yet(&error) => return Ok(Received::Drained),
                Err(source) => return Err(self.io("cannot receive from", source)),
            };
            self.decrypt(&scratch[..count])?;
            self.take_frames(into, &mut budget)?;
            // A short read has emptied the socket: what comes later raises another event.
            if count < scratch.len() && !closing && !self.has_backlog {
                return Ok(Received::Drained);
            }
        }
        Ok(Received::More)
    }

    fn decrypt(&mut self, bytes: &[u8]) -> Result<(), LinkError> {
        let was_handshaking = self.session.is_handshaking();
        let received = self.session.receive(bytes, |plaintext| self.decoder.feed(plaintext));
        if was_handshaking {
            // A socket that has failed shows that at the next read or write.
            self.session.flush(&mut self.stream).ok();
        }
        let Err(source) = received else { return Ok(()) };
        self.decoder = Decoder::new();
        if was_handshaking && self.session.is_plain() {
            let refusal = frame::encode_refusal(&Refusal::Malformed(source.to_string()));
            self.stream.write_all(&refusal).ok(); // it is closed either way
        }
        Err(self.io("cannot receive from", source))
    }

    /// Takes whole frames until there are none, or packed batches have used up the budget.
    fn take_frames(
        &mut self,
        into: &mut Vec<(u64, Message)>,
        budget: &mut usize,
    ) -> Result<(), LinkError> {
        loop {
            self.has_backlog = *budget == 0;
            if self.has_backlog {
                return Ok(());
            }
            let next = self.decoder.next();
            match next.map_err(|source| LinkError::Wire { peer: self.describe(), source })? {
                None => return Ok(()),
                Some(Frame::Message { request, message }) if self.peer.is_some() => {
                    if let Message::AppendPacked(batch) = &message {
                        *budget = budget.saturating_sub(batch.parts().bytes().len());
                    }
                    let refused = self.too_new.remove(&request).map(Message::Refused);
                    into.push((request, refused.unwrap_or(message)));
                }
                Some(frame) => self.shake_hands(frame)?,
            }
        }
    }

    fn shake_hands(&mut self, frame: Frame) -> Result<(), LinkError> {
        let out_of_turn = |what| LinkError::Unexpected { peer: self.address.clone(), what };
        if self.peer.is_some() {
            return Err(out_of_turn("a second handshake"));
        }
        match (&self.side, frame) {
            (Side::Host(host), Frame::Hello(mut hello)) => {
                if let Err(refusal) = host.admit(&hello) {
                    return Err(self.turn_away(refusal));
                }
                self.greeting = frame::encode_welcome(&host.welcome);
                if hello.az & NEGOTIATES != 0 {
                    hello.az &= !NEGOTIATES;
                    self.greeting = [&frame::encode_version()[..], &self.greeting].concat().into();
                }
                self.delay = host.delay_to(hello.az);
                self.peer = Some(Peer::Guest(hello));
            }
            (Side::Caller { party, node }, Frame::Welcome(welcome)) => {
                LinkError::unless_certified(&self.session, &welcome, &self.address)?;
                LinkError::unless_wanted(*node, &welcome, &self.address)?;
                self.delay = party.delay_to(welcome.az);
                self.peer = Some(Peer::Node(welcome));
                if self.decoder.announced().is_some() {
                    self.greeting = [&self.greeting[..], &frame::encode_version()].concat().into();
                }
            }
            (Side::Caller { .. }, Frame::Refusal(refusal)) => {
                return Err(LinkError::Refused { peer: self.address.clone(), refusal });
            }
            _ => return Err(out_of_turn("a frame before the handshake")),
        }
        self.decoder.established();
        // What was queued before the version was known is checked against it now.
        self.queued_bytes = 0;
        for queued in std::mem::take(&mut self.queue) {
            self.enqueue(queued.since, queued.bytes);
        }
        Ok(())
    }

    fn turn_away(&mut self, refusal: Refusal) -> LinkError {
        let peer = self.address.clone();
        // Fits any socket buffer; if it is not sent, the close says it less politely.
        match self.session.write_all(&frame::encode_refusal(&refusal), &mut self.stream) {
            Ok(()) => LinkError::TurnedAway { peer, refusal },
            Err(source) => self.io("cannot reply to", source),
        }
    }

    /// Sends what may leave now.
    ///
    /// # Errors
    /// When the connection is over.
    pub fn flush(&mut self) -> Result<Sent, LinkError> {
        let left = self.write_queue()?;
        if left == Sent::Blocked {
            return Ok(left);
        }
        match self.session.flush(&mut self.stream) {
            Ok(()) => Ok(left),
            Err(error) if not_yet(&error) => Ok(Sent::Blocked),
            Err(source) => Err(self.io("cannot send to", source)),
        }
    }

    /// Hands what may leave now to the session, which keeps the last encrypted piece for its own flush.
    fn write_queue(&mut self) -> Result<Sent, LinkError> {
        while !self.greeting.is_empty() {
            match self.session.write(&[IoSlice::new(&self.greeting)], &mut self.stream) {
                Ok(count) => self.greeting.advance(count),
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) if not_yet(&error) => return Ok(Sent::Blocked),
                Err(source) => return Err(self.io("cannot send the handshake to", source)),
            }
        }
        if self.peer.is_none() && !self.queue.is_empty() {
            return Ok(Sent::Greeting);
        }
        while !self.queue.is_empty() {
            let (ready, held) = self.ready();
            if ready == 0 {
                return Ok(held.map_or(Sent::All, Sent::Held));
            }
            match self.write_once(ready) {
                Ok(count) => self.sent(count),
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) if not_yet(&error) => return Ok(Sent::Blocked),
                Err(source) => return Err(self.io("cannot send to", source)),
            }
        }
        Ok(Sent::All)
    }

    /// How many queued frames may leave now, and when the first of the others may.
    fn ready(&self) -> (usize, Option<Instant>) {
        if self.delay.is_zero() && !self.has_fault {
            return (self.queue.len(), None);
        }
        let now = Instant::now();
        let due = |queued: &Queued| queued.since.map_or(now, |since| since + self.delay);
        let ready = self.queue.iter().take_while(|queued| due(queued) <= now).count();
        (ready, self.queue.get(ready).map(due))
    }

    fn write_once(&mut self, ready: usize) -> io::Result<usize> {
        let mut slices = [IoSlice::new(&[]); SLICES_MAX];
        let count = ready.min(SLICES_MAX);
        for (slice, queued) in slices.iter_mut().zip(self.queue.iter().take(count)) {
            *slice = IoSlice::new(&queued.bytes);
        }
        self.session.write(&slices[..count], &mut self.stream)
    }

    fn sent(&mut self, mut count: usize) {
        self.queued_bytes -= count;
        while let Some(front) = self.queue.front_mut() {
            if count < front.bytes.len() {
                front.bytes.advance(count);
                return;
            }
            count -= front.bytes.len();
            self.queue.pop_front();
        }
    }

    /// The error that ends the connection. A caller that is not accepted goes to the audit log.
    fn io(&self, what: &'static str, source: io::Error) -> LinkError {
        if source.kind() == io::ErrorKind::PermissionDenied && matches!(self.side, Side::Host(_)) {
            tls::audit::refused(self.caller(), &self.address, "connect", &source.to_string());
        }
        LinkError::Io { what, peer: self.describe(), source }
    }
}

fn would_block(error: &io::Error) -> bool {
    error.kind() == io::ErrorKind::WouldBlock
}

/// Blocked, or still connecting: the writable event tells.
fn not_yet(error: &io::Error) -> bool {
    would_block(error) || error.kind() == io::ErrorKind::NotConnected
}
