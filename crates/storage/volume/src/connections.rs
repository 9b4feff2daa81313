//! Connections to the storage nodes in one event loop: made, remade with back-off, read and written.
//!
//! A dead or slow node disturbs nobody else: its attempts are spaced out, and what is queued for it
//! is bounded by who sends (the protocol's writer).

use std::collections::BTreeMap;
use std::os::fd::RawFd;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::Context as _;
use bytes::Bytes;
use link::{Connection, LinkError, Party, Received, Sent};
use mio::event::Event;
use mio::unix::SourceFd;
use mio::{Events, Interest, Poll, Token, Waker};
use types::NodeId;
use wire::Message;

use crate::address_lookup::AddressLookup;

const WAKER: Token = Token(0);
const BELL: Token = Token(1);
const FIRST_NODE: usize = 16;
const BACKOFF_MIN: Duration = Duration::from_millis(50);
const BACKOFF_MAX: Duration = Duration::from_millis(500);
const CONNECT_LIMIT: Duration = Duration::from_secs(2);
const SCRATCH_BYTES: usize = 256 << 10;

/// What happened on a turn of the loop.
#[derive(Debug)]
#[expect(clippy::large_enum_variant, reason = "nearly every event is a message")]
pub enum LinkEvent {
    /// A node has welcomed us.
    Up(NodeId),
    /// Its connection is gone, or could not be made.
    Down(NodeId),
    /// A node said something.
    Message {
        /// The node.
        node: NodeId,
        /// The tag of what it answers.
        tag: u32,
        /// When that was sent, or somewhat before.
        asked: Instant,
        /// What it said.
        message: Message,
    },
    /// A node refuses to talk to us for good (another version or cluster).
    Barred(NodeId, String),
    /// Somebody else in this process woke us.
    Woken,
    /// The descriptor given to [`Links::watch`] is readable.
    Bell,
}

#[derive(Debug)]
struct Link {
    node: NodeId,
    address: String,
    connection: Option<Connection>,
    up: bool,
    began: Instant,
    retry_at: Instant,
    backoff: Duration,
    held_until: Option<Instant>,
    dirty: bool,
    /// The socket may hold more than was read: no further event will tell.
    more: bool,
    /// No connection is made until the node is added again.
    is_suspended: bool,
    /// When the first message was queued that has had no message after it from the node.
    unanswered_since: Option<Instant>,
}

/// See the module's description.
#[derive(Debug)]
pub struct Links {
    poll: Poll,
    events: Events,
    waker: Arc<Waker>,
    party: Party,
    links: Vec<Link>,
    index: BTreeMap<NodeId, usize>,
    scratch: Vec<u8>,
    inbox: Vec<(u64, Message)>,
    /// Requests are numbered by the milliseconds since then.
    began: Instant,
    lookup: Option<AddressLookup>,
}

impl Links {
    /// No connections yet; this instance will introduce itself as `party`.
    ///
    /// # Errors
    /// When the system has no event queue to give.
    pub fn new(party: Party) -> anyhow::Result<Links> {
        let poll = Poll::new().context("cannot make an event queue")?;
        let waker = Waker::new(poll.registry(), WAKER).context("cannot make a waker")?;
        Ok(Links {
            poll,
            events: Events::with_capacity(64),
            waker: Arc::new(waker),
            party,
            links: Vec::new(),
            index: BTreeMap::new(),
            scratch: vec![0; SCRATCH_BYTES],
            inbox: Vec::new(),
            began: Instant::now(),
            lookup: None,
        })
    }

    /// From now on, corrects addresses by itself while so many nodes are unreachable that a group may lack its write quorum.
    pub(crate) fn follow_addresses(&mut self, lookup: AddressLookup) {
        self.lookup = Some(lookup);
    }

    fn correct_addresses(&mut self, now: Instant) {
        let is_down = |link: &Link| !link.up && !link.is_suspended;
        let down = self.links.iter().filter(|link| is_down(link));
        let is_needed = || !quorum::can_write(types::COPIES.saturating_sub(down.count()));
        let Some(found) = self.lookup.as_mut().and_then(|lookup| lookup.poll(now, is_needed))
        else {
            return;
        };
        for link in self.links.iter_mut().filter(|link| is_down(link)) {
            if let Some(address) = found.get(&link.node) {
                link.address.clone_from(address);
            }
        }
    }

    /// Wakes the loop from another thread.
    #[must_use]
    pub fn waker(&self) -> Arc<Waker> {
        Arc::clone(&self.waker)
    }

    /// Also waits for this descriptor to become readable.
    ///
    /// # Errors
    /// When it cannot be watched.
    pub fn watch(&self, fd: RawFd) -> anyhow::Result<()> {
        self.poll
            .registry()
            .register(&mut SourceFd(&fd), BELL, Interest::READABLE)
            .context("cannot watch the wake-up descriptor")
    }

    /// Adds a node, or corrects its address.
    pub fn add(&mut self, node: NodeId, address: &str) {
        let now = Instant::now();
        if let Some(link) = self.index.get(&node).and_then(|at| self.links.get_mut(*at)) {
            link.is_suspended = false;
            if link.address != address {
                address.clone_into(&mut link.address);
                link.retry_at = now;
                link.backoff = BACKOFF_MIN;
                // It might bring the old address back, and nothing would tell of the new one again.
                if let Some(lookup) = &mut self.lookup {
                    lookup.discard();
                }
            }
            return;
        }
        self.index.insert(node, self.links.len());
        self.links.push(Link {
            node,
            address: address.to_owned(),
            connection: None,
            up: false,
            began: now,
            retry_at: now,
            backoff: BACKOFF_MIN,
            held_until: None,
            dirty: false,
            more: false,
            is_suspended: false,
            unanswered_since: None,
        });
    }

    /// Stops trying to connect to a node until it is added again.
    pub(crate) fn suspend(&mut self, node: NodeId) {
        if let Some(link) = self.index.get(&node).and_then(|at| self.links.get_mut(*at)) {
            link.is_suspended = true;
        }
    }

    /// Closes the connections on which nothing has arrived for `limit` since something was sent. TCP does not notice that
    /// if a proxy acknowledges the bytes. Call it after a turn, so that what has arrived has been read.
    pub(crate) fn close_silent(&mut self, limit: Duration, into: &mut Vec<LinkEvent>) {
        for index in 0..self.links.len() {
            let is_silent =
                |link: &&Link| link.unanswered_since.is_some_and(|at| at.elapsed() > limit);
            if let Some(link) = self.links.get(index).filter(is_silent) {
                let (peer, source) = (link.address.clone(), std::io::ErrorKind::TimedOut.into());
                self.lost(index, &LinkError::Io { what: "no answer from", peer, source }, into);
            }
        }
    }

    /// Whether a node's connection is up.
    #[must_use]
    pub fn is_up(&self, node: NodeId) -> bool {
        self.index.get(&node).and_then(|at| self.links.get(*at)).is_some_and(|link| link.up)
    }

    /// The nodes known.
    pub fn nodes(&self) -> impl Iterator<Item = NodeId> {
        self.links.iter().map(|link| link.node)
    }

    /// Bytes waiting in our queue for a node.
    #[must_use]
    pub fn queued_bytes(&self, node: NodeId) -> usize {
        let link = self.index.get(&node).and_then(|at| self.links.get(*at));
        link.and_then(|link| link.connection.as_ref()).map_or(0, Connection::queued_bytes)
    }

    /// Queues a message; false when the node is not connected. [`Links::flush`] sends it. The tag
    /// comes back with the answer.
    pub fn send(&mut self, node: NodeId, tag: u32, message: &Message) -> bool {
        let request = self.number(tag);
        self.with(node, |connection| connection.send(request, message))
    }

    /// Queues an encoded batch of either format; false when the node is not connected.
    pub fn send_batch(&mut self, node: NodeId, tag: u32, batch: Bytes) -> bool {
        let request = self.number(tag);
        self.with(node, |connection| {
            if let Err(error) = connection.send_packed(request, batch) {
                tracing::error!(%node, %error, "cannot send a malformed batch");
            }
        })
    }

    /// A request's number, which its answer repeats: the tag, and below it the time.
    fn number(&self, tag: u32) -> u64 {
        u64::from(tag) << 32 | u64::from(self.clock() as u32)
    }

    fn clock(&self) -> u64 {
        u64::try_from(self.began.elapsed().as_millis()).unwrap_or(u64::MAX)
    }

    /// When the request of this number was sent. Its half of the time comes again after 49 days.
    fn sent(&self, request: u64) -> Instant {
        let now = self.clock();
        let ago = (now as u32).wrapping_sub(request as u32);
        self.began + Duration::from_millis(now.saturating_sub(ago.into()))
    }

    fn with(&mut self, node: NodeId, act: impl FnOnce(&mut Connection)) -> bool {
        let Some(link) = self.index.get(&node).and_then(|at| self.links.get_mut(*at)) else {
            return false;
        };
        match &mut link.connection {
            Some(connection) if link.up => {
                act(connection);
                link.dirty = true;
                link.unanswered_since.get_or_insert_with(Instant::now);
                true
            }
            _ => false,
        }
    }

    /// The paces that nodes have asked for since the last call.
    pub(crate) fn take_paces(&mut self) -> impl Iterator<Item = (NodeId, Duration)> {
        self.links
            .iter_mut()
            .filter_map(|link| Some((link.node, link.connection.as_mut()?.take_pace()?)))
    }

    /// Hands what is queued to the sockets.
    pub fn flush(&mut self, into: &mut Vec<LinkEvent>) {
        for index in 0..self.links.len() {
            if self.links.get(index).is_some_and(|link| link.dirty) {
                self.flush_one(index, into);
            }
        }
    }

    fn flush_one(&mut self, index: usize, into: &mut Vec<LinkEvent>) {
        let Some(link) = self.links.get_mut(index) else { return };
        link.dirty = false;
        link.held_until = None;
        let Some(connection) = &mut link.connection else { return };
        match connection.flush() {
            Ok(Sent::Held(until)) => link.held_until = Some(until),
            Ok(Sent::All | Sent::Blocked | Sent::Greeting) => {}
            Err(error) => self.lost(index, &error, into),
        }
    }

    /// One turn: waits up to `timeout` for something to happen, and tells what did.
    ///
    /// # Errors
    /// When the event queue itself fails.
    pub fn turn(&mut self, timeout: Duration, into: &mut Vec<LinkEvent>) -> anyhow::Result<()> {
        let now = Instant::now();
        self.correct_addresses(now);
        self.connect_due(now, into);
        let timeout = self.next_wait(now, timeout);
        let mut events = std::mem::replace(&mut self.events, Events::with_capacity(0));
        let polled = self.poll.poll(&mut events, Some(timeout));
        match polled {
            Ok(()) => {}
            Err(error) if error.kind() == std::io::ErrorKind::Interrupted => {}
            Err(error) => return Err(error).context("the event queue failed"),
        }
        for event in &events {
            match event.token() {
                WAKER => into.push(LinkEvent::Woken),
                BELL => into.push(LinkEvent::Bell),
                Token(token) => self.ready(token - FIRST_NODE, event, into),
            }
        }
        self.events = events;
        for index in 0..self.links.len() {
            if self.links.get(index).is_some_and(|link| link.more) {
                self.receive(index, false, into);
            }
        }
        self.release_held(into);
        Ok(())
    }

    fn next_wait(&self, now: Instant, timeout: Duration) -> Duration {
        let mut until = now + timeout;
        for link in &self.links {
            if link.more {
                return Duration::ZERO;
            }
            if let Some(held) = link.held_until {
                until = until.min(held);
            }
            if link.connection.is_none() && !link.is_suspended {
                until = until.min(link.retry_at);
            }
        }
        until.saturating_duration_since(now)
    }

    fn release_held(&mut self, into: &mut Vec<LinkEvent>) {
        if self.links.iter().all(|link| link.held_until.is_none()) {
            return;
        }
        let now = Instant::now();
        for index in 0..self.links.len() {
            let held = self.links.get(index).and_then(|link| link.held_until);
            if held.is_some_and(|until| until <= now) {
                self.flush_one(index, into);
            }
        }
    }

    fn connect_due(&mut self, now: Instant, into: &mut Vec<LinkEvent>) {
        for index in 0..self.links.len() {
            let Some(link) = self.links.get_mut(index) else { continue };
            if link.connection.is_some() {
                if !link.up && now.duration_since(link.began) > CONNECT_LIMIT {
                    let peer = link.address.clone();
                    self.lost(index, &LinkError::Closed { peer }, into);
                }
                continue;
            }
            if link.retry_at > now || link.is_suspended {
                continue;
            }
            let attempt = link::resolve(&link.address)
                .and_then(|address| Connection::connect(link.node, address, &self.party));
            link.began = now;
            match attempt {
                Ok(mut connection) => {
                    let interest = Interest::READABLE | Interest::WRITABLE;
                    let token = Token(FIRST_NODE + index);
                    let registry = self.poll.registry();
                    match registry.register(connection.source(), token, interest) {
                        Ok(()) => link.connection = Some(connection),
                        Err(source) => {
                            let peer = link.address.clone();
                            let what = "cannot watch the connection to";
                            self.lost(index, &LinkError::Io { what, peer, source }, into);
                        }
                    }
                }
                Err(error) => self.lost(index, &error, into),
            }
        }
    }

    fn ready(&mut self, index: usize, event: &Event, into: &mut Vec<LinkEvent>) {
        if event.is_writable() {
            self.flush_one(index, into);
        }
        if event.is_readable() || event.is_read_closed() || event.is_error() {
            self.receive(index, event.is_read_closed(), into);
        }
    }

    fn receive(&mut self, index: usize, closing: bool, into: &mut Vec<LinkEvent>) {
        let Some(link) = self.links.get_mut(index) else { return };
        let Some(connection) = &mut link.connection else { return };
        let outcome = connection.receive(&mut self.scratch, closing, &mut self.inbox);
        link.more = matches!(outcome, Ok(Received::More));
        if !link.up && connection.peer().is_some() {
            link.up = true;
            link.backoff = BACKOFF_MIN;
            link.dirty = true;
            into.push(LinkEvent::Up(link.node));
        }
        if !self.inbox.is_empty() {
            link.unanswered_since = None;
        }
        let node = link.node;
        let mut inbox = std::mem::take(&mut self.inbox);
        into.extend(inbox.drain(..).map(|(request, message)| {
            let (tag, asked) = ((request >> 32) as u32, self.sent(request));
            LinkEvent::Message { node, tag, asked, message }
        }));
        self.inbox = inbox; // its room is used again
        if let Err(error) = outcome {
            self.lost(index, &error, into);
        }
    }

    fn lost(&mut self, index: usize, error: &LinkError, into: &mut Vec<LinkEvent>) {
        let Some(link) = self.links.get_mut(index) else { return };
        if let Some(mut connection) = link.connection.take()
            && let Err(error) = self.poll.registry().deregister(connection.source())
        {
            tracing::debug!(%error, "a dead connection was not watched");
        }
        let was_up = std::mem::replace(&mut link.up, false);
        link.more = false;
        link.unanswered_since = None;
        link.held_until = None;
        link.dirty = false;
        link.retry_at = Instant::now() + link.backoff;
        link.backoff = (link.backoff * 2).min(BACKOFF_MAX);
        if was_up {
            tracing::warn!(node = %link.node, %error, "connection lost");
        } else {
            tracing::debug!(node = %link.node, %error, "no connection");
        }
        if let Some(refusal) = error.refusal() {
            into.push(LinkEvent::Barred(link.node, refusal.to_string()));
        }
        into.push(LinkEvent::Down(link.node));
    }
}

#[cfg(test)]
mod tests {
    use types::{ClusterId, VolumeId};
    use wire::Speaker;

    use super::*;

    #[test]
    fn an_earlier_lookup_does_not_undo_a_change_of_address() -> anyhow::Result<()> {
        let node: NodeId = "b1".parse()?;
        let from = Speaker::Instance { name: "writer".parse()?, volume: VolumeId(1) };
        let party = Party { cluster: ClusterId(1), from, az: None, az_latency: Duration::ZERO };
        for (told, expected) in [("first:1", "found:1"), ("latest:1", "latest:1")] {
            let mut links = Links::new(party.clone())?;
            links.add(node, "first:1");
            links.follow_addresses(AddressLookup::answered([(node, "found:1".to_owned())].into()));
            links.add(node, told);
            links.correct_addresses(Instant::now());
            assert_eq!(Vec::from_iter(links.links.iter().map(|link| &link.address)), [expected]);
        }
        Ok(())
    }
}
