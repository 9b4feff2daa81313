//! `sixfold node wait`: waits until a zone can be stopped safely.
//!
//! Clients write on, so the copies are never all at one place. What counts is that each has what the most complete
//! one of its group had when the wait began.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use anyhow::ensure;
use registry::{Client, VolumeInfo};
use types::{GroupId, Lsn, SegmentId};

use super::args::WaitArgs;
use super::{POLL_EVERY, REPORT_EVERY};
use crate::commands::status::{Answers, ask_nodes};
use crate::output::{print_result, say};

/// How far the most complete copy of each group was.
type Reached = BTreeMap<SegmentId, Lsn>;

/// Waits.
pub(super) fn run(args: &WaitArgs) -> anyhow::Result<()> {
    until_caught_up(&Client::new(&args.cluster.control_address()?), args.timeout)?;
    print_result("all copies have caught up")
}

/// Returns once every copy has what the most complete one of its group has now.
pub(crate) fn until_caught_up(client: &Client, limit: Duration) -> anyhow::Result<()> {
    let begun = Instant::now();
    let (mut reached, mut told) = (None, None::<Instant>);
    loop {
        let status = client.status()?;
        let answers = ask_nodes(&status);
        let reached = reached.get_or_insert_with(|| furthest(&answers));
        let behind = behind(&status.volumes, &answers, reached);
        if behind.is_empty() {
            return Ok(());
        }
        let names = behind.into_iter().collect::<Vec<_>>().join(", ");
        ensure!(
            begun.elapsed() < limit,
            "timed out after {limit:?} waiting for {names} to catch up; see `sixfold status`"
        );
        if told.is_none_or(|told| told.elapsed() >= REPORT_EVERY) {
            say(&format!("waiting for {names}"));
            told = Some(Instant::now());
        }
        std::thread::sleep(POLL_EVERY);
    }
}

fn furthest(answers: &Answers) -> Reached {
    let mut reached = Reached::new();
    for (segment, report) in answers.values().flatten() {
        let furthest = reached.entry(*segment).or_default();
        *furthest = report.scl.max(*furthest);
    }
    reached
}

/// Nodes whose copies are not whole, or that are still to have one.
fn behind(volumes: &[VolumeInfo], answers: &Answers, reached: &Reached) -> BTreeSet<String> {
    let (now, mut behind) = (furthest(answers), BTreeSet::new());
    for volume in volumes {
        for group in &volume.groups {
            let segment = SegmentId { volume: volume.id, group: GroupId(group.id) };
            // What a dead writer had sent to some nodes only, its successor may have dropped meanwhile.
            let until = reached.get(&segment).min(now.get(&segment)).copied().unwrap_or_default();
            let is_whole = |node: &str| {
                let held = answers.get(node).into_iter().flatten();
                let mut held = held.filter(|(id, _)| *id == segment);
                held.any(|(_, report)| report.full && report.scl >= until)
            };
            let members = group.members.iter().map(|member| member.node.to_string());
            behind.extend(members.filter(|node| !is_whole(node)));
            behind.extend(group.joining.iter().map(|joining| joining.member.node.to_string()));
        }
    }
    behind
}

#[cfg(test)]
mod tests {
    use serde_json::json;
    use types::{Epoch, History, MembershipEpoch, Span, VolumeId};
    use wire::SegmentReport;

    use super::*;

    const SEGMENT: SegmentId = SegmentId { volume: VolumeId(7), group: GroupId(0) };

    const ID: &str = "00000000000000000000000000000001";

    fn volume(joining: &[&str]) -> VolumeInfo {
        let member =
            |name: &str| json!({"node": name, "az": &name[..1], "address": "", "incarnation": ID});
        let joins = |name: &&str| {
            let mut member = member(name);
            member["place"] = json!(0);
            member
        };
        let joining: Vec<_> = joining.iter().map(joins).collect();
        let members = ["a1", "a2", "b1", "b2", "c1", "c2"].map(member);
        let groups =
            json!([{"id": 0, "membership_epoch": 1, "members": members, "joining": joining}]);
        let id = SEGMENT.volume.to_string();
        serde_json::from_value(json!({
            "cluster": ID, "id": id, "name": "main", "epoch": 1, "timeline": 1, "geometry_epoch": 1,
            "group_bytes": 1, "initialized": true, "writer": null, "groups": groups
        }))
        .expect("a volume")
    }

    fn answers(scls: &[(&str, u64)]) -> Answers {
        let report = |scl| SegmentReport {
            scl: Lsn(scl),
            sealed: Epoch(1),
            history: History::default(),
            vdl: Span::ZERO,
            low_water: Lsn::ZERO,
            watermark: 0,
            membership: MembershipEpoch(1),
            since: MembershipEpoch(1),
            full: scl > 1,
        };
        scls.iter().map(|(node, scl)| ((*node).to_owned(), vec![(SEGMENT, report(*scl))])).collect()
    }

    #[test]
    fn a_zone_may_go_when_every_copy_has_what_one_had() {
        let first = answers(&[("a1", 9), ("a2", 9), ("b1", 8), ("b2", 9), ("c1", 1)]);
        let reached = furthest(&first);
        let names = |answers: &Answers, joining: &[&str]| {
            let behind = behind(&[volume(joining)], answers, &reached);
            behind.into_iter().collect::<Vec<_>>().join(" ")
        };
        assert_eq!(names(&first, &[]), "b1 c1 c2");
        let later = [("a1", 30), ("a2", 20), ("b1", 9), ("b2", 10), ("c1", 11), ("c2", 12)];
        assert_eq!(names(&answers(&later), &[]), "");
        assert_eq!(names(&answers(&later), &["a3"]), "a3");
        let cut_back = later.map(|(node, _)| (node, 7));
        assert_eq!(names(&answers(&cut_back), &[]), "", "a newer epoch began below");
    }
}
