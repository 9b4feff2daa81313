//! A session on PgBouncer's administration console.

use std::collections::BTreeMap;
use std::io::{Read as _, Write as _};
use std::net::Shutdown;
use std::os::linux::net::SocketAddrExt as _;
use std::os::unix::net::{SocketAddr, UnixStream};
use std::time::Duration;

use anyhow::{Context as _, anyhow, ensure};
use pgwire::frames::{Frames, body, columns, field, kind, message};
use pgwire::startup::start;

use super::files::Fixed;
use super::names::{CONSOLE_DATABASE, CONSOLE_USER};

/// PgBouncer has one thread, and a storm of TLS handshakes comes first.
const ANSWERS_WITHIN: Duration = Duration::from_secs(30);
const MESSAGE_BYTES_MAX: usize = 1 << 16;
/// What follows each column's name in a `RowDescription`.
const COLUMN_BYTES: usize = 19;

/// A row, by the names of its columns.
pub(super) type Row = BTreeMap<String, String>;

/// The rows, or what PgBouncer has complained of.
pub(super) type Answer = Result<Vec<Row>, String>;

pub(super) struct Console {
    socket: UnixStream,
    frames: Frames,
    password: String,
}

impl Console {
    pub fn connect(fixed: &Fixed) -> anyhow::Result<Console> {
        let address = SocketAddr::from_abstract_name(format!(
            "{}/.s.PGSQL.{}",
            fixed.sockets,
            fixed.listen.port()
        ))?;
        let socket = UnixStream::connect_addr(&address)?;
        socket.set_read_timeout(Some(ANSWERS_WITHIN))?;
        let mut console =
            Console { socket, frames: Frames::default(), password: fixed.console_password.clone() };
        console
            .exchange(&start(&[("user", CONSOLE_USER), ("database", CONSOLE_DATABASE)]))?
            .map_err(anyhow::Error::msg)?;
        Ok(console)
    }

    /// A notice counts as an error: it is how PgBouncer says that a setting was not applied.
    pub fn run(&mut self, command: &str) -> anyhow::Result<Vec<Row>> {
        self.attempt(command)?
            .map_err(anyhow::Error::msg)
            .with_context(|| format!("PgBouncer's {command}"))
    }

    /// Fails only if the answer does not arrive. That ends the session, which would take the late answer for the next.
    pub fn attempt(&mut self, command: &str) -> anyhow::Result<Answer> {
        let answer = self.exchange(&message(b'Q', &[command.as_bytes(), b"\0"]));
        if answer.is_err() {
            self.socket.shutdown(Shutdown::Both).ok(); // PgBouncer may have closed it
        }
        answer.with_context(|| format!("PgBouncer's {command}"))
    }

    fn exchange(&mut self, request: &[u8]) -> anyhow::Result<Answer> {
        self.socket.write_all(request)?;
        let (mut names, mut rows, mut buffer) = (Vec::new(), Vec::new(), [0; 4096]);
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        let mut complaint: Option<String> = None;
        loop {
            let Some(reply) = self
                .frames
                .message(MESSAGE_BYTES_MAX)
                .map_err(|_| anyhow!("a message is too long"))?
            else {
                let count = self.socket.read(&mut buffer)?;
                ensure!(
                    count > 0,
                    "{}",
                    complaint.as_deref().unwrap_or("the connection was closed")
                );
                self.frames.push(&buffer[..count]);
                continue;
            };
            match kind(reply) {
                b'Z' => return Ok(complaint.map_or(Ok(rows), Err)),
                b'E' | b'N' => complaint = Some(text(field(reply, b'M'))),
                b'R' if body(reply) == [0, 0, 0, 3] => {
                    self.socket.write_all(&message(b'p', &[self.password.as_bytes(), b"\0"]))?;
                }
                b'T' => {
                    let mut rest = body(reply).get(2..).unwrap_or_default();
                    while let Some(end) = rest.iter().position(|byte| *byte == 0) {
                        names.push(text(&rest[..end]));
                        rest = rest.get(end + COLUMN_BYTES..).unwrap_or_default();
                    }
                }
                b'D' => {
                    let values = columns(reply)
                        .into_iter()
                        .flatten()
                        .map(|value| text(value.unwrap_or_default()));
                    rows.push(names.iter().cloned().zip(values).collect());
                }
                _ => {}
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_late_answer_is_not_taken_for_the_next() -> anyhow::Result<()> {
        let (socket, mut bouncer) = UnixStream::pair()?;
        socket.set_nonblocking(true)?;
        let mut console = Console { socket, frames: Frames::default(), password: String::new() };
        assert!(console.attempt("RELOAD").is_err());
        bouncer.write_all(&message(b'Z', &[b"I"])).ok();
        assert!(console.run("SHOW POOLS").is_err());
        Ok(())
    }
}
