//! A WAL sender's side of PostgreSQL's streaming replication protocol, as far as a WAL receiver uses it. Pure.

use pgwire::replies;
use types::{Lsn, Timeline};

/// A WAL receiver's command.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Command {
    Identify,
    History(Timeline),
    Start(Lsn, Timeline),
}

impl Command {
    /// The command in the body of a `Query` message.
    pub(super) fn parse(body: &[u8]) -> Option<Command> {
        let text = std::str::from_utf8(body).ok()?.strip_suffix('\0')?;
        let timeline = |text: &str| text.parse().ok().map(Timeline);
        Some(match text.split(' ').collect::<Vec<_>>()[..] {
            ["IDENTIFY_SYSTEM"] => Command::Identify,
            ["TIMELINE_HISTORY", number] => Command::History(timeline(number)?),
            ["START_REPLICATION", from, "TIMELINE", number] => {
                Command::Start(from.parse().ok()?, timeline(number)?)
            }
            _ => return None,
        })
    }
}

/// `CopyBothResponse`, which begins a stream.
pub(super) const STREAM_BEGINS: &[u8] = b"W\0\0\0\x07\0\0\0";
/// `CopyDone`, which ends it.
pub(super) const STREAM_ENDS: &[u8] = b"c\0\0\0\x04";

fn message(kind: u8, body: &[&[u8]]) -> Vec<u8> {
    let length = 4 + body.iter().map(|piece| piece.len()).sum::<usize>();
    let mut bytes = Vec::with_capacity(1 + length);
    bytes.push(kind);
    bytes.extend((length as u32).to_be_bytes());
    body.iter().for_each(|piece| bytes.extend_from_slice(piece));
    bytes
}

/// `XLogData`. `now` is in microseconds since the year 2000.
pub(super) fn wal(start: Lsn, end_of_log: Lsn, now: i64, bytes: &[u8]) -> Vec<u8> {
    let (start, end) = (start.0.to_be_bytes(), end_of_log.0.to_be_bytes());
    message(b'd', &[b"w", &start, &end, &now.to_be_bytes(), bytes])
}

/// A keepalive that asks for no reply.
pub(super) fn keepalive(end_of_log: Lsn, now: i64) -> Vec<u8> {
    message(b'd', &[b"k", &end_of_log.0.to_be_bytes(), &now.to_be_bytes(), &[0]])
}

/// What follows a stream that has reached the end of its timeline.
pub(super) fn next_timeline(timeline: Timeline, begins: Lsn) -> Vec<u8> {
    let mut reply = replies::result(&[vec![timeline.to_string(), begins.to_string()]]);
    // The command completes once more after its result set, before `ReadyForQuery`.
    let ready = reply.len() - 6;
    reply.splice(ready..ready, message(b'C', &[b"START_REPLICATION\0"]));
    reply
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_wal_receivers_commands_parse() {
        let parse = |text: &str| Command::parse(format!("{text}\0").as_bytes());
        assert_eq!(parse("IDENTIFY_SYSTEM"), Some(Command::Identify));
        assert_eq!(parse("TIMELINE_HISTORY 7"), Some(Command::History(Timeline(7))));
        let start = "START_REPLICATION 1/3000000 TIMELINE 2";
        assert_eq!(parse(start), Some(Command::Start(Lsn(0x1_0300_0000), Timeline(2))));
        for cut in 0..start.len() {
            assert_eq!(parse(&start[..cut]), None);
        }
        for other in
            ["BASE_BACKUP", "TIMELINE_HISTORY -1", "START_REPLICATION SLOT s 0/1 TIMELINE 2"]
        {
            assert_eq!(parse(other), None, "{other}");
        }
    }
}
