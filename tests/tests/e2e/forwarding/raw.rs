//! A client that sends exactly the messages it is given, and describes the replies in words.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;

use anyhow::{Result, anyhow, ensure};
use pgwire::frames::{Frames, body, columns, field, kind, message, string};
use tests::cluster::PATIENCE;

pub fn query(sql: &str) -> Vec<u8> {
    message(b'Q', &[sql.as_bytes(), b"\0"])
}

pub fn parse(name: &str, sql: &str) -> Vec<u8> {
    message(b'P', &[name.as_bytes(), b"\0", sql.as_bytes(), &[0; 3]])
}

/// `Bind` to the unnamed portal, perhaps with a binary `int4`, then `Describe`, and `Execute` with a row limit.
pub fn execute(name: &str, parameter: Option<i32>, rows: u32) -> Vec<u8> {
    let binary =
        |value: i32| [[0, 1, 0, 1, 0, 1, 0, 0, 0, 4].as_slice(), &value.to_be_bytes()].concat();
    let parameters = parameter.map_or(vec![0; 4], binary);
    let bind = message(b'B', &[b"\0", name.as_bytes(), b"\0", &parameters, &[0; 2]]);
    [bind, message(b'D', &[b"P\0"]), message(b'E', &[b"\0", &rows.to_be_bytes()])].concat()
}

pub fn sync() -> Vec<u8> {
    message(b'S', &[])
}

pub struct Raw {
    socket: TcpStream,
    frames: Frames,
    /// From `BackendKeyData`.
    pub pid: i32,
}

impl Raw {
    pub fn connect(port: u16, options: &[(&str, &str)]) -> Result<Raw> {
        let socket = TcpStream::connect(("127.0.0.1", port))?;
        socket.set_read_timeout(Some(PATIENCE)).and(socket.set_nodelay(true))?;
        let mut raw = Raw { socket, frames: Frames::default(), pid: 0 };
        let replies = raw.exchange(&pgwire::startup::start(options), 1)?;
        ensure!(replies.ends_with("Z(I)"), "cannot log in: {replies}");
        Ok(raw)
    }

    /// Sends bytes, and returns the replies up to the `count`th `ReadyForQuery`, or to the end of the connection.
    pub fn exchange(&mut self, bytes: &[u8], count: usize) -> Result<String> {
        self.exchange_until(bytes, b'Z', count)
    }

    /// The same for replies of another kind.
    pub fn exchange_until(&mut self, bytes: &[u8], last: u8, mut count: usize) -> Result<String> {
        self.socket.write_all(bytes)?;
        let (mut replies, mut buffer) = (Vec::new(), [0; 8192]);
        while count > 0 {
            let Some(reply) = self.frames.message(usize::MAX).map_err(|bad| anyhow!("{bad:?}"))?
            else {
                match self.socket.read(&mut buffer) {
                    Ok(0) => break,
                    Ok(read) => self.frames.push(&buffer[..read]),
                    Err(error) => return Err(anyhow!("{error} after {replies:?}")),
                }
                continue;
            };
            count -= usize::from(kind(reply) == last);
            if let (b'K', Some(pid)) = (kind(reply), body(reply).first_chunk()) {
                self.pid = i32::from_be_bytes(*pid);
            }
            replies.push(describe(reply));
        }
        Ok(replies.join(" "))
    }

    /// The rows of a request, or its SQLSTATE after `!`.
    pub fn rows(&mut self, request: &[u8]) -> Result<String> {
        let replies = self.exchange(request, 1)?;
        let inside = |start: &str| -> Vec<&str> {
            replies.split(start).skip(1).filter_map(|rest| rest.split(')').next()).collect()
        };
        Ok(inside("E(").first().map_or_else(|| inside("D(").join(" "), |code| format!("!{code}")))
    }

    /// Runs each query, and compares its [`Raw::rows`].
    pub fn script(&mut self, steps: &[(&str, &str)]) -> Result<()> {
        for (sql, wanted) in steps {
            let got = self.rows(&query(sql))?;
            ensure!(got == *wanted, "`{sql}`: got `{got}`, not `{wanted}`");
        }
        Ok(())
    }
}

/// A reply's type, with what must be the same on every server.
fn describe(reply: &[u8]) -> String {
    let text = |bytes| String::from_utf8_lossy(bytes).trim_end_matches('\0').replace('\0', "=");
    let detail = match kind(reply) {
        b'E' | b'N' => text(field(reply, b'C')),
        b'D' => {
            let row = columns(reply).unwrap_or_default().into_iter();
            row.map(|value| value.map_or("null".to_owned(), text)).collect::<Vec<_>>().join(",")
        }
        b'T' => {
            let (mut rest, mut all) = (&body(reply)[2..], Vec::new());
            while !rest.is_empty() {
                let name = string(rest, 0);
                all.push(format!("{}:{:?}", text(name), &rest[name.len() + 9..][..2]));
                rest = &rest[name.len() + 19..];
            }
            all.join(",")
        }
        b'C' | b'Z' | b'S' => text(body(reply)),
        other => return char::from(other).into(),
    };
    format!("{}({detail})", char::from(kind(reply)))
}
