//! Which relations are suspects after which records.

use bytes::Bytes;
use pgwal::CheckPoint;
use pgwal::layout::op::{dbase, smgr, xact, xact_flags};
use types::{GroupId, Lsn, Span};

use super::*;
use crate::ingest::split::Router;
use crate::ingest::xids::Xids;

const HERE: Directory = (1663, 5);

fn bytes(words: &[u32]) -> Vec<u8> {
    words.iter().flat_map(|word| word.to_le_bytes()).collect()
}

fn files(numbers: &[u32]) -> Vec<u8> {
    numbers.iter().flat_map(|number| bytes(&[HERE.0, HERE.1, *number])).collect()
}

fn prepared_state(xid: u32, at_commit: &[u32], at_abort: &[u32]) -> Vec<u8> {
    let counts = [1, at_commit.len() as u32, at_abort.len() as u32];
    let mut state = [bytes(&[0, 0, xid, 5, 0, 0, 10]), bytes(&counts), vec![0; 32]].concat();
    state[54] = 2;
    for part in [b"g\0".to_vec(), bytes(&[xid + 1]), files(at_commit), files(at_abort)] {
        state.extend(part);
        state.resize(state.len().next_multiple_of(8), 0);
    }
    state
}

struct Log(Router);

impl Log {
    /// A volume with the relations 100 and 101.
    fn new() -> Log {
        let (mut catalog, draft) = (Catalog::new(1 << 30, [GroupId(0)]), &mut Draft::new());
        catalog.create_database(draft, HERE.0, HERE.1);
        for number in [100, 101] {
            catalog.create_fork(draft, at(HERE, number), Fork::Main);
        }
        Orphans::settle_all(&mut catalog, draft);
        Log(Router::new(catalog, Xids::new(700), false))
    }

    fn write(&mut self, xid: u32, (rmid, info): (u8, u8), main: Vec<u8>) {
        let draft = pgwal::Draft { xid, rmid, info, main: main.into(), ..pgwal::Draft::default() };
        let span = Span { start: Lsn(0x100), end: Lsn(0x200) };
        let record = Record::parse(span, draft.encode(Lsn(8)).expect("short")).expect("valid");
        self.0.route(&record).expect("known");
    }

    fn create(&mut self, xid: u32, number: u32, fork: Fork) {
        self.write(xid, (rm::SMGR, smgr::CREATE), bytes(&[HERE.0, HERE.1, number, fork as u32]));
    }

    fn end(&mut self, kind: u8, xid: u32, children: &[u32], dropped: &[u32]) {
        let info = xact_flags::HAS_SUBXACTS | xact_flags::HAS_RELFILENODES;
        let (front, count) = (bytes(&[0, 0, info, children.len() as u32]), dropped.len() as u32);
        let main = [front, bytes(children), bytes(&[count]), files(dropped)].concat();
        self.write(xid, (rm::XACT, kind | xact_flags::HAS_INFO), main);
    }

    /// Only the catalog outlives a daemon.
    fn restart_daemon(&mut self) {
        self.0 = Router::new(self.0.catalog.clone(), Xids::new(700), false);
    }

    /// The suspects after a crash, if the directory is one.
    fn crash(&mut self) -> Option<Vec<u32>> {
        self.restart_daemon();
        let checkpoint = CheckPoint { next_xid: 900, ..CheckPoint::default() };
        self.write(0, (rm::XLOG, xlog::CHECKPOINT_SHUTDOWN), checkpoint.encode().to_vec());
        Some(self.0.riders.running.orphans.suspects().get(&HERE)?.iter().copied().collect())
    }

    fn confirm(&mut self, unused: &[u32]) -> Vec<u32> {
        let (orphans, existing) = self.0.riders.orphans_in(&self.0.catalog);
        let found = orphans.confirm(existing, HERE, unused);
        self.write(0, (rm::XLOG, xlog::NOOP), Vec::new());
        found.iter().map(|rel| rel.relation).collect()
    }
}

#[test]
fn transactions_that_have_ended_leave_no_suspect() {
    let mut log = Log::new();
    log.create(700, 200, Fork::Main);
    log.create(700, 200, Fork::Vm);
    log.create(701, 201, Fork::Init);
    log.create(702, 202, Fork::Main);
    log.end(xact::ABORT, 702, &[], &[202]);
    log.create(0, 203, Fork::Main);
    log.write(700, (rm::STANDBY, standby::LOCK), bytes(&[1, 700, HERE.1, 203]));
    log.create(700, 204, Fork::Main);
    log.end(xact::COMMIT, 700, &[701], &[100, 204]);
    assert_eq!(log.crash(), None);
}

#[test]
fn an_orphan_is_confirmed_once_and_stays_a_suspect_until_it_is_dropped() {
    let mut log = Log::new();
    log.create(700, 200, Fork::Main);
    assert_eq!(log.crash(), Some(vec![100, 101, 200]));
    assert_eq!(log.confirm(&[200]), [200]);
    assert!(log.confirm(&[200]).is_empty());
    assert_eq!(log.crash(), Some(vec![100, 101, 200]));
    assert_eq!(log.confirm(&[200]), [200]);
    log.end(xact::COMMIT, 901, &[], &[200]);
    assert_eq!(log.crash(), None);
}

#[test]
fn what_was_created_dropped_or_renumbered_since_the_start_is_never_confirmed() {
    let mut log = Log::new();
    for number in [200, 50_000] {
        log.create(700, number, Fork::Main);
    }
    log.crash();
    log.create(901, 300, Fork::Main);
    log.end(xact::COMMIT, 902, &[], &[100, 101]);
    log.create(901, 101, Fork::Main);
    log.write(0, (rm::XLOG, xlog::NEXTOID), bytes(&[50_001]));
    assert_eq!(log.confirm(&[100, 101, 200, 300, 50_000]), [200]);
    log.end(xact::COMMIT, 901, &[], &[200]);
    assert_eq!(log.crash(), Some(vec![101, 300, 50_000]));
}

#[test]
fn prepared_and_mapped_relations_are_no_suspects() {
    let mut log = Log::new();
    for (xid, number) in [(700, 200), (701, 201), (710, 202), (720, 203)] {
        log.create(xid, number, Fork::Main);
    }
    log.write(700, (rm::XACT, xact::PREPARE), prepared_state(700, &[101], &[200, 201]));
    // The crash comes between the map's change and the commit, so the old file is the orphan.
    let map = Bytes::from(bytes(&[0x59_2717, 1, 1259, 202, 1, 100]));
    log.0.catalog.put_map(&mut Draft::new(), HERE.0, HERE.1, map);
    assert_eq!(log.crash(), Some(vec![100, 203]));

    log.0.catalog.put_prepared(&mut Draft::new(), 730, Bytes::from_static(b"damaged"));
    assert_eq!(log.crash(), None);
}

#[test]
fn whatever_the_digests_have_missed_is_checked_once() {
    let changes: [fn(&mut Log); 3] = [
        // By a release that keeps none.
        |log| log.0.catalog.create_fork(&mut Draft::new(), at(HERE, 200), Fork::Main),
        |log| log.0.catalog.put_file(&mut Draft::new(), key(HERE).0, Bytes::new()),
        |log| {
            log.create(700, 200, Fork::Main);
            log.restart_daemon();
            log.end(xact::COMMIT, 700, &[], &[]);
        },
    ];
    for change in changes {
        let mut log = Log::new();
        change(&mut log);
        assert!(log.crash().is_some());
        assert!(log.confirm(&[]).is_empty());
        assert_eq!(log.crash(), None);
    }
}

#[test]
fn relations_that_a_large_commit_has_left_are_suspects() {
    let mut log = Log::new();
    let numbers: Vec<u32> = (1000..133_000).collect();
    for number in &numbers {
        log.0.catalog.create_fork(&mut Draft::new(), at(HERE, *number), Fork::Main);
    }
    Orphans::settle_all(&mut log.0.catalog, &mut Draft::new());
    log.restart_daemon();
    log.end(xact::COMMIT, 700, &[], &numbers);
    assert!(log.crash().is_some_and(|suspects| suspects.contains(&132_999)));
}

#[test]
fn a_database_is_a_suspect_until_its_creation_commits() {
    for is_committed in [false, true] {
        let mut log = Log::new();
        log.write(700, (rm::DBASE, dbase::CREATE_WAL_LOG), bytes(&[16_400, 1663]));
        if is_committed {
            log.end(xact::COMMIT, 700, &[], &[]);
        }
        assert_eq!(log.crash(), None);
        assert_eq!(
            log.0.riders.running.orphans.suspects().contains_key(&(1663, 16_400)),
            !is_committed
        );
    }
}

#[test]
fn damaged_states_and_maps_are_refused_without_a_panic() {
    let state = prepared_state(700, &[1, 2, 3], &[4, 5]);
    assert_eq!(named_relations(&state), Some([1, 2, 3, 4, 5].map(|n| at(HERE, n)).to_vec()));
    for length in 0..state.len() {
        assert_eq!(named_relations(&state[..length]), None);
        let mut damaged = state.clone();
        damaged[length] = 0xff;
        assert!(named_relations(&damaged).is_none_or(|named| named.len() <= state.len() / 12));
        assert!(mapped_numbers(&damaged[length..]).is_none_or(|map| map.len() <= state.len() / 8));
    }
}
