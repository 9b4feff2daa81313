//! One attempt to get a client a server: connect, state its address, then offer the socket or send the client's packet and read the answer.
//! An attempt may be abandoned at any point; the client has lost nothing.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use pgwire::messages::{First, first};
use pgwire::routed::Note;
use pgwire::startup::is_direct_tls;
use tokio::net::TcpStream;
use tokio::time::timeout;

use crate::claim::claim;
use crate::handoff::{self, Unable};
use crate::options::Protocol;
use crate::relay::{prepare, read_more, write_all};

/// A host that does not take a connection by then is tried again.
const CONNECT_WITHIN: Duration = Duration::from_secs(2);
/// Why a server sent [`Note::NotNow`].
const NOT_NOW: &str = "the database system is starting up or shutting down";

/// A client and the packet that it is waiting to have answered.
#[derive(Clone, Copy)]
pub(crate) struct Request<'a> {
    pub client: &'a TcpStream,
    pub packet: &'a [u8],
    /// The packet is still in the client's socket, so a server could read it there.
    pub is_unread: bool,
    /// The address that the server is to see instead of the router's.
    pub address: Option<SocketAddr>,
    pub protocol: Protocol,
    /// The socket may go to a server on this host.
    pub may_offer: bool,
}

/// What a server that is up has done.
pub(crate) enum Answer {
    /// It sent these bytes for the client.
    Bytes(Vec<u8>),
    /// It has the client's socket, and waits for the router to commit. The client is to get these bytes first.
    Socket(Vec<u8>),
}

/// Asks a server, over a new connection unless there is one. The error says why it is not up.
pub(crate) async fn reach(
    connected: Option<TcpStream>,
    server: &Arc<str>,
    request: Request<'_>,
    unable: &Unable,
) -> io::Result<(TcpStream, Answer)> {
    let mut stream = match connected {
        Some(stream) => stream,
        None => connect(server, request.address).await?,
    };
    let offers = request.may_offer && handoff::is_local(&stream) && !unable.contains(server);
    if request.protocol == Protocol::Mysql {
        let greeting = crate::mysql::greeting(&stream).await?;
        if !offers || crate::mysql::error_in(&greeting).is_some() {
            return Ok((stream, Answer::Bytes(greeting)));
        }
        return match handoff::offer(&stream, request.client).await {
            Ok(Some(Note::Proceed)) => Ok((stream, Answer::Socket(greeting))),
            Ok(Some(Note::Declined)) => Ok((stream, Answer::Bytes(greeting))),
            // A server that knows no offers closes with ours unread, which may destroy its error.
            Ok(_) | Err(_) => {
                unable.add(server);
                let stream = connect(server, None).await?;
                let greeting = crate::mysql::greeting(&stream).await?;
                Ok((stream, Answer::Bytes(greeting)))
            }
        };
    }
    if offers {
        match handoff::offer(&stream, request.client).await? {
            Some(Note::Proceed) => return Ok((stream, Answer::Socket(Vec::new()))),
            Some(Note::Declined) => {}
            Some(_) => return Err(io::Error::other(NOT_NOW)),
            None => {
                unable.add(server);
                stream = connect(server, request.address).await?;
            }
        }
    }
    write_all(&stream, request.packet).await?;
    let mut answer = Vec::new();
    loop {
        let read = read_more(&stream, &mut answer).await;
        if !matches!(read, Ok(1..)) && is_direct_tls(request.packet) {
            // That is how a server refuses it: PostgreSQL 15, or one with `ssl = off`. It is up all the same.
            return Ok((stream, Answer::Bytes(answer)));
        }
        if read? == 0 {
            return Err(io::Error::other("connection closed by the server"));
        }
        match first(&answer) {
            First::Incomplete => {}
            First::NotNow(why) => return Err(io::Error::other(why)),
            First::Answer => return Ok((stream, Answer::Bytes(answer))),
        }
    }
}

pub(crate) async fn connect(server: &str, client: Option<SocketAddr>) -> io::Result<TcpStream> {
    let connected = timeout(CONNECT_WITHIN, TcpStream::connect(server)).await;
    let stream = connected.map_err(|_| io::Error::other("connection timed out"))??;
    prepare(&stream).ok(); // as for the client's
    match client {
        Some(client) if !claim(&stream, client).await? => Err(io::Error::other(NOT_NOW)),
        _ => Ok(stream),
    }
}
