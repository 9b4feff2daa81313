//! What goes into a recovery, and what comes out.

use types::{Epoch, GroupId, Lsn, Members, MembershipEpoch, NodeId, Span, Timeline};
use wire::{Message, PartMeta, Refusal, SegmentReport};

/// A group to open: its number, its member set's generation, its members.
pub type GroupMembers = (GroupId, MembershipEpoch, Members);

/// A group that too few members answer for.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Crippled {
    /// The group.
    pub group: GroupId,
    /// The member set that was asked.
    pub membership: MembershipEpoch,
    /// Its present holders that are sealed and full: three of them know of everything durable, so the
    /// other places may be given to new nodes (rule V16).
    pub survivors: Vec<NodeId>,
}

/// Which timeline the new epoch writes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Timelines {
    /// The one after the newest found, or this one if it is higher or the volume has no epoch.
    NextAfterOr(Timeline),
    /// The newest found, or this one if it is higher: for a daemon that was restarted under a running engine, and
    /// for a follower that mirrors another volume's timelines.
    KeepOr(Timeline),
}

/// What happened.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Event {
    /// A segment reported.
    Report {
        /// The node.
        node: NodeId,
        /// The group.
        group: GroupId,
        /// Its account.
        report: SegmentReport,
    },
    /// A segment answered `AskTail`.
    Tail {
        /// The node.
        node: NodeId,
        /// The group.
        group: GroupId,
        /// Last epoch of the history asked with.
        history: Epoch,
        /// The bound asked with.
        after: Lsn,
        /// End of the last live part at or below it.
        base: Lsn,
        /// Live parts above it.
        parts: Vec<PartMeta>,
    },
    /// A segment refused what it was asked last.
    Refused {
        /// The node.
        node: NodeId,
        /// The group.
        group: GroupId,
        /// Why.
        refusal: Refusal,
    },
    /// A node cannot be reached; what was sent to it is lost.
    Unreachable {
        /// The node.
        node: NodeId,
    },
    /// A node can be reached (every node is thought to be, at the start).
    Reachable {
        /// The node.
        node: NodeId,
    },
    /// Time passed: unanswered questions are asked again, and after a few ticks of other members.
    Tick,
}

impl Event {
    /// The event that a node's answer about a group stands for, if it is one of recovery's.
    #[must_use]
    pub fn of(node: NodeId, group: GroupId, message: Message) -> Option<Event> {
        match message {
            Message::Report { report, .. } => Some(Event::Report { node, group, report }),
            Message::Tail { history, after, base, parts, .. } => {
                Some(Event::Tail { node, group, history, after, base, parts })
            }
            Message::Refused(refusal) => Some(Event::Refused { node, group, refusal }),
            _ => None,
        }
    }
}

/// What the shell is to do.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Command {
    /// Send a `Seal`, `AskTail` or `Adopt` to a node.
    Send {
        /// The node.
        node: NodeId,
        /// The message.
        message: Message,
    },
}

/// Why a volume could not be opened. Retrying with the same epoch is of no use.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RecoveryError {
    /// A newer open has begun: leave the volume to it.
    #[error("epoch {0} has been sealed meanwhile: a newer open took over")]
    Fenced(Epoch),
    /// The list of groups is older than the log: fetch it anew and open again.
    #[error("record {record} has a part in group {group}, which the geometry does not list")]
    UnknownGroup {
        /// The record.
        record: Span,
        /// The group.
        group: GroupId,
    },
    /// A segment holds knowledge that contradicts the decision: stop and examine.
    #[error("node {node}, group {group}, contradicts the recovery: {what}")]
    Contradiction {
        /// The node.
        node: NodeId,
        /// The group.
        group: GroupId,
        /// What it said.
        what: String,
    },
}
