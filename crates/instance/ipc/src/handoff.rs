//! How a router offers a client's socket to a server on its host, for any engine (`router` T9).
//!
//! ```text
//! offer    length u32 = 40 | code u32 | name u128 | token u128     router to server, big-endian
//! answer   PROCEED or DECLINED                                     server to router
//! COMMIT                                                           router to server, after PROCEED
//! ```

use crate::{descriptor, socket, sys};

/// Length of an offer.
pub const OFFER_BYTES: usize = 40;
/// The socket has arrived.
pub const PROCEED: [u8; 9] = *b"p\0\0\0\0\0\0\0\0";
/// It has not, and the router's connection can carry the session.
pub const DECLINED: [u8; 9] = *b"r\0\0\0\0\0\0\0\0";
/// The router's answer to a server that has the client's socket: from now on the server may use it.
pub const COMMIT: u8 = b'c';

const HEADER: &[u8; 8] = b"\0\0\0\x28SF\0\x02";
const SOCKET_PREFIX: &[u8; 15] = b"sixfold-router-";

/// Where a server finds a client's socket.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Offer {
    /// See [`socket_name`]. Every local user can see it.
    pub name: u128,
    /// What the server must present there.
    pub token: u128,
}

impl Offer {
    /// The bytes to send.
    #[must_use]
    pub fn encode(self) -> [u8; OFFER_BYTES] {
        let mut bytes = [0; OFFER_BYTES];
        bytes[..8].copy_from_slice(HEADER);
        bytes[8..24].copy_from_slice(&self.name.to_be_bytes());
        bytes[24..].copy_from_slice(&self.token.to_be_bytes());
        bytes
    }

    /// The offer at the start of `bytes`, if a whole one is there.
    #[must_use]
    pub fn decode(bytes: &[u8]) -> Option<Offer> {
        let (name, rest) = bytes.strip_prefix(HEADER)?.split_first_chunk()?;
        let token = u128::from_be_bytes(*rest.first_chunk()?);
        Some(Offer { name: u128::from_be_bytes(*name), token })
    }

    /// Gets the client's socket. `wait` returns whether a descriptor has become readable in time.
    ///
    /// # Errors
    /// The errno.
    pub fn fetch(self, wait: impl FnOnce(i32) -> bool) -> Result<i32, i32> {
        let router = socket::connect_abstract(&socket_name(self.name))?;
        let client = socket::send(router, &self.token.to_be_bytes(), false).and_then(|()| {
            if wait(router) { descriptor::receive(router) } else { Err(libc::ETIMEDOUT) }
        });
        sys::close(router);
        client
    }
}

/// The abstract Unix socket of a handoff. The prefix keeps a caller from sending a server to any other socket.
#[must_use]
pub fn socket_name(name: u128) -> [u8; 47] {
    let mut bytes = [0; 47];
    let (prefix, digits) = bytes.split_at_mut(SOCKET_PREFIX.len());
    prefix.copy_from_slice(SOCKET_PREFIX);
    for (at, digit) in digits.iter_mut().rev().enumerate() {
        *digit = b"0123456789abcdef"[(name >> (4 * at)) as usize & 15];
    }
    bytes
}
