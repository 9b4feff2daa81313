//! A client that sends exactly the messages it is given.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;

use anyhow::{Result, anyhow};
use pgwire::frames::{Frames, body, columns, field, kind, message};

use crate::fixture::PATIENCE;

pub fn query(sql: &str) -> Vec<u8> {
    message(b'Q', &[sql.as_bytes(), b"\0"])
}

pub fn parse(name: &str, sql: &str) -> Vec<u8> {
    message(b'P', &[name.as_bytes(), b"\0", sql.as_bytes(), &[0; 3]])
}

/// `Bind`, `Describe` and `Execute` with the unnamed portal.
pub fn execute(name: &str) -> Vec<u8> {
    let bind = message(b'B', &[b"\0", name.as_bytes(), &[0; 7]]);
    [bind, message(b'D', &[b"P\0"]), message(b'E', &[&[0; 5]])].concat()
}

pub fn sync() -> Vec<u8> {
    message(b'S', &[])
}

pub struct Raw {
    socket: TcpStream,
    frames: Frames,
}

impl Raw {
    pub fn connect(port: u16, search_path: &str) -> Result<Raw> {
        let socket = TcpStream::connect(("127.0.0.1", port))?;
        socket.set_read_timeout(Some(PATIENCE)).and(socket.set_nodelay(true))?;
        let mut raw = Raw { socket, frames: Frames::default() };
        let startup = pgwire::startup::start(&[("user", "postgres"), ("search_path", search_path)]);
        raw.exchange(&startup, b'Z', 1).map(|_| raw)
    }

    /// Sends bytes, and returns the replies up to the `count`th of this type, or to the end of the connection.
    pub fn exchange(&mut self, bytes: &[u8], until: u8, mut count: usize) -> Result<String> {
        self.socket.write_all(bytes)?;
        let (mut replies, mut buffer) = (Vec::new(), [0; 8192]);
        while count > 0 {
            if let Some(reply) =
                self.frames.message(usize::MAX).map_err(|bad| anyhow!("{bad:?}"))?
            {
                count -= usize::from(kind(reply) == until);
                replies.push(describe(reply));
                continue;
            }
            match self.socket.read(&mut buffer) {
                Ok(0) => break,
                Ok(read) => self.frames.push(&buffer[..read]),
                Err(error) => return Err(anyhow!("{error} after {replies:?}")),
            }
        }
        Ok(replies.join(" "))
    }
}

/// A reply's type, with what matters of its content.
fn describe(reply: &[u8]) -> String {
    let detail = match kind(reply) {
        b'E' | b'N' => field(reply, b'C'),
        b'D' => columns(reply).and_then(|row| *row.first()?).unwrap_or_default(),
        b'C' | b'Z' | b'S' => body(reply),
        _ => return char::from(kind(reply)).into(),
    };
    format!(
        "{}({})",
        char::from(kind(reply)),
        String::from_utf8_lossy(detail).trim_end_matches('\0')
    )
}
