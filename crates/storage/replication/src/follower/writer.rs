//! A secondary's volume, open for its follower: an ordinary writer that asks the control plane in its node's name.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::ensure;
use backup::source::weight;
use link::Party;
use protocol::{Crippled, Record, Timelines};
use registry::{CrippledGroup, FOLLOWER, FollowerAction, Rescue, VolumeInfo};
use types::{Epoch, GroupId, Lsn, NodeId, Timeline, VolumeId};
use volume::{LogMetrics, Means, Positions, VolumeLog, VolumeState, recover};
use wire::Speaker;

/// Bytes that may be written but not durable.
const WINDOW_BYTES: usize = 8 << 20;
/// Group 0 hears of every new durable point at once, the others this often.
const ANNOUNCE_EVERY: Duration = Duration::from_secs(1);

/// Asks the control plane, for as long as that may yet succeed.
pub(super) type Ask<'a> = &'a dyn Fn(FollowerAction) -> anyhow::Result<VolumeInfo>;

/// See the module's description.
pub(super) struct Writer {
    pub log: VolumeLog,
    pub state: Arc<VolumeState>,
    pub timeline: Timeline,
    groups: u32,
    /// The end and size of each record that is not durable yet.
    pending: VecDeque<(Lsn, usize)>,
    pending_bytes: usize,
    /// The durable point that group 0 was last told.
    told: Option<Lsn>,
    announced: Instant,
}

impl Writer {
    /// Opens the volume in a new epoch, on its newest timeline or this one if it is higher.
    pub fn open(
        (node, volume): (&Party, VolumeId),
        timeline: Timeline,
        ask: Ask<'_>,
        stop: &dyn Fn() -> bool,
    ) -> anyhow::Result<Writer> {
        let party =
            Party { from: Speaker::Instance { name: FOLLOWER.parse()?, volume }, ..node.clone() };
        let rescue = &mut |epoch: Epoch, crippled: Vec<Crippled>| {
            let group = |of: &Crippled| CrippledGroup {
                group: of.group.0,
                membership_epoch: of.membership.0,
                survivors: of.survivors.iter().map(NodeId::to_string).collect(),
            };
            let request = Rescue { epoch: epoch.0, groups: crippled.iter().map(group).collect() };
            let now =
                ask(FollowerAction::Rescue(request)).map(|info| info.groups).unwrap_or_default();
            let is_changed = |of: &&Crippled| {
                now.get(of.group.0 as usize)
                    .is_some_and(|now| now.membership_epoch > of.membership.0)
            };
            crippled.iter().filter(is_changed).count()
        };
        let means = Means { raise: &mut |_| ask(FollowerAction::Open), rescue, stop };
        let found = recover(means, None, Timelines::KeepOr(timeline), &party)?;
        let (info, timeline) = (found.info, found.opened.timeline());
        let state =
            Arc::new(VolumeState::new(volume, Epoch(info.epoch), Positions::of(&found.opened)));
        // Until the control plane has said what replicas still read.
        state.set_hold(Some(Lsn::ZERO));
        let (owner, metrics) = (Arc::clone(&state), LogMetrics::default());
        let mut log = VolumeLog::new(found.links, found.opened, &info.groups, owner, metrics);
        log.announce_before_closing();
        let (groups, pending, announced) =
            (info.groups.len() as u32, VecDeque::new(), Instant::now());
        Ok(Writer {
            log,
            state,
            timeline,
            groups,
            pending,
            pending_bytes: 0,
            told: None,
            announced,
        })
    }

    pub fn epoch(&self) -> u64 {
        self.state.epoch().0
    }

    pub fn durable(&self) -> Lsn {
        self.log.vdl().end
    }

    pub fn has_room(&self) -> bool {
        self.pending_bytes < WINDOW_BYTES
    }

    pub fn is_drained(&self) -> bool {
        self.pending.is_empty()
    }

    /// Takes the volume's groups, members and addresses as they are now.
    pub fn learn(&mut self, info: &VolumeInfo) {
        for group in &info.groups {
            group.holders().for_each(|holder| self.log.set_address(holder.node, &holder.address));
            self.log.add_group(group);
            self.log.set_members(group);
        }
        self.groups = self.groups.max(info.groups.len() as u32);
    }

    pub fn grow(&mut self, groups: u32, ask: Ask<'_>) -> anyhow::Result<()> {
        while self.groups < groups {
            let (before, epoch) = (self.groups, self.epoch());
            self.learn(&ask(FollowerAction::Grow { epoch, groups })?);
            ensure!(self.groups > before, "the control plane added no group");
            self.turn(Duration::ZERO)?;
        }
        Ok(())
    }

    pub fn append(&mut self, record: Record, watermark: u64) {
        let bytes = weight(&record);
        self.pending.push_back((record.span.end, bytes));
        self.pending_bytes += bytes;
        self.log.writer().submit(record, watermark);
    }

    /// Sends what was appended, and waits for acknowledgements or a wakeup, at most for `timeout`.
    pub fn turn(&mut self, timeout: Duration) -> anyhow::Result<()> {
        self.log.send();
        let pause = self.log.idle().min(timeout);
        self.log.turn(pause)?;
        let durable = self.durable();
        while let Some((_, bytes)) = self.pending.pop_front_if(|(end, _)| *end <= durable) {
            self.pending_bytes -= bytes;
        }
        if self.told.replace(durable) != Some(durable) {
            // Replicas read only up to the durable point that the nodes know.
            let writer = self.log.writer();
            let first = writer.groups().find(|setup| setup.group == GroupId(0));
            let members = first.map(|setup| setup.members.present());
            members.into_iter().flatten().for_each(|node| writer.ask(node));
            self.log.send();
        }
        if self.announced.elapsed() >= ANNOUNCE_EVERY {
            self.announced = Instant::now();
            self.log.announce_before_closing();
        }
        Ok(())
    }
}
