//! Giving a client's socket to a server on this host, and watching the session afterwards (rules T9, T10).
//!
//! The router keeps a copy of the socket, only to end the session. It never reads from it while the server may.

use std::collections::HashMap;
use std::convert::Infallible;
use std::io::{self, IoSlice};
use std::mem::MaybeUninit;
use std::net::Shutdown;
use std::os::fd::AsFd as _;
use std::os::linux::net::SocketAddrExt as _;
use std::os::unix::net;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use pgwire::routed::{
    AT_BOUNDARY_SECONDS, INSIDE_MESSAGE_SECONDS, NOTE_BYTES, Note, Preamble, socket_name,
};
use rustix::net::sockopt::{Timeout, set_socket_timeout};
use rustix::net::{
    RecvFlags, SendAncillaryBuffer, SendAncillaryMessage, SendFlags, recv, send, sendmsg,
};
use tokio::io::AsyncReadExt as _;
use tokio::net::{TcpStream, UnixListener};
use tokio::time::{sleep, timeout};

use crate::refusal::{LAST_WORD, Refusal};
use crate::relay::{read_more, read_note, write_all};
use crate::seats::Seat;

/// A server that does not know preambles logs an error for each, so it gets no more than one in this time.
const OFFER_AGAIN_AFTER: Duration = Duration::from_secs(60);
/// A server presents its token as soon as it has connected.
const TOKEN_WITHIN: Duration = Duration::from_secs(2);

/// The servers that did not understand an offer, and when.
#[derive(Debug, Default)]
pub(crate) struct Unable(Mutex<HashMap<Arc<str>, Instant>>);

impl Unable {
    pub fn add(&self, server: &Arc<str>) {
        tracing::info!(%server, "instance does not support socket handoff; forwarding");
        let mut servers = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        servers.retain(|_, at| at.elapsed() < OFFER_AGAIN_AFTER);
        servers.insert(Arc::clone(server), Instant::now());
    }

    pub fn contains(&self, server: &str) -> bool {
        let servers = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        servers.get(server).is_some_and(|at| at.elapsed() < OFFER_AGAIN_AFTER)
    }
}

/// Whether a connection seems to stay on this host. A wrong guess costs one round trip.
pub(crate) fn is_local(server: &TcpStream) -> bool {
    let ends = server.local_addr().and_then(|ours| Ok((ours.ip(), server.peer_addr()?.ip())));
    ends.is_ok_and(|(ours, theirs)| ours == theirs || theirs.is_loopback())
}

/// Offers the client's socket, and returns the server's answer; none if it knows no preambles. The server does not
/// use the socket before the router commits, so this may be abandoned at any point.
pub(crate) async fn offer(server: &TcpStream, client: &TcpStream) -> io::Result<Option<Note>> {
    let (name, token) = (random()?, random()?);
    // Without a Unix socket, as under a sandbox, the server's attempt fails and it declines.
    let listener =
        listen(name).inspect_err(|error| tracing::debug!(%error, "cannot offer a socket"));
    // If this fails, the server sends notes instead.
    set_socket_timeout(
        client,
        Timeout::Send,
        Some(Duration::from_secs(AT_BOUNDARY_SECONDS.into())),
    )
    .ok();
    write_all(server, &Preamble::Handoff { name, token }.encode()).await?;
    let give = async {
        if let Err(error) = give(listener, token, client).await {
            tracing::debug!(%error, "cannot pass a socket");
        }
        std::future::pending::<Infallible>().await
    };
    tokio::select! {
        note = read_note(server) => note,
        never = give => match never {},
    }
}

pub(crate) fn random() -> io::Result<u128> {
    let bytes = ring::rand::generate(&ring::rand::SystemRandom::new());
    Ok(u128::from_le_bytes(bytes.map_err(|_| io::Error::other("no random numbers"))?.expose()))
}

fn listen(name: u128) -> io::Result<UnixListener> {
    let address = net::SocketAddr::from_abstract_name(socket_name(name))?;
    let listener = net::UnixListener::bind_addr(&address)?;
    listener.set_nonblocking(true)?;
    UnixListener::from_std(listener)
}

/// Sends the socket to the first caller that knows the token, which only the server's end of our connection does.
async fn give(
    listener: io::Result<UnixListener>,
    token: u128,
    client: &TcpStream,
) -> io::Result<()> {
    let listener = listener?;
    let caller = loop {
        let (mut caller, _) = listener.accept().await?;
        if matches!(timeout(TOKEN_WITHIN, caller.read_u128()).await, Ok(Ok(given)) if given == token)
        {
            break caller;
        }
    };
    let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))];
    let sockets = [client.as_fd()];
    let mut control = SendAncillaryBuffer::new(&mut space);
    control.push(SendAncillaryMessage::ScmRights(&sockets));
    sendmsg(&caller, &[IoSlice::new(&[0])], &mut control, SendFlags::NOSIGNAL)?;
    Ok(())
}

/// A session whose socket the server has.
pub(crate) struct Handed {
    /// The connection that carried the offer. It now carries notes, and ends with the server process.
    server: TcpStream,
    seat: Seat,
    unread: Vec<u8>,
    is_boundary: bool,
    is_encrypted: bool,
    is_done: bool,
}

impl Handed {
    pub fn new(server: TcpStream, seat: Seat) -> Handed {
        let unread = Vec::new();
        Handed { server, seat, unread, is_boundary: true, is_encrypted: false, is_done: false }
    }

    /// Follows the session until its server process is gone.
    pub async fn watch(&mut self, client: &std::net::TcpStream) -> Result<(), Refusal> {
        while let Ok(1..) = read_more(&self.server, &mut self.unread).await {
            self.take_notes();
        }
        self.look_at(client);
        match (self.is_done, self.is_boundary) {
            (true, true) => Ok(()),
            _ => Err(self.spoken(Refusal::Lost)),
        }
    }

    /// Ends the session while its server process lives; returns what the client was told.
    pub async fn cut(mut self, client: &std::net::TcpStream, why: Refusal) -> Refusal {
        let mut bytes = [0; 64 * NOTE_BYTES];
        while let Ok((count @ 1.., _)) = recv(&self.server, &mut bytes, RecvFlags::DONTWAIT) {
            self.unread.extend_from_slice(&bytes[..count]);
            self.take_notes();
        }
        self.look_at(client);
        let why = self.spoken(why);
        if let Some(error) = why.to_client()
            && send(client, &error, SendFlags::NOSIGNAL | SendFlags::DONTWAIT).is_ok()
        {
            sleep(LAST_WORD).await;
        }
        client.shutdown(Shutdown::Both).ok(); // the client may be gone
        why
    }

    /// Takes what the server has said by the socket's send timeout.
    fn look_at(&mut self, client: &std::net::TcpStream) {
        // rustix's function asks for a newer option, and panics at what qemu-user answers.
        let seconds = client.write_timeout().map(|time| time.map(|time| time.as_secs()));
        self.is_boundary &=
            seconds.is_ok_and(|seconds| seconds != Some(INSIDE_MESSAGE_SECONDS.into()));
    }

    fn spoken(&self, why: Refusal) -> Refusal {
        if self.is_boundary && !self.is_encrypted { why } else { Refusal::Unspoken }
    }

    fn take_notes(&mut self) {
        let (notes, rest) = self.unread.as_chunks();
        for note in notes {
            match Note::decode(*note) {
                Some(Note::Key(key)) => self.seat.note_key(Some(key)),
                Some(Note::Boundary(at)) => self.is_boundary = at,
                Some(Note::Encrypted) => self.is_encrypted = true,
                Some(Note::Done) => self.is_done = true,
                _ => {}
            }
        }
        self.unread = rest.to_vec();
    }
}
