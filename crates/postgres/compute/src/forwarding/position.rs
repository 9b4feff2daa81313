//! Asks the writer's relay how far its WAL is durable, for clients that are about to log in (`forward` F13).

use std::io;
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

use tls::Channel;
use types::Lsn;

use super::target::Relay;
use crate::relay::{allowlist, client};

const ANSWER_WITHIN: Duration = Duration::from_secs(2);
/// After a failure, logins go on without a position for this long.
const RETRY_AFTER: Duration = Duration::from_secs(10);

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
    client::connect(&relay.address, relay.volume.as_deref(), ANSWER_WITHIN)
}

fn ask(channel: Channel) -> io::Result<(Channel, u64)> {
    let rows = client::ask(&channel, allowlist::DURABLE)?;
    let position: Option<Lsn> = rows.first().and_then(|row| row.first()?.parse().ok());
    Ok((channel, position.ok_or(io::ErrorKind::InvalidData)?.0))
}
