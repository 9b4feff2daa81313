//! Telling a server the client's address (rule T12): a mutual TLS handshake with the instance's daemon on the
//! server's own connection, which then returns to plaintext. Each side speaks only in turn, so neither reads
//! beyond the last TLS record.

use std::io;
use std::net::SocketAddr;

use pgwire::routed::{ACCEPTED, Note, Preamble, encode_address};
use tls::{Expect, Role, Session};
use tokio::net::TcpStream;

use crate::relay::{read_more, read_note, write_all};

/// States the address; false when the server is not up.
pub(crate) async fn claim(server: &TcpStream, client: SocketAddr) -> io::Result<bool> {
    let mut session = Session::connect(tls::installed(), Expect::Role(Role::Instance))?;
    if session.is_plain() {
        return Err(refused("this router does not use TLS yet"));
    }
    write_all(server, &Preamble::Claim.encode()).await?;
    match read_note(server).await? {
        Some(Note::Proceed) => {}
        Some(Note::Declined) => return Err(refused("the instance runs without --tls")),
        Some(_) => return Ok(false),
        None => return Err(refused("the instance runs an older release")),
    }
    let (mut address, mut verdict) = (Some(encode_address(client)), Vec::new());
    while verdict.is_empty() {
        let mut bytes = Vec::new();
        match address.take_if(|_| !session.is_handshaking()) {
            Some(address) => session.write_all(&address, &mut bytes)?,
            None => session.flush(&mut bytes)?,
        }
        write_all(server, &bytes).await?;
        bytes.clear();
        if read_more(server, &mut bytes).await? == 0 {
            return Err(refused("the instance closed the connection; see its audit log"));
        }
        let received = session.receive(&bytes, |plaintext| verdict.extend_from_slice(plaintext));
        received.map_err(|error| refused(&error.to_string()))?;
    }
    if verdict == [ACCEPTED] { Ok(true) } else { Err(refused("this identity is not a router's")) }
}

fn refused(why: &str) -> io::Error {
    io::Error::other(format!("cannot forward the client's address: {why}"))
}
