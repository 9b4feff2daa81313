//! Asks the writer's relay how far its WAL is durable, for clients that are about to log in (`forward` F13).

use std::io::{self, Read as _, Write as _};
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

use pgwire::frames::{Frames, columns, kind, message};
use tls::Channel;
use types::Lsn;

use super::target::Relay;
use crate::relay::{allowlist, transport};

const ANSWER_WITHIN: Duration = Duration::from_secs(2);
/// After a failure, logins go on without a position for this long.
const RETRY_AFTER: Duration = Duration::from_secs(10);
const MESSAGE_BYTES_MAX: usize = 4096;

#[derive(Default)]
struct Last {
    connection: Option<(Relay, Channel)>,
    /// When the last question was sent, and its answer.
    answer: Option<(Instant, u64)>,
    failure: Option<(Relay, Instant)>,
}

/// One connection, and one question at a time, for all clients.
#[derive(Default)]
pub(super) struct WriterPosition(Mutex<Last>);

impl WriterPosition {
    pub fn get(&self, relay: Relay) -> Option<u64> {
        let arrived = Instant::now();
        let mut last = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some((_, position)) = last.answer.filter(|(asked, _)| *asked >= arrived) {
            return Some(position);
        }
        if last
            .failure
            .as_ref()
            .is_some_and(|(at, when)| *at == relay && when.elapsed() < RETRY_AFTER)
        {
            return None;
        }
        let asked = Instant::now();
        let open = last.connection.take().filter(|(to, _)| *to == relay);
        let answered = open.and_then(|(_, channel)| ask(channel).ok());
        match answered.map_or_else(|| connect(&relay).and_then(ask), Ok) {
            Ok((channel, position)) => {
                (last.connection, last.answer) = (Some((relay, channel)), Some((asked, position)));
                Some(position)
            }
            Err(error) => {
                tracing::debug!(%error, relay = relay.address, "cannot read the writer's position");
                last.failure = Some((relay, Instant::now()));
                None
            }
        }
    }
}

fn connect(relay: &Relay) -> io::Result<Channel> {
    let channel = transport::connect(&relay.address, relay.volume.as_deref())?;
    channel.socket().set_read_timeout(Some(ANSWER_WITHIN))?;
    exchange(&channel, &pgwire::startup::start(&[("user", "postgres")]))?;
    Ok(channel)
}

fn ask(channel: Channel) -> io::Result<(Channel, u64)> {
    let row = exchange(&channel, &message(b'Q', &[allowlist::DURABLE.as_bytes(), b"\0"]))?;
    let text = columns(&row).and_then(|row| std::str::from_utf8((*row.first()?)?).ok());
    let position: Lsn =
        text.and_then(|text| text.parse().ok()).ok_or(io::ErrorKind::InvalidData)?;
    Ok((channel, position.0))
}

/// Sends a request, and returns the last row before `ReadyForQuery`.
fn exchange(mut channel: &Channel, request: &[u8]) -> io::Result<Vec<u8>> {
    channel.write_all(request)?;
    let (mut frames, mut buffer, mut row) = (Frames::default(), [0; 512], Vec::new());
    loop {
        match frames.message(MESSAGE_BYTES_MAX).map_err(|_| io::ErrorKind::InvalidData)? {
            Some(reply) if kind(reply) == b'Z' => return Ok(row),
            Some(reply) if kind(reply) == b'D' => row = reply.to_vec(),
            Some(_) => {}
            None => match channel.read(&mut buffer)? {
                0 => return Err(io::ErrorKind::UnexpectedEof.into()),
                count => frames.push(&buffer[..count]),
            },
        }
    }
}
