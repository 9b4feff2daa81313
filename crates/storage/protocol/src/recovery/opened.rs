//! The result of a recovery: what a writer starts from.

use std::collections::BTreeMap;

use types::{Epoch, GroupId, History, Lsn, NodeId, SegmentId, Span, Timeline, VolumeId};
use wire::Message;

use crate::writer::{GroupSetup, Held};

/// An opened volume.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Opened {
    /// The volume.
    pub volume: VolumeId,
    /// The last durable record.
    pub vdl: Span,
    /// The epochs up to and including the new one.
    pub history: History,
    /// The groups, as a writer starts with them.
    pub tails: Vec<GroupSetup>,
    /// Highest engine watermark found (rule R6).
    pub watermark: u64,
    /// Highest low-water mark found.
    pub low_water: Lsn,
    /// What the members hold that follow the new history already.
    pub reports: BTreeMap<(GroupId, NodeId), Held>,
}

impl Opened {
    /// The epoch opened.
    #[must_use]
    pub fn epoch(&self) -> Epoch {
        self.history.last_epoch()
    }

    /// The timeline that the epoch writes.
    #[must_use]
    pub fn timeline(&self) -> Timeline {
        self.history.entries().last().map_or(Timeline(0), |entry| entry.timeline)
    }

    /// `Adopt` for members that come up before a writer runs; later use
    /// [`crate::Writer::adopt_message`].
    #[must_use]
    pub fn adopt_message(&self, group: GroupId) -> Option<Message> {
        let setup = self.tails.iter().find(|setup| setup.group == group)?;
        let held = |node: &NodeId| self.reports.get(&(group, *node)).map(|held| held.scl);
        let complete = |node: &NodeId| held(node) >= Some(setup.tail);
        let peer = setup.members.present().into_iter().find(complete)?;
        Some(Message::Adopt {
            segment: SegmentId { volume: self.volume, group },
            history: self.history.clone(),
            vdl: self.vdl,
            until: setup.tail,
            peer,
        })
    }
}
