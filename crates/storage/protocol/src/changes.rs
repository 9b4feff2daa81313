//! Tells a reader which of a volume's segments on one node have changed since it last asked (rule V332). The node keeps
//! a [`Journal`], and the reader a [`Mirror`] for each node.

use std::collections::BTreeMap;

use types::{GroupId, History, SegmentId, VolumeId};
use wire::{Extension, SegmentReport};

/// When each of a node's segments last changed.
#[derive(Debug)]
pub struct Journal {
    /// Differs from that of the node's earlier processes.
    run: u64,
    revision: u64,
    volumes: BTreeMap<VolumeId, Entries>,
}

#[derive(Debug, Default)]
struct Entries {
    /// A reader from before this revision gets everything.
    since: u64,
    /// Each group's last change, and whether its segment is here.
    groups: BTreeMap<GroupId, (u64, bool)>,
    revisions: BTreeMap<u64, GroupId>,
    held: usize,
}

/// The groups for one answer. Their reports are read afterwards, so they are at least that new.
#[derive(Debug)]
pub struct Changed {
    run: u64,
    revision: u64,
    is_whole: bool,
    groups: Vec<GroupId>,
}

impl Journal {
    /// `run` is a random number.
    #[must_use]
    pub fn new(run: u64) -> Journal {
        Journal { run, revision: 0, volumes: BTreeMap::new() }
    }

    /// A segment has a new report, or has left the node.
    pub fn note(&mut self, segment: SegmentId, is_held: bool) {
        self.revision += 1;
        let first = || Entries { since: self.revision, ..Entries::default() };
        let entries = self.volumes.entry(segment.volume).or_insert_with(first);
        if let Some((old, was_held)) =
            entries.groups.insert(segment.group, (self.revision, is_held))
        {
            entries.revisions.remove(&old);
            entries.held -= usize::from(was_held);
        }
        entries.revisions.insert(self.revision, segment.group);
        entries.held += usize::from(is_held);
        if entries.held == 0 {
            self.volumes.remove(&segment.volume);
        }
    }

    /// What has changed since the answer with this run and revision.
    #[must_use]
    pub fn since(&self, volume: VolumeId, run: u64, revision: u64) -> Changed {
        let entries = self.volumes.get(&volume);
        let is_whole = run != self.run || entries.is_none_or(|entries| revision < entries.since);
        let first = if is_whole { 0 } else { revision.saturating_add(1) };
        let groups = entries.into_iter().flat_map(|entries| entries.revisions.range(first..));
        let groups = groups.map(|(_, group)| *group).collect();
        Changed { run: self.run, revision: self.revision, is_whole, groups }
    }
}

impl Changed {
    /// The answer, given each segment's present report.
    pub fn answer(self, report: impl Fn(GroupId) -> Option<SegmentReport>) -> Extension {
        let Changed { run, revision, is_whole, groups } = self;
        let (mut histories, mut reports, mut gone) =
            (Vec::<History>::new(), Vec::new(), Vec::new());
        for group in groups {
            let Some(mut report) = report(group) else {
                gone.push(group);
                continue;
            };
            let history = std::mem::take(&mut report.history);
            let at = histories.iter().position(|known| *known == history).unwrap_or_else(|| {
                histories.push(history);
                histories.len() - 1
            });
            reports.push((group, at as u32, report));
        }
        Extension::Changes { run, revision, is_whole, histories, reports, gone }
    }
}

/// One node's reports of one volume, as of its last answer.
#[derive(Debug, Default)]
pub struct Mirror {
    run: u64,
    revision: u64,
    reports: BTreeMap<GroupId, SegmentReport>,
}

impl Mirror {
    /// The next request.
    #[must_use]
    pub fn request(&self, volume: VolumeId) -> Extension {
        Extension::AskChanges { volume, run: self.run, revision: self.revision }
    }

    /// Takes its answer, and returns the groups that have changed. `None` for anything else, which changes nothing.
    pub fn apply(&mut self, answer: Extension) -> Option<Vec<GroupId>> {
        let Extension::Changes { run, revision, is_whole, histories, reports, mut gone } = answer
        else {
            return None;
        };
        let whole = |(group, at, report): (GroupId, u32, SegmentReport)| {
            Some((group, SegmentReport { history: histories.get(at as usize)?.clone(), ..report }))
        };
        let reports: Vec<_> = reports.into_iter().map(whole).collect::<Option<_>>()?;
        if is_whole {
            gone.extend(self.reports.keys());
        }
        gone.iter().for_each(|group| drop(self.reports.remove(group)));
        gone.extend(reports.iter().map(|(group, _)| *group));
        self.reports.extend(reports);
        (self.run, self.revision) = (run, revision);
        Some(gone)
    }

    /// The reports, by group.
    #[must_use]
    pub fn reports(&self) -> &BTreeMap<GroupId, SegmentReport> {
        &self.reports
    }
}

#[cfg(test)]
mod tests {
    use types::{Epoch, Lsn, MembershipEpoch, Span};

    use super::*;

    const VOLUME: VolumeId = VolumeId(1);

    fn report(scl: u64) -> SegmentReport {
        let start = types::EpochStart {
            epoch: Epoch(1 + scl % 3),
            begins: Lsn::ZERO,
            timeline: types::Timeline(1),
        };
        SegmentReport {
            scl: Lsn(scl),
            sealed: start.epoch,
            history: History::default().with(start),
            vdl: Span::ZERO,
            low_water: Lsn::ZERO,
            watermark: 0,
            membership: MembershipEpoch::FIRST,
            since: MembershipEpoch::FIRST,
            full: true,
        }
    }

    #[test]
    fn a_mirror_equals_its_node_after_every_answer_that_arrives() {
        let (mut journal, mut mirror) = (Journal::new(1), Mirror::default());
        let (mut held, mut random) = (BTreeMap::new(), 1_u64);
        for step in 2..20_000 {
            random = random.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
            let group = GroupId((random >> 40) as u32 % 4);
            let segment = SegmentId { volume: VOLUME, group };
            match (random >> 50) % 20 {
                0..6 => {
                    held.insert(group, report(step));
                    journal.note(segment, true);
                }
                6..12 => {
                    held.remove(&group);
                    journal.note(segment, false);
                }
                12 => journal.note(SegmentId { volume: VolumeId(2), group }, true),
                13 => {
                    journal = Journal::new(step);
                    held.remove(&group);
                    held.keys().for_each(|group| {
                        journal.note(SegmentId { group: *group, ..segment }, true)
                    });
                }
                _ => {
                    let (before, Mirror { run, revision, .. }) = (mirror.reports.clone(), &mirror);
                    let answer =
                        journal.since(VOLUME, *run, *revision).answer(|of| held.get(&of).cloned());
                    let changed = mirror.apply(answer).expect("an answer");
                    assert_eq!(mirror.reports, held);
                    let differs = |group: &GroupId| before.get(group) != held.get(group);
                    assert!((0..4).map(GroupId).filter(differs).all(|of| changed.contains(&of)));
                }
            }
        }
    }
}
