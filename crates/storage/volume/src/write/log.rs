//! The volume's log as its writer sees it: records in, six links out, acknowledgements back.
//!
//! The shell round `protocol::Writer`: it carries batches to sockets, tells the writer what nodes
//! answer, adopts nodes that come back, and keeps the shared view up to date. It is used by the
//! hot loop and by the import, and knows neither PostgreSQL nor its board.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use protocol::{GroupSetup, Held, Opened, Writer, WriterState};
use registry::{Filled, GroupInfo};
use smallvec::SmallVec;
use types::{Epoch, GroupId, History, Lsn, Members, MembershipEpoch, NodeId, Span};
use wire::{BatchHeader, Message, Refusal};

use crate::connections::{LinkEvent, Links};
use crate::lease::{Silence, Witnesses, confirmed_by_nodes};
use crate::membership::members;
use crate::metrics::LogMetrics;
use crate::state::{GroupView, VolumeState};
use crate::write::low_water::LowWater;
use crate::write::pace::Requests;
use crate::write::slow_nodes::Suspicion;

/// Quiet time after which the nodes are told the durable point.
const ANNOUNCE_AFTER: Duration = Duration::from_millis(100);
/// The same for a log that is read from the nodes as it is written.
const ANNOUNCE_TAILED_AFTER: Duration = Duration::from_millis(5);
/// Longest sleep.
const IDLE: Duration = JUDGE_EVERY;
/// Between two attempts to make a member follow this epoch.
const ADOPT_EVERY: Duration = Duration::from_millis(200);
/// The same after a member has said that it lacks only the history, as those of a new group do.
const ADOPT_NEW_AFTER: Duration = Duration::from_millis(10);
/// Bytes that may wait for a node's socket: beyond, it gets nothing more until it has taken some (D28).
const QUEUED_BYTES_MAX: usize = 4 << 20;
/// Between two looks at how quickly the nodes acknowledge.
const JUDGE_EVERY: Duration = Duration::from_millis(250);
/// A node that said nothing for so long is asked, whether or not anything is written; a suspect one
/// at every look.
const ASK_AFTER: Duration = Duration::from_millis(250);
/// While nodes answer every question, none was last heard longer ago than this.
const HEARD_WITHIN: Duration = Duration::from_millis(600);
/// While no write quorum answers, a connection that has been silent for so long is closed (rule D332).
const SILENT_MAX: Duration = Duration::from_secs(10);
/// Between two steps of the low-water mark.
const MARK_EVERY: Duration = Duration::from_millis(100);
/// Between two updates of the metrics and of what heartbeats report.
const REPORT_EVERY: Duration = Duration::from_secs(1);

/// Why the log cannot go on.
#[derive(Debug, thiserror::Error)]
pub enum LogError {
    /// A newer writer exists.
    #[error("fenced: epoch {current} has been opened, this writer's is {ours}")]
    Fenced {
        /// Ours.
        ours: Epoch,
        /// The newer one.
        current: Epoch,
    },
    /// Anything else.
    #[error("{0:#}")]
    Other(#[from] anyhow::Error),
}

/// The engine's side of a log: it owns the state that the log updates.
pub trait Owner: Send + Sync {
    /// The state.
    fn state(&self) -> &VolumeState;

    /// The log takes records for this group from now on.
    fn group_added(&self, _group: GroupId) {}
}

impl Owner for VolumeState {
    fn state(&self) -> &VolumeState {
        self
    }
}

/// See the module's description.
pub struct VolumeLog {
    links: Links,
    writer: Writer,
    history: History,
    owner: Arc<dyn Owner>,
    metrics: LogMetrics,
    groups: usize,
    /// The nodes, and the bytes that each was sent.
    nodes: BTreeMap<NodeId, u64>,
    events: Vec<LinkEvent>,
    /// The durable point that was last sent to some group, and the one that was last announced to all that need it.
    announced: Lsn,
    announced_to_all: Lsn,
    last_sent: Instant,
    low_water: LowWater,
    mark_at: Instant,
    report_at: Instant,
    adopt_at: Instant,
    suspicion: Suspicion,
    paces: Requests,
    witnesses: Witnesses,
    /// The last moment at which a write quorum of every group is known to have answered.
    answered: Option<Instant>,
    silence: Silence,
    judge_at: Instant,
}

impl std::fmt::Debug for VolumeLog {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "VolumeLog at {}", self.writer.vdl())
    }
}

impl VolumeLog {
    /// The log of a volume just opened, on the links that opened it.
    #[must_use]
    pub fn new(
        links: Links,
        opened: Opened,
        groups: &[GroupInfo],
        owner: Arc<impl Owner + 'static>,
        metrics: impl Into<LogMetrics>,
    ) -> VolumeLog {
        let writer = Writer::new(
            owner.state().volume(),
            owner.state().epoch(),
            opened.tails,
            opened.vdl,
            opened.watermark,
        );
        let mut log = VolumeLog {
            links,
            writer,
            low_water: LowWater::new(opened.low_water, Instant::now()),
            history: opened.history,
            owner,
            metrics: metrics.into(),
            groups: groups.len(),
            nodes: BTreeMap::new(),
            events: Vec::new(),
            announced: Lsn::ZERO,
            announced_to_all: Lsn::ZERO,
            last_sent: Instant::now(),
            mark_at: Instant::now(),
            report_at: Instant::now(),
            adopt_at: Instant::now(),
            suspicion: Suspicion::default(),
            paces: Requests::default(),
            witnesses: Witnesses::default(),
            answered: None,
            silence: Silence::default(),
            judge_at: Instant::now(),
        };
        log.nodes = log.links.nodes().map(|node| (node, 0)).collect();
        for node in log.nodes.keys() {
            if log.links.is_up(*node) {
                log.writer.link_up(*node);
            } else {
                log.suspicion.away(*node, Instant::now());
            }
        }
        log.adopt();
        log
    }

    /// The links, to be watched with more than nodes.
    #[must_use]
    pub fn links(&self) -> &Links {
        &self.links
    }

    /// The protocol's writer.
    pub fn writer(&mut self) -> &mut Writer {
        &mut self.writer
    }

    /// The durable point.
    #[must_use]
    pub fn vdl(&self) -> Span {
        self.writer.vdl()
    }

    /// The low-water mark.
    #[must_use]
    pub fn low_water(&self) -> Lsn {
        self.low_water.mark()
    }

    /// The least time that bulk writers should take for each MiB of log; zero for no limit. The log does not enforce it,
    /// because commits would wait too.
    pub fn bulk_pace(&mut self) -> Duration {
        let now = Instant::now();
        self.links.take_paces().for_each(|(node, pace)| self.paces.note(node, pace, now));
        self.paces.pace(now, |node| self.suspicion.suspects().any(|suspect| suspect == node))
    }

    /// Hands what is pending to the sockets, and makes the durable point known in this process.
    pub fn send(&mut self) {
        self.writer.flush();
        let mut sent = false;
        let now = Instant::now();
        let receivers: SmallVec<[NodeId; 8]> = self.writer.receivers().collect();
        for node in &receivers {
            let bytes = self.nodes.entry(*node).or_default();
            while self.links.queued_bytes(*node) < QUEUED_BYTES_MAX
                && let Some(batch) = self.writer.poll_send_packed(*node)
            {
                self.metrics.sent_bytes.inc_by(batch.len() as u64);
                *bytes += batch.len() as u64;
                let head = BatchHeader::peek(&batch).map(|(head, _)| head).ok();
                let group = head.as_ref().map_or(GroupId(0), |head| head.segment.group);
                sent |= self.links.send_batch(*node, group.0, batch);
                if let Some(head) = head.filter(|_| !self.writer.is_rebuilt(group, *node)) {
                    self.suspicion.sent(*node, group, head.last, now);
                }
            }
        }
        if sent {
            self.last_sent = now;
            self.announced = self.writer.vdl().end;
            self.links.flush(&mut self.events);
        }
        self.share();
    }

    /// Copies the durable point and the groups' tails to the shared view.
    fn share(&mut self) {
        let vdl = self.writer.vdl();
        let mut positions = self.owner.state().positions_mut();
        if positions.vdl == vdl {
            return;
        }
        positions.vdl = vdl;
        positions.vcl = self.writer.vcl();
        positions.low_water = self.low_water.mark();
        self.writer
            .take_tails(|group, tail| positions.groups.entry(group).or_default().tail = tail);
    }

    /// Waits up to `timeout` for the nodes (or whatever else the links watch) and takes in what
    /// they say. True when the bell rang.
    ///
    /// # Errors
    /// When a newer epoch exists.
    pub fn turn(&mut self, timeout: Duration) -> Result<bool, LogError> {
        let to_adopt = self.adopt_at.saturating_duration_since(Instant::now());
        let timeout =
            if self.writer.to_adopt().next().is_some() { timeout.min(to_adopt) } else { timeout };
        let timeout = if self.events.is_empty() { timeout } else { Duration::ZERO };
        self.links.turn(timeout, &mut self.events)?;
        let (mut rang, mut acknowledged, mut changed) = (false, false, false);
        for event in std::mem::take(&mut self.events) {
            match event {
                LinkEvent::Up(node) => {
                    self.writer.link_up(node);
                    self.adopt_at = Instant::now();
                    changed = true;
                }
                LinkEvent::Down(node) => {
                    self.writer.link_down(node);
                    self.suspicion.away(node, Instant::now());
                    changed = true;
                }
                LinkEvent::Message { node, tag, asked, message } => {
                    let is_ours =
                        |report: &wire::SegmentReport| report.sealed == self.writer.epoch();
                    if matches!(&message, Message::Ack { .. })
                        || matches!(&message, Message::Report { report, .. } if is_ours(report))
                    {
                        self.witnesses.heard(node, asked);
                        acknowledged = true;
                    }
                    self.message(node, tag, message)?;
                }
                LinkEvent::Barred(node, why) => {
                    tracing::error!(%node, why, "a storage node rejected the connection")
                }
                LinkEvent::Bell => rang = true,
                LinkEvent::Woken => {}
            }
        }
        if changed {
            self.owner.state().set_alone(!self.nodes.keys().any(|node| self.links.is_up(*node)));
        }
        if self.adopt_at <= Instant::now() {
            self.adopt();
        }
        if self.judge_at <= Instant::now() {
            self.judge(Instant::now());
        }
        if acknowledged && let Some(at) = self.confirmed() {
            self.owner.state().confirm(at);
        }
        // A gap that gossip fills is acknowledged only when the writer speaks: with two members away
        // a commit would wait for the next one's batch.
        if self.writer.lead_bytes() > 0 && self.last_sent.elapsed() >= ANNOUNCE_AFTER {
            self.announce();
        }
        let now = Instant::now();
        if self.mark_at <= now {
            self.move_low_water(now);
        }
        if self.report_at <= now {
            self.report(now);
        }
        self.share();
        Ok(rang)
    }

    /// How long to sleep when there is nothing to do; announces the durable point when it is time.
    pub fn idle(&mut self) -> Duration {
        let vdl = self.writer.vdl().end;
        let now = Instant::now();
        if vdl <= self.announced_to_all {
            return if self.writer.lead_bytes() > 0 { ANNOUNCE_AFTER } else { IDLE };
        }
        let quiet = now.duration_since(self.last_sent);
        let after =
            if self.owner.state().is_tailed() { ANNOUNCE_TAILED_AFTER } else { ANNOUNCE_AFTER };
        if quiet < after {
            return after - quiet;
        }
        self.announce();
        IDLE
    }

    fn announce(&mut self) {
        self.announced_to_all = self.writer.vdl().end;
        self.writer.announce_durable();
        self.send();
    }

    /// Tells the nodes the final durable point, so that readers such as backup need not wait for the next writer.
    pub fn announce_before_closing(&mut self) {
        self.announce();
    }

    /// Moves the low-water mark as far as the readers allow (rule D320).
    fn move_low_water(&mut self, now: Instant) {
        self.mark_at = now + MARK_EVERY;
        self.share(); // a read that begins from here on is at or above what was announced
        let (before, readers) = (self.low_water.mark(), self.owner.state().holders());
        let mark = self.low_water.step(now, self.announced, readers);
        self.writer.set_low_water(mark);
        if mark > before && self.writer.announce_low_water() {
            // Only some groups hear this, so it does not replace the announcement to all.
            let told = (self.announced, self.last_sent);
            self.send();
            (self.announced, self.last_sent) = told;
        }
    }

    fn report(&mut self, now: Instant) {
        self.report_at = now + REPORT_EVERY;
        // A busy log is never idle, so this is when its quiet groups learn the durable point.
        self.writer.announce();
        self.send();
        self.metrics.vdl.set(self.writer.vdl().end.0.cast_signed());
        self.metrics.low_water.set(self.low_water.mark().0.cast_signed());
        self.metrics.lead_bytes.set(self.writer.lead_bytes().cast_signed());
        self.owner.state().set_shipped(self.nodes.values().copied().max().unwrap_or(0));
        self.metrics.groups.set(self.groups as i64);
        self.tell_filled();
    }

    /// Which nodes are suspect now; those that said nothing lately are asked (rule D27).
    fn judge(&mut self, now: Instant) {
        self.judge_at = now + JUDGE_EVERY;
        let (writer, nodes) = (&self.writer, &self.nodes);
        let known = |node| nodes.contains_key(&node) && writer.is_holder(node);
        self.suspicion.retain(known, |node, group| writer.is_rebuilt(group, node));
        for (node, suspect) in self.suspicion.judge(now) {
            if suspect {
                tracing::warn!(%node, "storage node is much slower than the others; marking it suspect");
            } else {
                tracing::info!(%node, "storage node is no longer suspect");
            }
        }
        let suspects = self.suspicion.suspects().collect::<Vec<_>>();
        let quiet = self.suspicion.quiet(now.checked_sub(ASK_AFTER).unwrap_or(now));
        let quiet: BTreeSet<NodeId> = quiet.collect();
        let answered = self.answered_in_every_group(now);
        self.answered = self.answered.max(answered);
        let unanswered = self.silence.lasts(answered);
        self.owner.state().set_unanswered(unanswered);
        if unanswered {
            self.links.close_silent(SILENT_MAX, &mut self.events);
        }
        for node in self.nodes.keys() {
            if unanswered || quiet.contains(node) || suspects.contains(node) {
                self.writer.ask(*node);
            }
        }
        let queued = self.nodes.keys().map(|node| self.links.queued_bytes(*node));
        self.metrics.queued_bytes.set(queued.max().unwrap_or(0) as i64);
        self.metrics.suspect_nodes.set(suspects.len() as i64);
        self.owner.state().set_seen(self.suspicion.seen(now));
        self.send();
    }

    /// A moment at which a write quorum of every group had answered. The groups are visited only if three nodes are late.
    fn answered_in_every_group(&self, now: Instant) -> Option<Instant> {
        let holders = self.nodes.keys().copied().filter(|node| self.writer.is_holder(*node));
        let by_any = self.witnesses.confirmed_in_any_group(holders);
        by_any.filter(|at| now < *at + HEARD_WITHIN).or_else(|| {
            self.writer.groups().map(|setup| self.witnesses.confirmed(&setup.members)).min()?
        })
    }

    fn confirmed(&mut self) -> Option<Instant> {
        let first = self.witnesses.confirmed(&self.writer.group(GroupId(0))?.members)?;
        if self.answered.is_none() {
            self.answered = self.witnesses.confirmed_in_any_group(self.nodes.keys().copied());
        }
        confirmed_by_nodes(Some(first), self.answered)
    }

    /// Makes known which joining nodes are whole.
    fn tell_filled(&mut self) {
        let filled = self.writer.filled().map(|(group, membership, node)| Filled {
            group: group.0,
            membership_epoch: membership.0,
            node,
        });
        self.owner.state().set_filled(filled.collect());
    }

    /// Corrects a node's address.
    pub fn set_address(&mut self, node: NodeId, address: &str) {
        self.links.add(node, address);
    }

    /// The volume has one more group: from now on batches and extents may go there.
    pub fn add_group(&mut self, info: &GroupInfo) {
        let group = GroupId(info.id);
        if self.writer.group(group).is_some() {
            return;
        }
        let Some(members) = self.know_members(info) else { return };
        let membership = MembershipEpoch(info.membership_epoch);
        self.writer.add_group(GroupSetup { group, membership, members, tail: Lsn::ZERO });
        self.groups += 1;
        self.owner.state().positions_mut().groups.insert(group, GroupView::default());
        self.owner.group_added(group);
        tracing::info!(%group, "protection group added");
    }

    /// A group's members, with a link to each; none when the control plane's answer makes no sense.
    fn know_members(&mut self, info: &GroupInfo) -> Option<Members> {
        let Some(members) = members(info) else {
            tracing::error!(group = info.id, ?info, "a group needs six members");
            return None;
        };
        for member in info.holders() {
            self.links.add(member.node, &member.address);
            self.nodes.entry(member.node).or_default();
        }
        Some(members)
    }

    /// Places of a group have been handed over, or are going to be.
    pub fn set_members(&mut self, info: &GroupInfo) {
        let (group, membership) = (GroupId(info.id), MembershipEpoch(info.membership_epoch));
        if self.writer.group(group).is_none_or(|setup| setup.membership >= membership) {
            return;
        }
        let Some(members) = self.know_members(info) else { return };
        self.writer.set_members(group, membership, members);
        {
            let mut positions = self.owner.state().positions_mut();
            let view = positions.groups.entry(group).or_default();
            view.members.retain(|(node, _)| members.holders().any(|(_, of)| of.node == *node));
        }
        tracing::info!(%group, %membership, joining = info.joining.len(), "group membership changed");
        self.share();
    }

    /// Makes every reachable member that does not yet follow this epoch do so.
    fn adopt(&mut self) {
        self.adopt_at = Instant::now() + ADOPT_EVERY;
        let wanting: Vec<_> = self.writer.to_adopt().collect();
        for (node, group) in wanting {
            if let Some(message) = self.writer.adopt_message(group, &self.history) {
                self.links.send(node, group.0, &message);
            }
        }
        self.links.flush(&mut self.events);
    }

    fn fenced(&self, current: Epoch) -> LogError {
        LogError::Fenced { ours: self.owner.state().epoch(), current }
    }

    fn message(&mut self, node: NodeId, tag: u32, message: Message) -> Result<(), LogError> {
        let epoch = self.owner.state().epoch();
        match message {
            Message::Ack { segment, epoch, scl, since, full } => {
                self.writer.on_ack(node, segment.group, epoch, Held { scl, since, full });
                self.note_scl(segment.group, node);
                self.suspicion.acknowledged(node, segment.group, scl, Instant::now());
            }
            Message::Report { report, .. } if report.sealed > epoch => {
                return Err(self.fenced(report.sealed));
            }
            Message::Report { segment, report } => {
                // One that is being rebuilt too: only batches and announcements make it whole.
                if report.history.last_epoch() == epoch {
                    self.writer.on_ack(node, segment.group, epoch, Held::from(&report));
                    self.note_scl(segment.group, node);
                }
            }
            Message::Refused(Refusal::Deleted(volume)) if volume == self.owner.state().volume() => {
                return Err(anyhow::anyhow!("volume {volume} was deleted").into());
            }
            Message::Refused(refusal) => {
                if matches!(refusal, Refusal::NotAdopted { .. }) {
                    self.adopt_at = self.adopt_at.min(Instant::now() + ADOPT_NEW_AFTER);
                }
                let state = self.writer.on_refused(node, GroupId(tag), &refusal);
                if let WriterState::Fenced(current) = state {
                    return Err(self.fenced(current));
                }
                tracing::debug!(%node, group = tag, %refusal, "a node declined");
            }
            other => tracing::debug!(%node, ?other, "unasked message"),
        }
        Ok(())
    }

    fn note_scl(&mut self, group: GroupId, node: NodeId) {
        let scl = self.writer.scl(group, node);
        let mut positions = self.owner.state().positions_mut();
        let view = positions.groups.entry(group).or_default();
        match view.members.iter_mut().find(|(member, _)| *member == node) {
            Some((_, known)) => *known = scl,
            None => view.members.push((node, scl)),
        }
    }
}
