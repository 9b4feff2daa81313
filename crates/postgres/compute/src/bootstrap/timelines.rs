//! The volume's timelines as a standby must know them, from its epoch history. Pure.
//!
//! A timeline begins where the checkpoint ends that its epoch began with (rule D17), and exists for others
//! once that is durable. Those of epochs that wrote nothing exist only to be counted past (rule D18): they
//! are shown once a later one lives, or a standby would follow one of them and never come back.

use std::fmt::Write as _;

use pgwal::CheckPoint;
use pgwal::layout::record_start;
use types::{Epoch, EpochStart, History, Lsn, Timeline};

/// Size of a shutdown checkpoint's record: header, one data header, the struct.
const CHECKPOINT_RECORD_BYTES: usize = 24 + 2 + CheckPoint::SIZE;
/// History files of earlier timelines that are laid out: the server needs none of them, only standbys
/// that come from so far back do, and their sum grows with the square of the openings.
const HISTORIES_KEPT: usize = 32;

/// One switch from a timeline to the next.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Switch {
    /// The timeline that ended.
    pub from: Timeline,
    /// Where it ended.
    pub at: Lsn,
}

/// The timelines of a volume, from its epoch history.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Branches {
    /// Ends of the live timelines before the current one, oldest first.
    pub switches: Vec<Switch>,
    /// The timeline on which the durable point lies.
    pub current: Timeline,
    /// The timeline of the newest epoch.
    pub next: Timeline,
}

/// Reads the timelines out of a history whose last entry is the epoch being opened.
#[must_use]
pub fn branches(history: &History, segment_size: u32) -> Branches {
    let entries = history.entries();
    let next = entries.last().map_or(Timeline(1), |entry| entry.timeline);
    let mut switches = Vec::new();
    let mut current: Option<Timeline> = None;
    for entry in entries.iter().take(entries.len().saturating_sub(1)) {
        // An epoch is live when its first record is: the checkpoint, or after a re-attachment
        // (same timeline as before) simply the record after.
        let first = record_start(entry.begins, segment_size);
        if !history.is_live(entry.epoch, first) || current == Some(entry.timeline) {
            continue;
        }
        if let Some(from) = current {
            switches.push(Switch { from, at: checkpoint_end(entry.begins, segment_size) });
        }
        current = Some(entry.timeline);
    }
    Branches { switches, current: current.unwrap_or(Timeline(1)), next }
}

/// End of the checkpoint synthesized at a durable point: where the timeline before switched.
#[must_use]
pub fn checkpoint_end(begins: Lsn, segment_size: u32) -> Lsn {
    let start = record_start(begins, segment_size);
    let page = pgwal::layout::page_of(start).plus(pgwal::layout::WAL_PAGE_SIZE as u64);
    let room = page.bytes_since(start);
    let length = CHECKPOINT_RECORD_BYTES as u64;
    if length <= room {
        return start.plus(length).aligned();
    }
    record_start(page, segment_size).plus(length - room).aligned()
}

/// The history files that PostgreSQL must find: name and content.
#[must_use]
pub fn history_files(branches: &Branches, begins: Lsn, segment_size: u32) -> Vec<(String, String)> {
    let lines = |switches: &[Switch]| history_text(switches);
    let name = |timeline: u32| format!("{timeline:08X}.history");
    let mut files = Vec::new();
    let forgotten = branches.switches.len().saturating_sub(HISTORIES_KEPT);
    for (index, switch) in branches.switches.iter().enumerate().skip(forgotten.max(1)) {
        let before = branches.switches.get(..index).unwrap_or_default();
        files.push((name(switch.from.0), lines(before)));
    }
    if branches.current.0 > 1 {
        files.push((name(branches.current.0), lines(&branches.switches)));
    }
    // Timelines that were announced and never used: PostgreSQL must count past them.
    let mut dead = branches.switches.clone();
    let at = checkpoint_end(begins, segment_size);
    dead.push(Switch { from: branches.current, at });
    for timeline in branches.current.0 + 1..branches.next.0 {
        files.push((name(timeline), lines(&dead)));
    }
    files
}

/// See the module's description.
#[derive(Debug, Clone)]
pub struct Lineage {
    /// The epochs that have begun.
    history: History,
    segment_size: u32,
    branches: Branches,
}

impl Lineage {
    /// The timelines of a history, as far as `durable`.
    #[must_use]
    pub fn of(history: &History, segment_size: u32, durable: Lsn) -> Lineage {
        let begun = |entry: &&EpochStart| {
            entry.begins == Lsn::ZERO || checkpoint_end(entry.begins, segment_size) <= durable
        };
        let entries: Vec<EpochStart> =
            history.entries().iter().take_while(begun).copied().collect();
        let last =
            entries.last().map_or((Epoch(0), Timeline(1)), |last| (last.epoch, last.timeline));
        let history = History::new(entries).unwrap_or_default();
        // As if the next epoch were opened here.
        let (epoch, timeline) = (last.0.next(), last.1.next());
        let next = history.with(EpochStart { epoch, begins: durable, timeline });
        Lineage { history, segment_size, branches: branches(&next, segment_size) }
    }

    /// The newest timeline that lives.
    #[must_use]
    pub fn newest(&self) -> Timeline {
        self.branches.current
    }

    /// Where a living timeline begins and ends; the newest does not end.
    #[must_use]
    pub fn range(&self, timeline: Timeline) -> Option<(Lsn, Lsn)> {
        let switches = &self.branches.switches;
        let at = match switches.iter().position(|switch| switch.from == timeline) {
            Some(at) => at,
            None if timeline == self.branches.current => switches.len(),
            None => return None,
        };
        let begins = at.checked_sub(1).and_then(|before| switches.get(before));
        let ends = switches.get(at);
        Some((begins.map_or(Lsn::ZERO, |s| s.at), ends.map_or(Lsn::MAX, |s| s.at)))
    }

    /// The timeline of the record that starts here.
    #[must_use]
    pub fn at(&self, start: Lsn) -> Timeline {
        let ended = self.branches.switches.iter().find(|switch| start < switch.at);
        ended.map_or(self.branches.current, |switch| switch.from)
    }

    /// A timeline's history file; none for the first, and for one that is not yet to be followed.
    #[must_use]
    pub fn history_file(&self, timeline: Timeline) -> Option<String> {
        if timeline > self.branches.current {
            return None;
        }
        let entries = self.history.entries();
        // A secondary region has no epoch for a timeline that left nothing. It stands where the next one does.
        let at =
            entries.iter().position(|entry| entry.timeline >= timeline).filter(|at| *at > 0)?;
        let begins = entries.get(at)?.begins;
        // As it was when its epoch began, whether or not that has left anything.
        let then = branches(&History::new(entries.get(..=at)?.to_vec())?, self.segment_size);
        let end = Switch { from: then.current, at: checkpoint_end(begins, self.segment_size) };
        Some(history_text(then.switches.iter().chain([&end])))
    }
}

/// Lines of a history file.
fn history_text<'a>(switches: impl IntoIterator<Item = &'a Switch>) -> String {
    switches.into_iter().fold(String::new(), |mut text, switch| {
        writeln!(text, "{}\t{}\tvolume opened", switch.from.0, switch.at)
            .expect("writing to a String does not fail");
        text
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use pgwal::layout::SEGMENT_SIZE_DEFAULT as SEGMENT_SIZE;

    fn history(entries: &[(u64, u64, u32)]) -> History {
        let entries = entries.iter().map(|(epoch, begins, timeline)| EpochStart {
            epoch: Epoch(*epoch),
            begins: Lsn(*begins),
            timeline: Timeline(*timeline),
        });
        History::new(entries.collect()).expect("ordered")
    }

    fn end(at: u64) -> Lsn {
        checkpoint_end(Lsn(at), SEGMENT_SIZE)
    }

    #[test]
    fn a_timeline_is_followed_once_its_first_checkpoint_is_durable() {
        let history = history(&[(1, 0, 1), (2, 0x10_0028, 2), (3, 0x20_0028, 3)]);
        let before = Lineage::of(&history, SEGMENT_SIZE, Lsn(0x20_0028));
        assert_eq!((before.newest(), before.history_file(Timeline(3))), (Timeline(2), None));
        assert_eq!(before.range(Timeline(2)), Some((end(0x10_0028), Lsn::MAX)));
        let after = Lineage::of(&history, SEGMENT_SIZE, end(0x20_0028));
        assert_eq!(after.range(Timeline(2)), Some((end(0x10_0028), end(0x20_0028))));
        assert_eq!(after.range(Timeline(1)), Some((Lsn::ZERO, end(0x10_0028))));
        let expected =
            format!("1\t{}\tvolume opened\n2\t{}\tvolume opened\n", end(0x10_0028), end(0x20_0028));
        assert_eq!(after.history_file(Timeline(3)), Some(expected));
        assert_eq!(after.history_file(Timeline(1)), None);
        let at = |lsn: Lsn| after.at(lsn).0;
        assert_eq!((at(Lsn(0x10_0028)), at(end(0x10_0028)), at(end(0x20_0028))), (1, 2, 3));
    }

    #[test]
    fn a_timeline_that_left_nothing_is_shown_only_beside_a_later_one() {
        let entries = [(1, 0, 1), (2, 0x10_0028, 2), (3, 0x10_0028, 3)];
        let before = Lineage::of(&history(&entries), SEGMENT_SIZE, Lsn(0x10_0028));
        assert_eq!(before.history_file(Timeline(2)), None);
        let after = Lineage::of(&history(&entries), SEGMENT_SIZE, end(0x10_0028));
        assert_eq!(after.range(Timeline(2)), None);
        let text = format!("1\t{}\tvolume opened\n", end(0x10_0028));
        assert_eq!(after.history_file(Timeline(2)), Some(text.clone()));
        assert_eq!(after.history_file(Timeline(3)), Some(text.clone()));
        let mirrored = history(&[(1, 0, 1), (2, 0x10_0028, 3)]);
        let mirrored = Lineage::of(&mirrored, SEGMENT_SIZE, end(0x10_0028));
        assert_eq!(mirrored.history_file(Timeline(2)), Some(text));
    }
}
