//! What a server says to a client, as far as whoever passes it on must know it: where one message ends and the next
//! begins, the key for cancelling, and whether a server refuses because it is not up. And errors of our own.

use crate::frames::{HEAD_BYTES, field};
use crate::startup::CancelKey;

/// A refusal is short; what is longer is none.
const REFUSAL_BYTES_MAX: usize = 8192;
const KEY_BYTES: usize = 8;
const ERROR: u8 = b'E';
const KEY: u8 = b'K';
/// `cannot_connect_now`: starting, stopping or in recovery.
const NOT_NOW: &[u8] = b"57P03";

/// Follows a server's messages through pieces of any size.
#[derive(Clone, Debug, Default)]
pub struct Messages {
    head: [u8; HEAD_BYTES],
    /// Bytes of a head that has begun.
    have: usize,
    /// Bytes of the present message still to come.
    left: usize,
    key: [u8; KEY_BYTES],
    key_have: usize,
    /// What comes is not the protocol: nothing is known any more.
    lost: bool,
}

impl Messages {
    /// Takes the next piece.
    pub fn follow(&mut self, mut bytes: &[u8]) {
        while !bytes.is_empty() && !self.lost {
            let wanted = if self.left > 0 { self.left } else { HEAD_BYTES - self.have };
            let (piece, rest) = bytes.split_at(wanted.min(bytes.len()));
            bytes = rest;
            if self.left > 0 {
                self.left -= piece.len();
                self.keep_key(piece);
                continue;
            }
            self.head[self.have..self.have + piece.len()].copy_from_slice(piece);
            self.have += piece.len();
            if self.have == HEAD_BYTES {
                self.have = 0;
                let [_, length @ ..] = self.head;
                match (u32::from_be_bytes(length) as usize).checked_sub(4) {
                    Some(left) => self.left = left,
                    None => self.lost = true,
                }
            }
        }
    }

    fn keep_key(&mut self, piece: &[u8]) {
        if self.head[0] == KEY {
            let room = &mut self.key[self.key_have..];
            let count = room.len().min(piece.len());
            room[..count].copy_from_slice(&piece[..count]);
            self.key_have += count;
        }
    }

    /// The session's key, once the server has told it.
    #[must_use]
    pub fn key(&self) -> Option<CancelKey> {
        let number = |at| self.key[at..].first_chunk().map(|bytes| u32::from_be_bytes(*bytes));
        let key = CancelKey { process: number(0)?, secret: number(4)? };
        (self.key_have == KEY_BYTES).then_some(key)
    }

    /// Whether an error of ours may follow: between two messages, and not after an error, which is the
    /// server's own last word when it ends a session.
    #[must_use]
    pub fn may_end_with_error(&self) -> bool {
        !self.lost && self.have == 0 && self.left == 0 && self.head[0] != ERROR
    }
}

/// What the first answer to a start-up packet means for whoever looks for a server.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum First {
    /// Not all there yet.
    Incomplete,
    /// The server is not up: its words.
    NotNow(String),
    /// For the client, whatever it is.
    Answer,
}

/// Looks at the beginning of a server's answer.
#[must_use]
pub fn first(bytes: &[u8]) -> First {
    match bytes.split_first() {
        None => return First::Incomplete,
        Some((&ERROR, _)) => {}
        Some(_) => return First::Answer,
    }
    let Some(length) = bytes.get(1..).and_then(<[u8]>::first_chunk) else {
        return First::Incomplete;
    };
    let end = (u32::from_be_bytes(*length) as usize).saturating_add(1);
    if !(HEAD_BYTES..=REFUSAL_BYTES_MAX).contains(&end) {
        return First::Answer;
    }
    let Some(error) = bytes.get(..end) else { return First::Incomplete };
    match field(error, b'C') {
        NOT_NOW => First::NotNow(String::from_utf8_lossy(field(error, b'M')).into_owned()),
        _ => First::Answer,
    }
}

/// An error that ends the connection, as PostgreSQL's own look.
#[must_use]
pub fn fatal(sqlstate: &str, message: &str, hint: &str) -> Vec<u8> {
    crate::frames::report("FATAL", sqlstate, message, hint)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn message(kind: u8, body: &[u8]) -> Vec<u8> {
        let length = u32::try_from(body.len() + 4).expect("short");
        [&[kind][..], &length.to_be_bytes(), body].concat()
    }

    #[test]
    fn messages_and_key_are_followed_through_pieces_of_any_size() {
        let key = CancelKey { process: 0x0102_0304, secret: 0xfffe_fdfc };
        let stream = [
            message(b'R', &[0; 4]),
            message(b'K', &[1, 2, 3, 4, 0xff, 0xfe, 0xfd, 0xfc]),
            message(b'I', b""),
            message(b'Z', b"I"),
        ];
        let (ends, stream) = (stream.clone().map(|one| one.len()), stream.concat());
        for size in 1..=stream.len() {
            let mut messages = Messages::default();
            let mut seen = 0;
            for piece in stream.chunks(size) {
                messages.follow(piece);
                seen += piece.len();
                let mut end = 0;
                let between = ends.iter().any(|length| {
                    end += length;
                    end == seen
                });
                assert_eq!(messages.may_end_with_error(), between, "{seen} in pieces of {size}");
            }
            assert_eq!(messages.key(), Some(key));
        }
    }

    #[test]
    fn nothing_follows_a_last_error_or_what_is_no_message() {
        let mut messages = Messages::default();
        assert!(messages.may_end_with_error() && messages.key().is_none());
        messages.follow(&fatal("57P01", "going", ""));
        assert!(!messages.may_end_with_error());
        messages.follow(&message(b'Z', b"I"));
        assert!(messages.may_end_with_error(), "the session went on");
        messages.follow(&[b'D', 0, 0, 0, 3, b'D', 0, 0, 0, 4]);
        assert!(!messages.may_end_with_error());
    }

    #[test]
    fn only_a_server_that_is_not_up_is_left_for_another() {
        let starting = fatal("57P03", "the database system is starting up", "");
        for cut in 0..starting.len() {
            assert_eq!(first(&starting[..cut]), First::Incomplete, "{cut}");
        }
        assert_eq!(first(&starting), First::NotNow("the database system is starting up".into()));
        for other in [fatal("28000", "no entry", "57P03"), b"N".to_vec(), message(b'R', &[0; 4])] {
            assert_eq!(first(&other), First::Answer);
        }
        assert_eq!(first(b"E\xff\xff\xff\xff"), First::Answer, "not waited for");
    }
}
