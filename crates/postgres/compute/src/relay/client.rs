//! Asks a writer's relay the questions of [`super::allowlist`], over this process's own TLS credentials.

use std::io::{self, Read as _, Write as _};
use std::time::Duration;

use pgwire::frames::{Frames, columns, kind, message};
use tls::Channel;

use super::transport;

const MESSAGE_BYTES_MAX: usize = 4096;

/// Opens a session with the relay of an instance of `volume`.
pub(crate) fn connect(relay: &str, volume: Option<&str>, timeout: Duration) -> io::Result<Channel> {
    let channel = transport::connect(relay, volume)?;
    channel.socket().set_read_timeout(Some(timeout))?;
    exchange(&channel, &pgwire::startup::start(&[("user", "postgres")]))?;
    Ok(channel)
}

/// The rows that answer a question.
pub(crate) fn ask(channel: &Channel, question: &str) -> io::Result<Vec<Vec<String>>> {
    exchange(channel, &message(b'Q', &[question.as_bytes(), b"\0"]))
}

/// Sends a request, and returns the rows before `ReadyForQuery`.
fn exchange(mut channel: &Channel, request: &[u8]) -> io::Result<Vec<Vec<String>>> {
    channel.write_all(request)?;
    let (mut frames, mut buffer, mut rows) = (Frames::default(), [0; 512], Vec::new());
    loop {
        match frames.message(MESSAGE_BYTES_MAX).map_err(|_| io::ErrorKind::InvalidData)? {
            Some(reply) if kind(reply) == b'Z' => return Ok(rows),
            Some(reply) if kind(reply) == b'D' => {
                let fields = columns(reply).ok_or(io::ErrorKind::InvalidData)?.into_iter();
                let text = fields.map(|field| String::from_utf8_lossy(field.unwrap_or_default()));
                rows.push(text.map(String::from).collect());
            }
            Some(_) => {}
            None => match channel.read(&mut buffer)? {
                0 => return Err(io::ErrorKind::UnexpectedEof.into()),
                count => frames.push(&buffer[..count]),
            },
        }
    }
}
