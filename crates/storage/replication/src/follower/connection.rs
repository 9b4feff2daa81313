//! A follower's connection to its source: one thread receives into a bounded queue, another confirms.

use std::collections::VecDeque;
use std::sync::{Arc, Condvar, Mutex, PoisonError};
use std::time::{Duration, Instant};

use types::Lsn;

use crate::message::{Hello, Message};
use crate::stream::{self, Sender, Traffic};
use crate::{lock, spawn};

/// Bytes that may wait for the follower; beyond, the source waits.
const QUEUED_BYTES_MAX: usize = 8 << 20;
const CONFIRM_EVERY: Duration = Duration::from_millis(200);

/// Where a connection goes.
pub(super) struct Route {
    pub address: String,
    /// Simulated latency, added in each direction.
    pub one_way: Duration,
    pub traffic: Traffic,
    /// When the follower's clock read zero.
    pub origin: Instant,
}

#[derive(Default)]
struct Queue {
    /// When each arrives, its size, and the message or the reason why there are no more.
    items: VecDeque<(Instant, usize, anyhow::Result<Message>)>,
    bytes: usize,
    confirmed: Lsn,
    is_closed: bool,
    /// Called whenever something has arrived.
    wake: Option<Box<dyn Fn() + Send>>,
}

impl Queue {
    fn push(&mut self, arrives: Instant, bytes: usize, message: anyhow::Result<Message>) {
        self.bytes += bytes;
        self.items.push_back((arrives, bytes, message));
        self.wake.iter().for_each(|wake| wake());
    }
}

#[derive(Default)]
struct Shared {
    queue: Mutex<Queue>,
    changed: Condvar,
}

/// See the module's description. Its threads end when it is dropped.
pub(super) struct Connection {
    pub address: String,
    shared: Arc<Shared>,
}

/// A reading of the follower's clock.
pub(super) fn clock(origin: Instant, moment: Instant) -> i64 {
    moment.saturating_duration_since(origin).as_micros() as i64
}

impl Connection {
    /// Connects in the background. `wake` is called whenever something has arrived.
    pub fn open(
        route: Route,
        hello: Hello,
        wake: impl Fn() + Send + 'static,
    ) -> anyhow::Result<Connection> {
        let connection = Connection { address: route.address.clone(), shared: Arc::default() };
        let shared = Arc::clone(&connection.shared);
        connection.wake_with(wake);
        spawn("receive", move || {
            if let Err(error) = receive(&route, hello, &shared) {
                lock(&shared.queue).push(Instant::now() + route.one_way, 0, Err(error));
            }
        })?;
        Ok(connection)
    }

    pub fn wake_with(&self, wake: impl Fn() + Send + 'static) {
        lock(&self.shared.queue).wake = Some(Box::new(wake));
    }

    /// The next message and when it arrived, or the error that ended the connection.
    pub fn next(&self) -> Option<(Instant, anyhow::Result<Message>)> {
        let mut queue = lock(&self.shared.queue);
        let (at, bytes, message) = queue.items.pop_front_if(|(at, ..)| *at <= Instant::now())?;
        if queue.bytes > QUEUED_BYTES_MAX {
            self.shared.changed.notify_all();
        }
        queue.bytes -= bytes;
        Some((at, message))
    }

    /// How long it is until [`Connection::next`] has something that is queued already.
    pub fn due_in(&self) -> Option<Duration> {
        let at = lock(&self.shared.queue).items.front()?.0;
        Some(at.saturating_duration_since(Instant::now()))
    }

    /// The source is told soon that the log up to here is durable.
    pub fn confirm(&self, position: Lsn) {
        lock(&self.shared.queue).confirmed = position;
    }
}

impl Drop for Connection {
    fn drop(&mut self) {
        lock(&self.shared.queue).is_closed = true;
        self.shared.changed.notify_all();
    }
}

fn receive(route: &Route, hello: Hello, shared: &Arc<Shared>) -> anyhow::Result<()> {
    let (mut sender, mut receiver) = stream::connect(&route.address, &route.traffic)?;
    let (origin, one_way) = (route.origin, route.one_way);
    let hello = Message::Hello(Hello { clock: clock(origin, Instant::now()), ..hello });
    std::thread::sleep(one_way);
    sender.send(&hello)?;
    let confirming = Arc::clone(shared);
    spawn("confirm", move || confirm(sender, &confirming, origin, one_way))?;
    loop {
        let (message, bytes) = receiver.receive()?;
        let arrives = Instant::now() + one_way;
        let is_full = |queue: &mut Queue| queue.bytes > QUEUED_BYTES_MAX && !queue.is_closed;
        let waited = shared.changed.wait_while(lock(&shared.queue), is_full);
        let mut queue = waited.unwrap_or_else(PoisonError::into_inner);
        if queue.is_closed {
            return Ok(());
        }
        queue.push(arrives, bytes, Ok(message));
    }
}

/// Ends the connection when the follower drops it, or when it cannot be written.
fn confirm(mut sender: Sender, shared: &Shared, origin: Instant, one_way: Duration) {
    loop {
        let is_open = |queue: &mut Queue| !queue.is_closed;
        let waited = shared.changed.wait_timeout_while(lock(&shared.queue), CONFIRM_EVERY, is_open);
        let (queue, _) = waited.unwrap_or_else(PoisonError::into_inner);
        if queue.is_closed {
            return;
        }
        let message = Message::Confirm(queue.confirmed, clock(origin, Instant::now()));
        drop(queue);
        std::thread::sleep(one_way);
        if sender.send(&message).is_err() {
            return;
        }
    }
}
