//! Whether a volume takes writes, and why not. Pure (rule C81).
//!
//! [`judge`] looks at one moment. A [`Watch`] turns that into a stall once the trouble has outlasted a failover or a
//! restart, and ends the stall only when it has seen the volume work.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use quorum::Quorum;
use registry::{
    ClusterRecord, DbState, InstanceHeartbeat, NODE_SILENT_MS, NodeState, ObservedCluster, Stall,
    StallCause,
};
use types::{COPIES, NodeId, VolumeId};

use crate::policy::instance_names;
use crate::store::state::{GroupRecord, VolumeRecord, Volumes};

/// A lost quorum must last so long, after the time that it takes to miss a node.
const QUORUM_GRACE: Duration = Duration::from_secs(2);
/// Any other trouble must last longer than a failover takes.
const WRITER_GRACE: Duration = Duration::from_secs(15);

/// The storage nodes at one moment.
#[derive(Debug, Default)]
pub(crate) struct Storage {
    pub nodes: BTreeMap<NodeId, NodeState>,
    /// Copies that do not vote yet, by volume and group.
    pub rebuilding: BTreeSet<(VolumeId, u32, NodeId)>,
}

/// Whether a volume should have a writer that it lacks.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum WriterNeed {
    /// It has one, or needs none.
    Met,
    /// One is starting on request.
    Starting,
    /// It has none, for this reason.
    Unmet(String),
}

/// One volume at one moment.
pub(crate) struct Facts<'a> {
    pub volume: &'a VolumeRecord,
    pub cluster: Option<&'a ClusterRecord>,
    /// The recent heartbeat of the ready writer of its epoch.
    pub writer: Option<&'a InstanceHeartbeat>,
    pub need: WriterNeed,
    pub live_bytes: Option<u64>,
    pub is_suspended: bool,
    pub exceeds_rpo_limit: bool,
}

/// How a volume is at one moment.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Verdict {
    Works,
    /// That remains to be seen.
    Undecided,
    Trouble(Stall),
}

/// The members of the volume's weakest group that take no writes, each with the reason.
pub(crate) fn missing_copies(
    storage: &Storage,
    facts: &Facts<'_>,
    volumes: &Volumes,
) -> Vec<(NodeId, &'static str)> {
    // A node that is only cut off from the control plane still answers the writer.
    let seen = facts.writer.iter().flat_map(|writer| &writer.seen);
    let answering = seen.filter(|seen| seen.heard_ms_ago.is_some_and(|ms| ms < NODE_SILENT_MS));
    let answering: BTreeSet<NodeId> = answering.map(|seen| seen.node).collect();
    let fault = |group: u32, node: NodeId| match storage.nodes.get(&node) {
        _ if storage.rebuilding.contains(&(facts.volume.id, group, node)) => Some("being rebuilt"),
        Some(state) if state.takes_writes() => None,
        Some(NodeState::Full) => Some("disk full"),
        Some(NodeState::Starting) => Some("starting"),
        Some(NodeState::Failing) => Some("failing"),
        _ => (!answering.contains(&node)).then_some("down"),
    };
    let of_group = |group: &GroupRecord| {
        let members = group.members.iter().map(|member| member.node);
        members.filter_map(|node| Some((node, fault(group.id, node)?))).collect::<Vec<_>>()
    };
    let id = facts.volume.id;
    let is_down = |node: &NodeId| fault(u32::MAX, *node).is_some();
    let rebuilt =
        storage.rebuilding.iter().filter(|(volume, ..)| *volume == id).map(|(_, group, _)| *group);
    let lacking = volumes.nodes_of(id).filter(is_down).flat_map(|node| volumes.held_of(node, id));
    let groups: BTreeSet<u32> = lacking.chain(rebuilt).collect();
    groups
        .into_iter()
        .filter_map(|group| facts.volume.groups.get(group as usize))
        .map(of_group)
        .max_by_key(Vec::len)
        .unwrap_or_default()
}

/// Says that too few copies work, if that is so.
pub(crate) fn lost_quorum(missing: &[(NodeId, &str)]) -> Option<String> {
    let copies = COPIES.saturating_sub(missing.len());
    (!quorum::can_write(copies)).then(|| {
        let nodes: Vec<_> = missing.iter().map(|(node, why)| format!("{node} {why}")).collect();
        format!(
            "only {copies} of {COPIES} copies take writes, and commits need {} (storage nodes: {})",
            Quorum::Write,
            nodes.join(", ")
        )
    })
}

/// `missing` is from [`missing_copies`].
pub(crate) fn judge(facts: &Facts<'_>, missing: &[(NodeId, &str)]) -> Verdict {
    let stopped = |cause, why: &str| {
        Verdict::Trouble(Stall::new(cause, format!("writes have stopped: {why}")))
    };
    if let Some(why) = lost_quorum(missing) {
        return stopped(StallCause::NoQuorum, &why);
    }
    if facts.is_suspended {
        return stopped(StallCause::Suspended, "the volume is suspended for a major upgrade");
    }
    match &facts.need {
        WriterNeed::Met => {}
        WriterNeed::Starting => return Verdict::Undecided,
        WriterNeed::Unmet(why) => return stopped(StallCause::NoWriter, why),
    }
    if let Some(writer) = facts.writer.filter(|writer| writer.unanswered) {
        let why = format!(
            "the writer {} gets answers from fewer than {} storage nodes, although enough of them are running",
            instance_names::shown(facts.cluster, &writer.name),
            Quorum::Write
        );
        return stopped(StallCause::Partitioned, &why);
    }
    if facts.exceeds_rpo_limit {
        return stopped(StallCause::RpoLimit, "no secondary region is within the RPO limit");
    }
    let limit = types::size_limit(facts.volume.limit_bytes, facts.volume.group_bytes);
    match Some(limit).filter(|limit| facts.live_bytes >= Some(*limit)) {
        Some(limit) => {
            let which = match facts.volume.limit_bytes == Some(limit) {
                true => "its size limit of",
                false => "the largest size that it can have,",
            };
            let message = format!(
                "writes that need more space have stopped: the volume has reached {which} {}",
                input::size::format(limit)
            );
            Verdict::Trouble(Stall::new(StallCause::SizeLimit, message))
        }
        None => Verdict::Works,
    }
}

/// One volume over time.
#[derive(Clone, Debug, Default)]
pub(crate) struct Watch {
    pub stall: Option<Stall>,
    troubled_since: Option<Instant>,
}

impl Watch {
    /// Continues from what an earlier leader had found.
    pub fn resume(stall: Option<Stall>) -> Watch {
        Watch { stall, troubled_since: None }
    }

    /// Takes a verdict. A new leader has not heard everybody yet, so it believes only that a volume works.
    pub fn observe(&mut self, verdict: Verdict, is_new_leader: bool, now: Instant) {
        match verdict {
            Verdict::Works => *self = Watch::default(),
            Verdict::Undecided => self.troubled_since = None,
            Verdict::Trouble(trouble) if trouble.cause == StallCause::SizeLimit => {
                *self = Watch::resume(Some(trouble));
            }
            Verdict::Trouble(trouble) => {
                let lasted = now.duration_since(*self.troubled_since.get_or_insert(now));
                let is_quorum = trouble.cause == StallCause::NoQuorum;
                let grace = if is_quorum { QUORUM_GRACE } else { WRITER_GRACE };
                if lasted >= grace && !is_new_leader {
                    self.stall = Some(trouble);
                }
            }
        }
    }
}

/// Shows a stall in the states of a cluster that should be working.
pub(crate) fn show(stall: &Stall, status: &mut ObservedCluster) {
    let is_limit = stall.cause == StallCause::SizeLimit;
    let state = if is_limit { DbState::StorageFull } else { DbState::Stalled };
    match status.state {
        DbState::Available => status.state = state,
        DbState::Modifying | DbState::Starting | DbState::Paused if !is_limit => {
            status.state = state
        }
        DbState::Failed => {}
        _ => return,
    }
    status.problem = Some(match status.problem.take() {
        Some(problem) => format!("{problem}; {}", stall.message),
        None => stall.message.clone(),
    });
    for instance in &mut status.instances {
        let is_affected = instance.is_writer || stall.cause == StallCause::NoQuorum;
        if is_affected && !is_limit && instance.state == DbState::Available {
            (instance.state, instance.problem) = (state, Some(stall.message.clone()));
        }
    }
}

#[cfg(test)]
mod tests {
    use registry::{InstanceRole, NodeSeen};

    use super::*;
    use crate::fixtures::{VOLUME, volume};

    fn name(node: &str) -> NodeId {
        node.parse().expect("valid")
    }

    fn storage(faults: &[(&str, NodeState)]) -> Storage {
        let up = ["a1", "a2", "b1", "b2", "c1", "c2"].map(|node| (node, NodeState::Up));
        let nodes = up.iter().chain(faults).map(|(node, state)| (name(node), *state)).collect();
        Storage { nodes, ..Storage::default() }
    }

    fn facts<'a>(volume: &'a VolumeRecord, writer: Option<&'a InstanceHeartbeat>) -> Facts<'a> {
        let (need, live_bytes) = (WriterNeed::Met, Some(8 << 20));
        Facts {
            volume,
            cluster: None,
            writer,
            need,
            live_bytes,
            is_suspended: false,
            exceeds_rpo_limit: false,
        }
    }

    fn stall(storage: &Storage, facts: &Facts<'_>) -> Option<Stall> {
        match judge(
            facts,
            &missing_copies(storage, facts, &[facts.volume.clone()].into_iter().collect()),
        ) {
            Verdict::Trouble(stall) => Some(stall),
            Verdict::Works | Verdict::Undecided => None,
        }
    }

    #[test]
    fn any_three_faults_in_a_group_stop_writes_and_are_named() {
        let volume = volume();
        let mut storage = storage(&[("a1", NodeState::Full), ("b1", NodeState::Failing)]);
        storage.nodes.insert(name("c2"), NodeState::Suspect);
        assert_eq!(stall(&storage, &facts(&volume, None)), None);
        storage.rebuilding.insert((VOLUME, 0, name("c1")));
        let message = stall(&storage, &facts(&volume, None)).expect("stalled").message;
        assert!(message.starts_with("writes have stopped: only 3 of 6"), "{message}");
        assert!(message.contains("a1 disk full, b1 failing, c1 being rebuilt"), "{message}");
    }

    #[test]
    fn nodes_that_only_the_control_plane_misses_stop_nothing() {
        let (volume, silent) = (volume(), ["a1", "a2", "b1"].map(|node| (node, NodeState::Silent)));
        let cause = |heard_ms_ago| {
            let mut writer = InstanceHeartbeat::first("w".to_owned(), InstanceRole::Writer, VOLUME);
            writer.seen = vec![NodeSeen { node: name("a1"), heard_ms_ago, suspect_ms: None }];
            stall(&storage(&silent), &facts(&volume, Some(&writer))).map(|stall| stall.cause)
        };
        assert_eq!([cause(Some(300)), cause(Some(9_000))], [None, Some(StallCause::NoQuorum)]);
    }

    #[test]
    fn with_a_quorum_the_writer_and_the_limits_decide() {
        let (volume, storage) = (volume(), storage(&[]));
        let cause = |facts: Facts<'_>| stall(&storage, &facts).map(|stall| stall.cause);
        let usual = || facts(&volume, None);
        let need = WriterNeed::Unmet("none".to_owned());
        assert_eq!(cause(Facts { need, ..usual() }), Some(StallCause::NoWriter));
        assert_eq!(cause(Facts { is_suspended: true, ..usual() }), Some(StallCause::Suspended));
        assert_eq!(cause(Facts { exceeds_rpo_limit: true, ..usual() }), Some(StallCause::RpoLimit));
        let mut writer = InstanceHeartbeat::first("w".to_owned(), InstanceRole::Writer, VOLUME);
        writer.unanswered = true;
        assert_eq!(cause(facts(&volume, Some(&writer))), Some(StallCause::Partitioned));
        for (limit, expected) in [(8 << 20, Some(StallCause::SizeLimit)), (9 << 20, None)] {
            let limited = VolumeRecord { limit_bytes: Some(limit), ..volume.clone() };
            assert_eq!(cause(facts(&limited, None)), expected);
        }
    }

    #[test]
    fn a_failover_or_an_election_neither_begins_nor_ends_a_stall() {
        let began = Instant::now();
        let trouble = |cause| Verdict::Trouble(Stall::new(cause, String::new()));
        let after = |watch: &mut Watch, second, verdict, is_new_leader| {
            watch.observe(verdict, is_new_leader, began + Duration::from_secs(second));
            watch.stall.as_ref().map(|stall| stall.cause)
        };
        let (no_writer, no_quorum) = (StallCause::NoWriter, StallCause::NoQuorum);
        let watch = &mut Watch::default();
        assert_eq!(after(watch, 0, trouble(no_quorum), true), None);
        assert_eq!(after(watch, 4, trouble(no_quorum), true), None);
        assert_eq!(after(watch, 14, trouble(no_writer), false), None);
        assert_eq!(after(watch, 15, Verdict::Works, false), None);
        assert_eq!(after(watch, 20, trouble(no_writer), false), None);
        assert_eq!(after(watch, 35, trouble(no_writer), false), Some(no_writer));
        assert_eq!(after(watch, 36, Verdict::Undecided, false), Some(no_writer));

        let next_leader = &mut Watch::resume(watch.stall.clone());
        assert_eq!(after(next_leader, 40, trouble(no_quorum), true), Some(no_writer));
        assert_eq!(after(next_leader, 45, trouble(no_quorum), false), Some(no_quorum));
        assert_eq!(after(next_leader, 46, Verdict::Works, false), None);
    }
}
