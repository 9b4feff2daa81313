//! One client's connection from its first packet to its end: find a server, pass on what is said.
//!
//! - T1: nobody is authenticated here; what client and server say to each other is passed on untouched.
//! - T2: a client that waits for a server has sent nothing that another server must not see again: only its
//!   first packet, which is asked anew at each server until one answers.
//! - T3: a session ends with one error: the server's own, or ours where a message may begin.

use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::{Duration, Instant};

use pgwire::messages::{First, Messages, first};
use pgwire::startup::{Asked, CancelKey, Packet, parse};
use registry::Endpoints;
use tokio::net::TcpStream;
use tokio::sync::{Semaphore, watch};
use tokio::task::JoinSet;
use tokio::time::{sleep, sleep_until, timeout};

use crate::measures::Measures;
use crate::refusal::Refusal;
use crate::relay::{End, read_more, relay, write_all};
use crate::routes::{Wish, choose};
use crate::seats::{Seat, Seats, TRY_EVERY};

/// A client that takes longer to send a packet of a few bytes does not mean to.
const PACKET_WITHIN: Duration = Duration::from_secs(10);
/// A host that does not take a connection by then is tried again.
const CONNECT_WITHIN: Duration = Duration::from_secs(2);
/// A reader that has not said its first word by then is given up for another.
const READER_ANSWERS_WITHIN: Duration = Duration::from_secs(5);
/// There is only one writer: it may be as slow as it is, as long as it is the writer.
const WRITER_ANSWERS_WITHIN: Duration = Duration::from_secs(60);
/// Longest wait for a server to take note of a cancel request.
const CANCEL_WITHIN: Duration = Duration::from_secs(5);
/// Clients there are that forget an error when the connection's end comes with it.
const LAST_WORD: Duration = Duration::from_millis(50);
/// Longest wait for a client to read its last error.
const FAREWELL_WITHIN: Duration = Duration::from_secs(1);

/// What all sessions share.
#[derive(Debug)]
pub(crate) struct Hall {
    /// What is known of the servers.
    pub known: watch::Receiver<Arc<Endpoints>>,
    /// The address of the writer that worked last.
    pub writer: watch::Receiver<Arc<str>>,
    /// Who sits where.
    pub seats: Arc<Seats>,
    /// Room for those who wait.
    pub waiting: Semaphore,
    /// How long they may.
    pub hold_for: Duration,
    /// Counts.
    pub measures: Measures,
}

/// A server that has answered.
struct Link {
    stream: TcpStream,
    seat: Seat,
}

/// Serves a client to its end.
pub(crate) async fn serve(hall: Arc<Hall>, wish: Arc<Wish>, mut client: TcpStream, from: IpAddr) {
    let _counted = hall.measures.connected();
    // Without these a client only waits a little longer, or its death is noticed later.
    prepare(&client).ok();
    let Err(refusal) = hall.attend(&wish, &mut client, from).await else { return };
    hall.measures.ended(&refusal);
    if let Some(error) = refusal.to_client() {
        timeout(FAREWELL_WITHIN, farewell(&client, &error)).await.ok();
    }
}

/// Sends an error, and waits until the client has read it: closing with something unread would destroy it.
async fn farewell(client: &TcpStream, error: &[u8]) -> std::io::Result<()> {
    write_all(client, error).await?;
    sleep(LAST_WORD).await;
    rustix::net::shutdown(client, rustix::net::Shutdown::Write)?;
    let mut unread = Vec::new();
    while read_more(client, &mut unread).await? > 0 {
        unread.clear();
    }
    Ok(())
}

/// No waiting for more to send, and notice when the other side is dead.
fn prepare(stream: &TcpStream) -> std::io::Result<()> {
    use rustix::net::sockopt;
    stream.set_nodelay(true)?;
    sockopt::set_socket_keepalive(stream, true)?;
    sockopt::set_tcp_keepidle(stream, Duration::from_secs(30))?;
    sockopt::set_tcp_keepintvl(stream, Duration::from_secs(10))?;
    Ok(sockopt::set_tcp_keepcnt(stream, 3)?)
}

impl Hall {
    async fn attend(
        &self,
        wish: &Wish,
        client: &mut TcpStream,
        from: IpAddr,
    ) -> Result<(), Refusal> {
        let mut asked = Asked::default();
        let mut before: Option<Link> = None;
        loop {
            let packet = timeout(PACKET_WITHIN, next_packet(client, &mut asked)).await;
            let (packet, bytes) = packet.map_err(|_| Refusal::Slow)??;
            if let Packet::Cancel(key) = packet {
                self.cancel(key, &bytes, from).await;
                return Ok(());
            }
            let (mut link, answer) = self.place(wish, before.take(), &bytes, client).await?;
            write_all(client, &answer).await.map_err(|_| Refusal::Gone)?;
            match (packet, answer.first()) {
                // It has not got this encryption: the client may ask for the other, or go without.
                (Packet::Tls | Packet::Gss, Some(b'N')) => before = Some(link),
                (Packet::Tls | Packet::Gss, _) => {
                    link.seat.seal(from);
                    return self.converse(client, link, None).await;
                }
                (_, _) => {
                    let mut messages = Messages::default();
                    messages.follow(&answer);
                    link.seat.note_key(messages.key());
                    return self.converse(client, link, Some(messages)).await;
                }
            }
        }
    }

    /// Passes on what client and server say until one ends it, or the writer is another. Messages are
    /// followed if they are there to be read.
    async fn converse(
        &self,
        client: &mut TcpStream,
        link: Link,
        mut messages: Option<Messages>,
    ) -> Result<(), Refusal> {
        let Link { mut stream, mut seat } = link;
        let (server, writes) = (Arc::clone(&seat.server), seat.writes);
        let mut writer = self.writer.clone();
        let moved = async { writer.wait_for(|writer| writes && *writer != server).await.is_ok() };
        let see = |bytes: &[u8]| {
            let Some(messages) = &mut messages else { return };
            messages.follow(bytes);
            seat.note_key(messages.key());
        };
        let owing = AtomicBool::new(false);
        let refusal = tokio::select! {
            end = relay(client, &mut stream, see, &owing) => match end {
                End::Client => return Ok(()),
                End::Server => Refusal::Lost,
            },
            moved = moved => if moved { Refusal::Moved } else { Refusal::Stopping },
        };
        let may_speak =
            messages.is_some_and(|messages| messages.may_end_with_error()) && !owing.load(Relaxed);
        Err(if may_speak { refusal } else { Refusal::Unspoken })
    }

    /// Finds a server that answers `packet`: the one `before`, if that still does. While there is none the
    /// client waits, as long and with as many others as may.
    async fn place(
        &self,
        wish: &Wish,
        mut before: Option<Link>,
        packet: &[u8],
        client: &TcpStream,
    ) -> Result<(Link, Vec<u8>), Refusal> {
        let until = Instant::now() + self.hold_for;
        let patience = match wish {
            Wish::Writer => WRITER_ANSWERS_WITHIN,
            _ => READER_ANSWERS_WITHIN,
        };
        let mut known = self.known.clone();
        let (mut place, mut trouble) = (None, String::new());
        loop {
            let now = Arc::clone(&known.borrow_and_update());
            let (seat, stream) = match before.take() {
                Some(link) => (Some(link.seat), Some(link.stream)),
                None => (self.seats.take(&now, wish, Instant::now()), None),
            };
            if let Some(seat) = seat {
                let outcome = tokio::select! {
                    outcome = timeout(patience, reach(stream, &seat.server, packet)) => outcome,
                    () = outdated(&mut known, wish, &seat.server) => continue,
                    () = gone(client) => return Err(Refusal::Gone),
                };
                let failed = match outcome {
                    Ok(Ok((stream, answer))) => {
                        seat.answered(true, Instant::now());
                        return Ok((Link { stream, seat }, answer));
                    }
                    Ok(Err(why)) => why,
                    Err(_) => "no response".to_owned(),
                };
                seat.answered(false, Instant::now());
                trouble = format!("{}: {failed}", seat.server);
                tracing::debug!(trouble, "instance rejected a connection");
                if Instant::now() < until {
                    continue;
                }
            }
            if place.is_none() {
                place = Some(self.waiting.try_acquire().map_err(|_| Refusal::Crowded)?);
                self.measures.held.inc();
            }
            tokio::select! {
                changed = known.changed() => changed.map_err(|_| Refusal::Stopping)?,
                () = sleep(TRY_EVERY) => {}
                () = sleep_until(until.into()) => {
                    let writer = *wish == Wish::Writer;
                    return Err(Refusal::NoServer { writer, trouble });
                }
                () = gone(client) => return Err(Refusal::Gone),
            }
        }
    }

    /// Passes a cancel request on, and returns when the servers have taken note: the client waits for that.
    async fn cancel(&self, key: CancelKey, packet: &[u8], from: IpAddr) {
        self.measures.cancels.inc();
        let mut asked = JoinSet::new();
        for server in self.seats.to_cancel(key, from) {
            let packet = packet.to_vec();
            asked.spawn(timeout(CANCEL_WITHIN, async move {
                let stream = TcpStream::connect(&*server).await?;
                write_all(&stream, &packet).await?;
                read_more(&stream, &mut Vec::new()).await
            }));
        }
        while let Some(outcome) = asked.join_next().await {
            if let Ok(Ok(Err(error))) = outcome {
                tracing::debug!(%error, "cannot forward a cancel request");
            }
        }
    }
}

/// Reads the client's next packet before its session.
async fn next_packet(client: &TcpStream, asked: &mut Asked) -> Result<(Packet, Vec<u8>), Refusal> {
    let mut bytes = Vec::new();
    loop {
        if let Some((packet, _)) = parse(&bytes, asked)? {
            return Ok((packet, bytes));
        }
        match read_more(client, &mut bytes).await {
            Ok(1..) => {}
            Ok(0) | Err(_) => return Err(Refusal::Gone),
        }
    }
}

/// Sends a server a packet, over a new connection unless there is one, and reads the beginning of its answer;
/// fails when the server is not up.
async fn reach(
    connected: Option<TcpStream>,
    server: &str,
    packet: &[u8],
) -> Result<(TcpStream, Vec<u8>), String> {
    let text = |error: std::io::Error| error.to_string();
    let stream = match connected {
        Some(stream) => stream,
        None => {
            let connected = timeout(CONNECT_WITHIN, TcpStream::connect(server)).await;
            let stream = connected.map_err(|_| "connection timed out".to_owned())?;
            let stream = stream.map_err(text)?;
            prepare(&stream).ok(); // as for the client's
            stream
        }
    };
    write_all(&stream, packet).await.map_err(text)?;
    let mut answer = Vec::new();
    loop {
        if read_more(&stream, &mut answer).await.map_err(text)? == 0 {
            return Err("connection closed by the server".to_owned());
        }
        match first(&answer) {
            First::Incomplete => {}
            First::NotNow(why) => return Err(why),
            First::Answer => return Ok((stream, answer)),
        }
    }
}

/// Returns when a server is no longer one to lead to.
async fn outdated(known: &mut watch::Receiver<Arc<Endpoints>>, wish: &Wish, server: &str) {
    let is_it = |address: &str| (address == server).then_some(());
    if known.wait_for(|known| choose(known, wish, is_it).is_none()).await.is_err() {
        std::future::pending::<()>().await;
    }
}

/// Returns when a client that waits has given up. One that sends already is not looked after any more.
async fn gone(client: &TcpStream) {
    if let Ok(1..) = client.peek(&mut [0]).await {
        std::future::pending().await
    }
}
