//! Decides in which order to ask members, and which of their answers are final (rules B1 and B3).

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use anyhow::{Context as _, bail};
use bytes::Bytes;
use quorum::Quorum;
use registry::{Member, VolumeInfo, WithEngine};
use types::{Epoch, GroupId, Lsn, NodeId, PageKey, SegmentId, Span};
use volume::read::Reports;
use volume::read::log::{Fetched, HOLD_KEYS, LogRequest};
use wire::{Batch, BatchHeader, Extension, Message, Refusal, SegmentReport};

use super::cluster::Cluster;
use super::surveys::{Survey, Surveys};
use crate::format::chunk::Chunk;

/// What a node has said in one round of [`Reader::survey_all`].
#[derive(Clone, Copy)]
enum Heard {
    Changes,
    /// It is of an earlier release, and is asked for each group.
    Refusal,
    Nothing,
}

/// The answer to a request for log.
#[derive(Debug)]
pub enum Pulled {
    /// The group's batches, which are final up to this position.
    Batches(Vec<Batch>, Lsn),
    /// The members no longer retain it.
    Forgotten,
}

/// See the module's description.
#[derive(Debug)]
pub struct Reader<C> {
    /// Carries the requests.
    pub cluster: C,
    /// The volume, as last read.
    pub described: WithEngine<VolumeInfo>,
    /// The highest durable point heard of.
    pub durable: Span,
    /// The last epoch of the history under which it was heard.
    durable_epoch: Epoch,
    /// The highest watermark heard of, which covers the durable point.
    pub watermark: u64,
    /// Nodes that failed are asked last, the latest failure last of all.
    failed: BTreeMap<NodeId, u64>,
    failures: u64,
    surveys: Surveys,
}

impl<C: Cluster> Reader<C> {
    /// Reads the volume's description.
    pub fn new(mut cluster: C) -> anyhow::Result<Reader<C>> {
        Ok(Reader {
            described: cluster.describe()?,
            cluster,
            durable: Span::ZERO,
            durable_epoch: Epoch(0),
            watermark: 0,
            failed: BTreeMap::new(),
            failures: 0,
            surveys: Surveys::default(),
        })
    }

    /// Learns the volume's groups and members as they are now.
    pub fn refresh(&mut self) -> anyhow::Result<()> {
        let changed = self.cluster.refresh(&mut self.described)?;
        self.surveys.stale.extend(changed);
        Ok(())
    }

    /// The number of groups; they are numbered from zero.
    pub fn groups(&self) -> u32 {
        self.described.volume.groups.last().map_or(0, |group| group.id + 1)
    }

    fn segment(&self, group: GroupId) -> SegmentId {
        SegmentId { volume: self.described.volume.id, group }
    }

    fn note_failure(&mut self, node: NodeId) {
        self.failures += 1;
        self.failed.insert(node, self.failures);
        self.surveys.unwatch(node);
    }

    fn ask(&mut self, member: &Member, message: &Message) -> anyhow::Result<Message> {
        self.cluster.ask(member, message).inspect_err(|_| self.note_failure(member.node))
    }

    fn ask_report(
        &mut self,
        member: &Member,
        group: GroupId,
    ) -> anyhow::Result<Option<SegmentReport>> {
        match self.ask(member, &Message::AskStanding { segment: self.segment(group) })? {
            Message::Report { report, .. } => Ok(Some(report)),
            _ => Ok(None),
        }
    }

    /// What [`Reader::survey_all`] has found.
    #[doc(hidden)]
    pub fn surveys(&self) -> &Surveys {
        &self.surveys
    }

    /// As [`Reader::survey`] for every group, with one request to each node that is needed. It fails if any group does.
    #[doc(hidden)]
    pub fn survey_all(&mut self) -> anyhow::Result<()> {
        let volume = self.described.volume.id;
        let requests = self.surveys.begin(volume, (self.groups(), self.durable_epoch));
        let mut heard = self.ask_changes(&requests);
        let (mut again, mut outcome) = (BTreeSet::new(), Ok(()));
        while let Some(group) = self.surveys.stale.pop_first() {
            // Its segments are created first. The round after it is listed takes it up.
            if group.0 >= self.groups() {
                continue;
            }
            let survey = self.survey_by(group, |reader, member| {
                let node = member.node;
                if !heard.contains_key(&node) {
                    let request = (member.clone(), reader.surveys.request(node, volume));
                    heard.extend(reader.ask_changes(&[request]));
                }
                match *heard.get(&node)? {
                    Heard::Changes => reader.surveys.report(node, group),
                    Heard::Refusal => {
                        again.insert(group);
                        let report = reader.ask_report(member, group);
                        report.inspect_err(|_| _ = heard.insert(node, Heard::Nothing)).ok()?
                    }
                    Heard::Nothing => None,
                }
            });
            if survey.is_err() {
                again.insert(group);
            }
            self.surveys.set(group, survey.map_err(|error| outcome = Err(error)).ok());
        }
        self.surveys.end(again);
        outcome
    }

    fn ask_changes(&mut self, requests: &[(Member, Message)]) -> BTreeMap<NodeId, Heard> {
        let answers = self.cluster.ask_all(requests);
        let hear = |((member, _), answer): (&(Member, Message), anyhow::Result<Message>)| {
            let heard = match answer.map(|answer| self.surveys.hear(member, answer)) {
                Ok(true) => Heard::Changes,
                Ok(false) => Heard::Refusal,
                Err(_) => {
                    self.note_failure(member.node);
                    Heard::Nothing
                }
            };
            (member.node, heard)
        };
        requests.iter().zip(answers).map(hear).collect()
    }

    /// Asks a group's members how far they are, until three agree on a history that is recent enough.
    pub fn survey(&mut self, group: GroupId) -> anyhow::Result<Survey> {
        self.survey_by(group, |reader, member| reader.ask_report(member, group).ok()?)
    }

    fn survey_by(
        &mut self,
        group: GroupId,
        mut report_of: impl FnMut(&mut Self, &Member) -> Option<SegmentReport>,
    ) -> anyhow::Result<Survey> {
        let groups = &self.described.volume.groups;
        let at = groups.binary_search_by_key(&group.0, |info| info.id).ok();
        let at = at.with_context(|| format!("there is no group {group}"))?;
        let mut members = groups[at].members.clone();
        members.sort_by_key(|member| self.failed.get(&member.node).copied());
        let mut reports = Reports::default();
        for at in 0..members.len() {
            let Some(report) = report_of(self, &members[at]) else { continue };
            let epoch = report.history.last_epoch();
            // A group that was just added follows no history yet, and is empty.
            if epoch >= self.durable_epoch || epoch == Epoch(0) {
                reports.add(&members[at], report);
            }
            let Some(standing) = reports.standing() else { continue };
            self.watermark = self.watermark.max(standing.watermark);
            if standing.durable > self.durable.end {
                self.durable = standing.durable_record;
                self.durable_epoch = standing.history.last_epoch();
            }
            members.sort_by_key(|member| Some(&member.node) != standing.readers.last());
            let (history, complete) = (standing.history, standing.complete_to);
            return Ok(Survey { group, history, complete, members });
        }
        bail!("fewer than {} members of group {group} answer and are up to date", Quorum::Read)
    }

    /// The group's log after `after`.
    pub fn pull(&mut self, survey: &Survey, after: Lsn, bytes_max: u32) -> anyhow::Result<Pulled> {
        self.pull_by(survey, (after, bytes_max), &mut Self::ask)
    }

    /// The same with the batches as the member stores them, and the position up to which they are final. `None` if the
    /// members no longer retain them.
    pub(crate) fn pull_packed(
        &mut self,
        survey: &Survey,
        after: Lsn,
        bytes_max: u32,
    ) -> anyhow::Result<Option<(Vec<Bytes>, Lsn)>> {
        let mut encoded = Vec::new();
        let pulled = self.pull_by(survey, (after, bytes_max), &mut |reader, member, pull| {
            reader.ask_packed(member, pull, &mut encoded)
        })?;
        let Pulled::Batches(batches, upto) = pulled else { return Ok(None) };
        encoded.truncate(batches.len());
        Ok(Some((encoded, upto)))
    }

    /// The answer to a `Pull`. Its batches may lack their parts; `encoded` has them whole.
    fn ask_packed(
        &mut self,
        member: &Member,
        pull: &Message,
        encoded: &mut Vec<Bytes>,
    ) -> anyhow::Result<Message> {
        let Message::Pull { segment, history, after, bytes_max } = pull.clone() else {
            bail!("only log is sent packed");
        };
        let packed = Extension::PullPacked { segment, history, after, bytes_max };
        let answer = match self.ask(member, &packed.into())? {
            Message::Refused(Refusal::Version { .. }) => self.ask(member, pull)?,
            answer => answer,
        };
        match answer {
            Message::Chunk(bytes) => {
                let Extension::Packed { report, batches } = Extension::decode(bytes)? else {
                    bail!("unexpected reply to a log request");
                };
                *encoded = batches;
                let bare = |batch: &Bytes| {
                    BatchHeader::peek(batch).map(|(header, _)| Batch { header, parts: Vec::new() })
                };
                let batches = encoded.iter().map(bare).collect::<Result<_, _>>()?;
                Ok(Message::Fill { segment, report, batches })
            }
            Message::Fill { ref batches, .. } => {
                *encoded = batches.iter().map(Batch::encode).collect();
                Ok(answer)
            }
            refusal => Ok(refusal),
        }
    }

    fn pull_by(
        &mut self,
        survey: &Survey,
        (after, bytes_max): (Lsn, u32),
        ask: &mut impl FnMut(&mut Self, &Member, &Message) -> anyhow::Result<Message>,
    ) -> anyhow::Result<Pulled> {
        let request =
            LogRequest::new(self.segment(survey.group), &survey.history, after, bytes_max);
        let nodes = survey.members.iter().map(|member| member.node);
        let fetched = request.fetch(nodes, |node, message| {
            let member = survey.members.iter().find(|member| member.node == node);
            ask(self, member.context("it is not a member")?, message)
        })?;
        match fetched {
            Fetched::Batches(batches, report) => {
                // Under an older history, parts below the durable point may be ones that were truncated.
                let is_recent = report.history.last_epoch() >= self.durable_epoch;
                let durable = if is_recent { self.durable.end } else { report.vdl.end };
                Ok(Pulled::Batches(batches, durable.min(report.scl)))
            }
            Fetched::Forgotten => Ok(Pulled::Forgotten),
            Fetched::Nothing => bail!("group {} has no log after {after}", survey.group),
        }
    }

    /// About `bytes_max` of the group's pages from `from` on, as of a recent durable point.
    pub fn scan(&mut self, group: GroupId, from: PageKey, bytes_max: u32) -> anyhow::Result<Chunk> {
        self.scan_range(group, from..PageKey::MAX, bytes_max, None)
    }

    /// The same, but no further than the end of `keys`, and as of an `earlier` chunk's read point if one is given.
    pub(crate) fn scan_range(
        &mut self,
        group: GroupId,
        keys: Range<PageKey>,
        bytes_max: u32,
        earlier: Option<Lsn>,
    ) -> anyhow::Result<Chunk> {
        // The first survey finds a read point that the group still serves; the second, made after that point was
        // durable, finds a member that holds it.
        let read_point = match earlier {
            Some(read_point) => read_point,
            None => self.survey(group).map(|_| self.durable.end)?,
        };
        let survey = self.survey(group)?;
        let (segment, complete_to) = (self.segment(group), survey.complete.min(read_point));
        let from = keys.start;
        let (to, past) = if from < HOLD_KEYS.start && keys.end > HOLD_KEYS.start {
            (HOLD_KEYS.start, HOLD_KEYS.end.min(keys.end))
        } else {
            (keys.end, keys.end)
        };
        let message = Message::Scan { segment, read_point, complete_to, from, to, bytes_max };
        // Only this member is known to follow the right history; another may have as long a log that is stale.
        let member = survey.members.first().context("a group has members")?;
        match self.ask(member, &message)? {
            Message::Entries { entries, next } if next.is_none_or(|next| next > from) => {
                let pages = entries.into_iter().map(|(key, _, content)| (key, content)).collect();
                Ok(Chunk { group, from, to: next.unwrap_or(past), read_point, pages })
            }
            other => {
                self.note_failure(member.node);
                let node = member.node;
                match other {
                    Message::Refused(why) => bail!("{node} cannot scan group {group}: {why}"),
                    _ => bail!("{node} answered a scan of group {group} with something else"),
                }
            }
        }
    }
}
