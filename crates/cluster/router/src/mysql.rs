//! Sessions in MySQL's protocol. The server speaks first, so a client waits without having sent anything, and gets the
//! greeting of the first server that gives one. After that the router only forwards bytes.

use std::io;
use std::sync::atomic::AtomicBool;

use mywire::packet::{self, ServerError};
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
    let Err(refusal) = attend(hall, wish, &mut client).await else { return };
    hall.measures.ended(&refusal);
    if let Some(error) = to_client(&refusal) {
        timeout(FAREWELL_WITHIN, farewell(&client, &error.instead_of_greeting())).await.ok();
    }
}

async fn attend(hall: &Hall, wish: &Wish, client: &mut TcpStream) -> Result<(), Refusal> {
    let _room = hall.clients.try_acquire().map_err(|_| Refusal::Full)?;
    let protocol = Protocol::Mysql;
    let request = Request { client, packet: &[], is_unread: false, address: None, protocol };
    let (Link { mut stream, seat }, answer) = Box::pin(hall.place(wish, None, request)).await?;
    let Answer::Bytes(greeting) = answer else { return Err(Refusal::Lost) };
    write_all(client, &greeting).await.map_err(|_| Refusal::Gone)?;
    let owing = AtomicBool::new(false);
    tokio::select! {
        _ = relay(client, &mut stream, |_| (), &owing) => Ok(()),
        why = hall.displaced(&seat) => Err(why),
    }
}

/// Reads a server's first packet. An error other than a shutdown is an answer, which the client gets.
pub(crate) async fn greeting(stream: TcpStream) -> io::Result<(TcpStream, Answer)> {
    let mut bytes = Vec::new();
    while packet::first(&bytes).is_none() {
        if read_more(&stream, &mut bytes).await? == 0 {
            return Err(io::Error::other("connection closed by the server"));
        }
    }
    match packet::first(&bytes).and_then(ServerError::parse) {
        Some(error) if error.code == SERVER_SHUTDOWN => Err(io::Error::other(error)),
        _ => Ok((stream, Answer::Bytes(bytes))),
    }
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
