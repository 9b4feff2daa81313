//! Counts commits for the metrics, by the GTID events in the server's writes to its binary log. Pure.

use mysql_seam::{Event, binlog_number};

/// A log's first event follows its magic number.
const FIRST_EVENT_AT: u64 = 4;
/// An event begins with a time (4 bytes), its kind (1), a server id (4) and its length (4).
const HEAD_BYTES: usize = 13;
/// The kinds that begin a transaction or a DDL statement: MariaDB's, and MySQL's plain, anonymous and tagged ones.
const GTID: u8 = 162;
const BEGINNINGS: [u8; 4] = [GTID, 33, 34, 42];

/// Follows the newest binary log.
#[derive(Default)]
pub struct Commits {
    handle: Option<u64>,
    /// Where the next event begins, and as much of its head as has been written.
    next: u64,
    head: Vec<u8>,
}

impl Commits {
    /// The commits that this event adds to the log.
    pub fn count(&mut self, event: Event<'_>) -> u64 {
        match event {
            Event::Open { handle, path, is_empty: true } if binlog_number(path).is_some() => {
                *self = Commits { handle: Some(handle), next: FIRST_EVENT_AT, head: Vec::new() };
            }
            Event::Open { handle, .. } if self.handle == Some(handle) => self.handle = None,
            Event::Write { handle, at, bytes } if self.handle == Some(handle) => {
                return self.scan(at, bytes);
            }
            _ => {}
        }
        0
    }

    fn scan(&mut self, at: u64, bytes: &[u8]) -> u64 {
        let mut commits = 0;
        while let Some(skip) = (self.next + self.head.len() as u64).checked_sub(at) {
            let missing = HEAD_BYTES - self.head.len();
            self.head.extend(bytes.iter().skip(skip as usize).take(missing));
            let Ok([_, _, _, _, kind, _, _, _, _, length @ ..]) =
                <[u8; HEAD_BYTES]>::try_from(&self.head[..])
            else {
                break;
            };
            commits += u64::from(BEGINNINGS.contains(&kind));
            self.next += u64::from(u32::from_le_bytes(length)).max(HEAD_BYTES as u64);
            self.head.clear();
        }
        commits
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn commits_are_counted_however_the_log_is_cut_into_writes() {
        let event = |kind: u8, length: u8| {
            let mut event = vec![GTID; length.into()];
            event[4] = kind;
            event[9..HEAD_BYTES].copy_from_slice(&[length, 0, 0, 0]);
            event
        };
        let events = [event(15, 80), event(GTID, 42), event(23, 200), event(GTID, 42)];
        let log = [b"\xfebin".to_vec(), events.concat()].concat();
        for step in 1..=log.len() {
            let mut commits = Commits::default();
            commits.count(Event::Open { handle: 7, path: b"binlog.000002", is_empty: true });
            commits.count(Event::Open { handle: 8, path: b"binlog.index", is_empty: true });
            let writes = log.chunks(step).zip((0..).step_by(step));
            let counts =
                writes.map(|(bytes, at)| commits.count(Event::Write { handle: 7, at, bytes }));
            assert_eq!(counts.sum::<u64>(), 2, "in writes of {step} bytes");
            assert_eq!(commits.count(Event::Write { handle: 7, at: 21, bytes: &[0] }), 0);
        }
    }
}
