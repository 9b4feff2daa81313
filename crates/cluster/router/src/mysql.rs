//! Sessions in MySQL's protocol. The server speaks first, so a client waits without having sent anything, and gets the
//! greeting of the first server that gives one. A server on this host is offered the client's socket in
//! place of the login (rule T9); for any other, the router forwards bytes.

use std::io;
use std::net::Shutdown;
use std::sync::atomic::AtomicBool;

use mywire::packet::{self, ServerError};
use pgwire::routed::COMMIT;
use tokio::net::TcpStream;
use tokio::time::timeout;

use crate::options::Protocol;
use crate::reach::{Answer, Request};
use crate::refusal::Refusal;
use crate::relay::{read_more, relay, write_all};
use crate::routes::Wish;
use crate::session::{FAREWELL_WITHIN, Hall, Link, farewell};

const TOO_MANY_CONNECTIONS: u16 = 1040;
const SERVER_SHUTDOWN: u16 = 1053;

/// Serves a client to its end.
pub(crate) async fn serve(hall: &Hall, wish: &Wish, mut client: TcpStream) {
    let Ok(room) = hall.clients.try_acquire() else {
        return refuse(hall, &client, &Refusal::Full).await;
    };
    let request = Request {
        client: &client,
        packet: &[],
        is_unread: false,
        address: None,
        protocol: Protocol::Mysql,
        may_offer: hall.options.handoff,
    };
    let ended = match Box::pin(hall.place(wish, None, request)).await {
        Ok((link, Answer::Bytes(greeting))) => forward(hall, &mut client, link, greeting).await,
        Ok((link, Answer::Socket(greeting))) => hand_over(hall, client, link, greeting).await,
        Err(refusal) => {
            drop(room);
            return refuse(hall, &client, &refusal).await;
        }
    };
    if let Err(why) = ended {
        hall.measures.ended(&why);
    }
}

async fn refuse(hall: &Hall, client: &TcpStream, refusal: &Refusal) {
    hall.measures.ended(refusal);
    if let Some(error) = to_client(refusal) {
        timeout(FAREWELL_WITHIN, farewell(client, &error.instead_of_greeting())).await.ok();
    }
}

async fn greet(client: &TcpStream, greeting: Vec<u8>) -> Result<(), Refusal> {
    write_all(client, &greeting).await.map_err(|_| Refusal::Gone)
}

async fn forward(
    hall: &Hall,
    client: &mut TcpStream,
    Link { mut stream, seat }: Link,
    greeting: Vec<u8>,
) -> Result<(), Refusal> {
    greet(client, greeting).await?;
    let owing = AtomicBool::new(false);
    tokio::select! {
        _ = relay(client, &mut stream, |_| (), &owing) => Ok(()),
        why = hall.displaced(&seat) => Err(why),
    }
}

/// Lets the server have the socket, and keeps a copy with which to end the session (rule T10).
async fn hand_over(
    hall: &Hall,
    client: TcpStream,
    Link { stream, seat }: Link,
    greeting: Vec<u8>,
) -> Result<(), Refusal> {
    greet(&client, greeting).await?;
    // Out of the event loop, or each of the client's queries would wake this thread.
    let client = client.into_std().map_err(|_| Refusal::Gone)?;
    let displaced = hall.displaced(&seat);
    hall.measures.handoffs.inc();
    write_all(&stream, &[COMMIT]).await.ok(); // a server that is gone is noticed next
    let mut unread = Vec::new();
    let ended = tokio::select! {
        // The server closes this connection with the session, and sends nothing on it.
        _ = read_more(&stream, &mut unread) => Ok(()),
        why = displaced => Err(why),
    };
    client.shutdown(Shutdown::Both).ok(); // the client may be gone
    ended
}

/// Reads a server's first packet. An error other than a shutdown is an answer, which the client gets.
pub(crate) async fn greeting(stream: &TcpStream) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    while packet::first(&bytes).is_none() {
        if read_more(stream, &mut bytes).await? == 0 {
            return Err(io::Error::other("connection closed by the server"));
        }
    }
    match error_in(&bytes) {
        Some(error) if error.code == SERVER_SHUTDOWN => Err(io::Error::other(error)),
        _ => Ok(bytes),
    }
}

/// The error that a server has sent in place of its greeting.
pub(crate) fn error_in(greeting: &[u8]) -> Option<ServerError> {
    packet::first(greeting).and_then(ServerError::parse)
}

/// The protocol has no error that a server may send unasked, so a session that has begun is only closed.
fn to_client(refusal: &Refusal) -> Option<ServerError> {
    let (code, message) = match refusal {
        Refusal::NoServer { writer: true, .. } => {
            (SERVER_SHUTDOWN, "no writer is available; retry, then check `sixfold status`")
        }
        Refusal::NoServer { .. } => {
            (SERVER_SHUTDOWN, "no healthy reader is available; retry, then check `sixfold status`")
        }
        Refusal::Crowded => (
            TOO_MANY_CONNECTIONS,
            "too many connections are waiting for an instance; retry, or raise the router's --hold-limit",
        ),
        Refusal::Full => (
            TOO_MANY_CONNECTIONS,
            "too many connections to this router; use another, or raise its --max-connections",
        ),
        _ => return None,
    };
    Some(ServerError { code, message: message.to_owned() })
}
