//! Cuts one file of the binary log into groups of events: transactions, and statements that stand alone. Pure.

use std::collections::BTreeMap;

use super::clock;
use crate::events::{COMPRESSED_QUERY, HEADER_BYTES, KIND_AT, LENGTH_AT, QUERY, Query};

const MAGIC: &[u8] = b"\xfebin";
pub const FIRST_EVENT_AT: u32 = 4;
const SERVER_AT: usize = 5;
const END_AT: usize = 13;
const CHECKSUM_BYTES: usize = 4;
/// In the body of a format description, and of a GTID event.
const STARTED_AT: usize = 52;
const GTID_FLAGS_AT: usize = 12;
const DOMAIN_AT: usize = 8;
const STANDS_ALONE: u8 = 1;
const HAS_COMMIT_ID: u8 = 2;
const IS_TRANSACTIONAL: u8 = 4;
const MAY_RUN_EARLY: u8 = 8;
/// Among a query's settings if it has used the time zone, and that was the host's.
const HOST_TIME_ZONE: &[u8] = b"\x05\x06SYSTEM";

/// Kinds of events. The servers share those below 160, of which 33 to 42 are MySQL's alone, except for 38.
const STOP: u8 = 3;
const ROTATE: u8 = 4;
const FORMAT: u8 = 15;
const COMMIT: u8 = 16;
const INCIDENT: u8 = 26;
const EARLIER_GTIDS: u8 = 35;
const XA_PREPARE: u8 = 38;
const COMPRESSED_TRANSACTION: u8 = 40;
const TAGGED_GTID: u8 = 42;
const ANNOTATION: u8 = 160;
const CHECKPOINT: u8 = 161;
const GTID: u8 = 162;
const GTID_LIST: u8 = 163;

/// Transactions are joined up to this size.
const JOINED_BYTES_MAX: usize = 32 << 10;
/// Starting anew is faster than replaying more.
const GROUP_BYTES_MAX: usize = 32 << 20;
const NO_END: &str = "a transaction in the binary log has no end";
const HAS_INCIDENT: &str = "the binary log reports an incident";
pub const TOO_LARGE: &str = "a transaction is too large to replay";

#[derive(Debug, Default, PartialEq, Eq)]
pub struct Group {
    /// Without checksums. Empty for an event that only concerns the file.
    pub events: Vec<Vec<u8>>,
    /// The text of its statements.
    pub statements: Vec<Vec<u8>>,
    /// Why it cannot be replayed, whatever those say.
    pub obstacle: Option<&'static str>,
    /// Where it ends in the file.
    pub end: u64,
    bytes: usize,
    stands_alone: bool,
}

#[derive(Default)]
pub struct Splitter {
    /// An incomplete event, and where it begins.
    pending: Vec<u8>,
    at: u64,
    /// The file's format description, changed to fit the events of a [`Group`].
    pub format: Option<Vec<u8>>,
    checksum_bytes: usize,
    group: Option<Group>,
    /// Whether the server has gone on to another file.
    pub is_rotated: bool,
    /// The server and the number of each domain's last whole group, and of the group that is open.
    gtids: BTreeMap<u32, (u32, u64)>,
    open_gtid: Option<(u32, (u32, u64))>,
}

fn number(event: &[u8], at: usize) -> Option<u32> {
    Some(u32::from_le_bytes(*event.get(at..)?.first_chunk()?))
}

impl Splitter {
    /// The bytes taken so far.
    pub fn length(&self) -> u64 {
        self.at + self.pending.len() as u64
    }

    /// The GTID position after the whole groups so far.
    pub fn position(&self) -> String {
        let gtids = self
            .gtids
            .iter()
            .map(|(domain, (server, number))| format!("{domain}-{server}-{number}"));
        gtids.collect::<Vec<_>>().join(",")
    }

    pub fn is_in_large_group(&self) -> bool {
        self.pending.len() + self.group.as_ref().map_or(0, |group| group.bytes) > GROUP_BYTES_MAX
    }

    /// Takes the file's next bytes; returns the groups that they complete, or `None` if the file is malformed.
    pub fn take(&mut self, bytes: &[u8]) -> Option<Vec<Group>> {
        let mut pending = std::mem::take(&mut self.pending);
        pending.extend_from_slice(bytes);
        let (mut rest, mut groups) = (&pending[..], Vec::new());
        if self.at == 0 && rest.len() >= MAGIC.len() {
            rest = rest.strip_prefix(MAGIC)?;
            self.at = FIRST_EVENT_AT.into();
        }
        while let Some(event) =
            number(rest, LENGTH_AT).and_then(|length| rest.split_off(..length as usize))
        {
            self.at += event.len() as u64;
            // MariaDB 11.8 leaves out the position inside a transaction.
            number(event, END_AT).filter(|end| [0, self.at as u32].contains(end))?;
            if self.add(event)? {
                self.gtids.extend(self.open_gtid.take());
                groups.push(Group { end: self.at, ..self.group.take().unwrap_or_default() });
            }
        }
        pending.drain(..pending.len() - rest.len());
        self.pending = pending;
        Some(groups)
    }

    /// Returns whether the event ends a group.
    fn add(&mut self, whole: &[u8]) -> Option<bool> {
        let event = &whole[..whole.len().checked_sub(self.checksum_bytes)?];
        let (body, kind) = (event.get(HEADER_BYTES..)?, event[KIND_AT]);
        let group = match (kind, &mut self.group) {
            (FORMAT, None) => return self.describe(whole).map(|()| true),
            (GTID_LIST, None) => {
                // A count, then domain (4), server (4) and number (8). The last one of a domain is its newest.
                let count = number(body, 0)? & 0x0fff_ffff;
                for gtid in body[4..].as_chunks::<16>().0.iter().take(count as usize) {
                    let last = (number(gtid, 4)?, u64::from_le_bytes(*gtid.last_chunk()?));
                    self.gtids.insert(number(gtid, 0)?, last);
                }
                return Some(true);
            }
            (STOP | ROTATE | CHECKPOINT | EARLIER_GTIDS, None) => {
                self.is_rotated |= kind == ROTATE;
                return Some(true);
            }
            (ANNOTATION, _) => return Some(false),
            (GTID, open) => {
                let stands_alone = body.get(GTID_FLAGS_AT)? & STANDS_ALONE != 0;
                let last = (number(event, SERVER_AT)?, u64::from_le_bytes(*body.first_chunk()?));
                self.open_gtid = Some((number(body, DOMAIN_AT)?, last));
                let obstacle = open.is_some().then_some(NO_END);
                open.insert(Group { stands_alone, obstacle, ..Group::default() })
            }
            // In MySQL's log, only the first statement tells whether the group is a transaction.
            (_, open) if clock::GTID.contains(&kind) || kind == TAGGED_GTID => {
                let tagged = (kind == TAGGED_GTID).then_some("a transaction has a GTID with a tag");
                let obstacle = open.is_some().then_some(NO_END).or(tagged);
                open.insert(Group { stands_alone: true, obstacle, ..Group::default() })
            }
            (_, Some(group)) => group,
            (_, open) => {
                *open = Some(Group { obstacle: Some(HAS_INCIDENT), ..Group::default() });
                return Some(true);
            }
        };
        group.bytes += event.len();
        group.events.push(event.to_vec());
        if group.bytes > GROUP_BYTES_MAX {
            group.obstacle = Some(TOO_LARGE);
            group.events.clear();
        }
        match kind {
            QUERY => group.add_query(body),
            COMPRESSED_QUERY => {
                group.obstacle = Some("a statement in the binary log is compressed");
                Some(group.stands_alone)
            }
            COMPRESSED_TRANSACTION => {
                group.obstacle = Some("a transaction in the binary log is compressed");
                Some(true)
            }
            INCIDENT => {
                group.obstacle = Some(HAS_INCIDENT);
                Some(group.stands_alone)
            }
            _ => Some(matches!(kind, COMMIT | XA_PREPARE)),
        }
    }

    /// This event always ends with the number of the checksum algorithm, and room for a checksum.
    fn describe(&mut self, event: &[u8]) -> Option<()> {
        let mut format = event.to_vec();
        format.get_mut(HEADER_BYTES + STARTED_AT..)?.get_mut(..4)?.fill(0);
        format[END_AT..HEADER_BYTES].fill(0);
        let algorithm = std::mem::take(&mut format[event.len() - CHECKSUM_BYTES - 1]);
        self.checksum_bytes = if algorithm == 0 { 0 } else { CHECKSUM_BYTES };
        self.format = Some(format);
        Some(())
    }
}

impl Group {
    /// The GTID domain of a transaction that only changes InnoDB's rows.
    fn plain_domain(&self) -> Option<u32> {
        let (gtid, last) = self.events.first().zip(self.events.last())?;
        let is_plain = self.obstacle.is_none()
            && gtid[KIND_AT] == GTID
            && self.statements.is_empty()
            && last[KIND_AT] == COMMIT
            && gtid[HEADER_BYTES + GTID_FLAGS_AT] & IS_TRANSACTIONAL != 0;
        number(gtid, HEADER_BYTES + DOMAIN_AT).filter(|_| is_plain)
    }

    /// Makes one transaction of this and the next, with the next one's GTID. Returns whether it has taken that.
    pub fn join(&mut self, next: &mut Group) -> bool {
        let domain = self.plain_domain();
        if domain.is_none()
            || domain != next.plain_domain()
            || self.bytes + next.bytes > JOINED_BYTES_MAX
        {
            return false;
        }
        self.events.pop();
        self.events.extend(next.events.drain(1..));
        self.events[0] = next.events.remove(0);
        self.bytes += next.bytes;
        self.end = next.end;
        // What committed together with the last part may depend on the others.
        if let [flags, rest @ ..] = &mut self.events[0][HEADER_BYTES + GTID_FLAGS_AT..] {
            *flags &= !MAY_RUN_EARLY;
            if let Some(id) = rest.first_chunk_mut().filter(|_| *flags & HAS_COMMIT_ID != 0) {
                *id = (!self.end).to_le_bytes();
            }
        }
        true
    }

    fn add_query(&mut self, body: &[u8]) -> Option<bool> {
        let Query { has_failed, settings, text } = Query::parse(body)?;
        if has_failed {
            self.obstacle = Some("a statement failed halfway on the writer");
        }
        let has = |bytes: &[u8], part: &[u8]| {
            bytes.windows(part.len()).any(|found| found.eq_ignore_ascii_case(part))
        };
        if has(settings, HOST_TIME_ZONE) && has(text, b"ALTER") {
            self.obstacle = Some("an ALTER has used the time zone of the writer's host");
        }
        self.stands_alone &= text != b"BEGIN" && !text.starts_with(b"XA START ");
        self.statements.push(text.to_vec());
        Some(self.stands_alone || matches!(text, b"COMMIT" | b"ROLLBACK"))
    }
}

/// Gives an event of a group its place in another file.
pub fn place(event: &mut [u8], end: u32) {
    let length = event.len() as u32;
    event[LENGTH_AT..END_AT].copy_from_slice(&length.to_le_bytes());
    event[END_AT..][..4].copy_from_slice(&end.to_le_bytes());
}

/// The event with which a source begins: it names the file that follows.
pub fn announcement(name: &str) -> Vec<u8> {
    const IS_NOT_IN_A_FILE: u8 = 0x20;
    let position = u64::from(FIRST_EVENT_AT).to_le_bytes();
    let mut event = [&[0; HEADER_BYTES][..], &position, name.as_bytes()].concat();
    event[KIND_AT..][..2].copy_from_slice(&[ROTATE, 1]);
    event[HEADER_BYTES - 2] = IS_NOT_IN_A_FILE;
    place(&mut event, 0);
    event
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;

    use super::*;
    use crate::events::QUERY_HEAD_BYTES;

    /// A transaction, a statement, and the beginning of another transaction.
    fn file() -> Vec<u8> {
        file_with(b"", b"DROP TABLE t")
    }

    fn file_with(settings: &[u8], statement: &[u8]) -> Vec<u8> {
        let query =
            [&[0; QUERY_HEAD_BYTES - 2][..], &[settings.len() as u8, 0], settings, &[0], statement]
                .concat();
        let events: [(u8, &[u8]); 8] = [
            (FORMAT, &[1; 80]),
            (GTID, &[IS_TRANSACTIONAL; 19]),
            (ANNOTATION, b"x"),
            (23, &[7; 40]),
            (COMMIT, &[0; 8]),
            (GTID, &[STANDS_ALONE; 19]),
            (QUERY, &query),
            (GTID, &[0; 19]),
        ];
        file_of(&events)
    }

    fn file_of(events: &[(u8, &[u8])]) -> Vec<u8> {
        let mut file = MAGIC.to_vec();
        for &(kind, body) in events {
            let mut event = [&[kind; HEADER_BYTES], body, &[0xcc; CHECKSUM_BYTES]].concat();
            let end = file.len() + event.len();
            place(&mut event, end as u32);
            file.extend(event);
        }
        file
    }

    #[test]
    fn only_plain_transactions_of_one_domain_are_joined() {
        let group = |index| Splitter::default().take(&file()).expect("valid").remove(index);
        let (mut joined, mut elsewhere) = (group(1), group(1));
        elsewhere.events[0][HEADER_BYTES + DOMAIN_AT] += 1;
        assert!(!joined.join(&mut group(2)) && !joined.join(&mut elsewhere));
        assert!(joined.join(&mut group(1)));
        let kinds: Vec<_> = joined.events.iter().map(|event| event[KIND_AT]).collect();
        assert_eq!(kinds, [GTID, 23, 23, COMMIT]);
    }

    #[test]
    fn a_group_of_mysql_is_a_transaction_only_if_it_begins_one() {
        let [begin, xa_start, ddl] = [&b"BEGIN"[..], b"XA START X'78',X'',1", b"DROP TABLE t"]
            .map(|text| [&[0; QUERY_HEAD_BYTES + 1][..], text].concat());
        let (gtid, rows) = ((clock::GTID[1], &[0; 42][..]), (30, &[7; 40][..]));
        let groups: [&[(u8, &[u8])]; 6] = [
            &[(FORMAT, &[1; 80])],
            &[(EARLIER_GTIDS, &[0; 8])],
            &[gtid, (QUERY, &begin), (QUERY, &ddl), rows, (COMMIT, &[0; 8])],
            &[gtid, (QUERY, &ddl)],
            &[gtid, (QUERY, &xa_start), rows, (XA_PREPARE, &[0; 8])],
            &[gtid, (COMPRESSED_TRANSACTION, &[0; 8])],
        ];
        let found = Splitter::default().take(&file_of(&groups.concat())).expect("valid");
        let shapes: Vec<_> =
            found.iter().map(|group| (group.events.len(), group.obstacle.is_some())).collect();
        assert_eq!(shapes, [(0, false), (0, false), (5, false), (2, false), (4, false), (2, true)]);
    }

    #[test]
    fn an_alter_in_the_hosts_time_zone_is_not_replayed() {
        for (zone, is_replayed) in [(HOST_TIME_ZONE, false), (b"\x05\x06+01:00", true)] {
            let groups = Splitter::default()
                .take(&file_with(zone, b"alter table t modify a datetime"))
                .expect("valid");
            assert_eq!(groups[2].obstacle.is_none(), is_replayed);
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(39), ..ProptestConfig::default() })]

        #[test]
        fn only_whole_groups_come_out_however_the_file_is_cut(step in 1..400usize) {
            let (file, mut splitter) = (file(), Splitter::default());
            let groups: Vec<_> = file.chunks(step).flat_map(|bytes| splitter.take(bytes).expect("valid")).collect();
            prop_assert_eq!(groups.iter().map(|group| group.events.len()).collect::<Vec<_>>(), [0, 3, 2]);
            prop_assert_eq!(&groups[2].statements, &[b"DROP TABLE t"]);
            prop_assert_eq!(splitter.length(), file.len() as u64);
            let (server, ones) = (u32::from_le_bytes([GTID; 4]), u64::from_le_bytes([1; 8]));
            prop_assert_eq!(splitter.position(), format!("{}-{server}-{ones},{}-{server}-{}", ones as u32, 4 * ones as u32, 4 * ones));
        }

        #[test]
        fn damage_causes_no_panic(changes in proptest::collection::vec((0..file().len(), 0..30u8), 1..8)) {
            let mut file = file();
            changes.into_iter().for_each(|(at, byte)| file[at] = byte);
            let groups = Splitter::default().take(&file).unwrap_or_default();
            prop_assert!(groups.iter().flat_map(|group| &group.events).all(|event| event.len() >= HEADER_BYTES));
        }
    }
}
