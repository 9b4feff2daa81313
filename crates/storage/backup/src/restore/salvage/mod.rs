//! The last resort for a volume that cannot be opened: copies what its members still have into a new volume (rules
//! `salvage-changes-nothing` and `salvage-says-what-is-missing`).
//!
//! It needs no quorum, so it cannot always know that it has every commit. It writes pages and log as an eager restore
//! does, so the new volume may be on other nodes.
//!
//! Reading order: `copies` (what the members have), `chain` (where the log ends), this file.

mod chain;
mod copies;

use anyhow::ensure;
use bytes::Bytes;
use protocol::Record;
use registry::{Client, EngineVersion, VolumeInfo};
use types::{GroupId, Lsn, NodeId, PageKey, Span};
use wire::Change;

use self::chain::Chain;
use self::copies::Remains;
use super::Report;
use super::seed::party;
use super::target::{Filler, add_groups, create_empty, finish};
use crate::engine::Engine;
use crate::source::{Cluster, HOLD_KEYS, LiveCluster};
use crate::time::Time;

/// Log positions that a record of pages takes. These records lie below any that a database writes.
const STEP: u64 = 8;

/// What a salvage gets, and what it may lack.
#[derive(Debug)]
pub struct Findings {
    /// End of the last record that is salvaged.
    pub end: Lsn,
    /// When the last salvaged transaction committed, if the nodes' logs still have it.
    pub last_commit: Option<Time>,
    /// The highest position that any member knows to have been acknowledged.
    pub acknowledged: Lsn,
    /// The groups that have too few full copies to be sure of their last record.
    pub short_groups: Vec<ShortGroup>,
    /// Every group has four full copies, so the volume can be opened or cloned as usual.
    pub has_write_quorum: bool,
    /// The nodes that did not answer.
    pub unreachable: Vec<NodeId>,
}

/// A group with fewer than three full copies.
#[derive(Debug)]
pub struct ShortGroup {
    /// Its number.
    pub group: u32,
    /// Its members that answered and are full.
    pub full_copies: usize,
    /// All its records up to here were found.
    pub complete_to: Lsn,
    /// Whether it may lack changes from before the end that the other groups have.
    pub may_be_stale: bool,
}

impl Findings {
    /// Whether every acknowledged commit is certain to be salvaged.
    #[must_use]
    pub fn is_complete(&self) -> bool {
        self.short_groups.is_empty() && self.acknowledged <= self.end
    }

    /// Whether all pages are certain to be of one moment, as after a crash.
    #[must_use]
    pub fn is_consistent(&self) -> bool {
        self.short_groups.iter().all(|group| !group.may_be_stale)
    }
}

/// A volume's remains, examined and ready to be copied.
#[derive(Debug)]
pub struct Salvage {
    /// What the new volume will have.
    pub findings: Findings,
    source: VolumeInfo,
    version: EngineVersion,
    remains: Remains<LiveCluster>,
    chain: Chain,
}

impl Salvage {
    /// Asks the members of `source` what they have. Changes nothing.
    ///
    /// # Errors
    /// When no copy of the volume's catalog is left.
    pub fn examine(
        control: &Client,
        source: &VolumeInfo,
        engine: Engine,
        report: Report<'_>,
    ) -> anyhow::Result<Salvage> {
        let version = control.volume_with_engine(source.id)?.engine;
        let cluster = LiveCluster::new(control.clone(), party(source), source.id);
        let mut remains = Remains::survey(cluster, source, report)?;
        let (chain, findings) = examine(&mut remains, engine, report)?;
        Ok(Salvage { findings, source: source.clone(), version, remains, chain })
    }

    /// Creates volume `name`. `settings` are the pages of group 0 that [`Engine::restored_page`] changes.
    ///
    /// # Errors
    /// When the name is taken, no copy gives some page, or the cluster fails. The unfinished volume is deleted.
    pub fn create(
        &mut self,
        control: &Client,
        name: &str,
        hooks: (Engine, &[PageKey]),
        report: Report<'_>,
    ) -> anyhow::Result<VolumeInfo> {
        let sizes = (self.source.group_bytes, self.source.limit_bytes);
        let groups = u32::try_from(self.source.groups.len())?;
        let volume = create_empty(control, name, &self.version, sizes)?;
        let epoch = add_groups(control, &volume, groups, report).and_then(|volume| {
            let mut filler = Filler::open(control, &volume, Span::ZERO)?;
            let watermark = self.remains.watermark;
            let write = &mut |record| filler.write(record, watermark);
            copy(&mut self.remains, (&self.chain, self.findings.end), write, report)?;
            filler.detach(hooks, watermark, false)
        });
        finish(control, &volume, epoch)
    }
}

/// Reads the log that all groups still have, and finds where the new volume ends.
fn examine<C: Cluster>(
    remains: &mut Remains<C>,
    engine: Engine,
    report: Report<'_>,
) -> anyhow::Result<(Chain, Findings)> {
    let floor = remains.groups.iter().map(|group| group.floor).max().unwrap_or_default();
    let horizon = remains.groups.iter().map(|group| group.horizon).max().unwrap_or_default();
    let (mut chain, mut reached) = (Chain::new(floor), Vec::new());
    let count = remains.groups.len();
    for at in 0..count {
        report("reading the log", at as u64, count as u64)?;
        let (group, complete) = (remains.groups[at].id, remains.groups[at].complete);
        let mut end = floor.min(complete);
        while let Some(parts) = remains.parts_after(at, end)? {
            for part in parts {
                end = part.meta.span.end;
                chain.note(&part, (engine.commit_time)(&part.body));
                if end > complete {
                    chain.keep(group, part);
                }
            }
        }
        reached.push(end.max(complete));
    }
    let end = chain.end(horizon);
    let short = remains.groups.iter().zip(reached).filter(|(group, _)| !group.has_read_quorum());
    let short = short.map(|(group, reached)| ShortGroup {
        group: group.id.0,
        full_copies: group.full_copies(),
        complete_to: reached,
        may_be_stale: reached < end.unbroken_from,
    });
    let findings = Findings {
        end: end.lsn,
        last_commit: end.last_commit,
        acknowledged: remains.acknowledged,
        short_groups: short.collect(),
        has_write_quorum: remains.groups.iter().all(|group| quorum::can_write(group.full_copies())),
        unreachable: remains.unreachable.iter().copied().collect(),
    };
    Ok((chain, findings))
}

/// Hands `write` the records of the new volume: every group's pages, then the log that those pages lack.
fn copy<C: Cluster>(
    remains: &mut Remains<C>,
    (chain, end): (&Chain, Lsn),
    write: &mut dyn FnMut(Record) -> anyhow::Result<()>,
    report: Report<'_>,
) -> anyhow::Result<()> {
    let mut last = Span::ZERO;
    let mut append = |span: Option<Span>, parts| {
        let start = last.end.max(Lsn(STEP));
        let span = span.unwrap_or(Span { start, end: start.plus(STEP) });
        ensure!(last.end <= span.start, "the pages do not fit below LSN {}", span.start);
        let prev = std::mem::replace(&mut last, span).start;
        write(Record { span, prev, parts })
    };
    let count = remains.groups.len();
    for at in 0..count {
        let (group, read_point) = (remains.groups[at].id, remains.groups[at].complete.min(end));
        for keys in [PageKey::MIN..HOLD_KEYS.start, HOLD_KEYS.end..PageKey::MAX] {
            let mut next = (read_point > Lsn::ZERO).then_some(keys.start);
            while let Some(from) = next {
                report("copying groups", at as u64, count as u64)?;
                let (pages, rest) = remains.pages(at, from..keys.end, read_point)?;
                let changes: Vec<Change> =
                    pages.into_iter().map(|(key, _, page)| Change::Put(key, page)).collect();
                if !changes.is_empty() {
                    append(None, vec![(group, changes, Bytes::new())])?;
                }
                next = rest;
            }
        }
    }
    for (span, parts) in chain.kept(end) {
        append(Some(span), parts)?;
    }
    // The new volume's log must go on after every position that a page names.
    let start = end.aligned();
    append(
        Some(Span { start, end: start.plus(STEP) }),
        vec![(GroupId(0), Vec::new(), Bytes::new())],
    )
}

#[cfg(test)]
mod tests;
