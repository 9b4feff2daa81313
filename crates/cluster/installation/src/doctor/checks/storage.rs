//! Checks of the storage nodes, the volumes' quorums and the disks.

use input::size;
use quorum::Quorum;
use registry::{Duty, GroupInfo, NodeState, StallCause};
use types::COPIES;

use super::down_hosts::referral;
use super::shared::{need_control, skip_unreached_hosts, start_remedy};
use crate::client::checkup::Disk;
use crate::doctor::facts::Facts;
use crate::doctor::finding::{Findings, Level};

/// A zone needs so many other nodes to take over a node's segments.
const COPIES_PER_ZONE: usize = 2;
/// A node needs room for a few log files.
const DISK_FAILURE_BYTES: u64 = 256 << 20;
const DISK_FAILURE_PERCENT: u64 = 2;
const DISK_WARNING_PERCENT: u64 = 10;
const FREE_SPACE: &str = "free space or enlarge the disk; a storage node resumes by itself";
const RESTORE_QUORUM: &str = "bring back the storage nodes named above, and the waiting commits complete. If the nodes are gone for good, or \
     are up but stay incomplete, see `sixfold volume salvage --help`";

pub(crate) fn nodes(facts: &Facts, findings: &mut Findings) {
    let Ok(control) = &facts.control else {
        for (name, _) in facts.node_ports.iter().filter(|(_, accepts)| !**accepts) {
            let message = format!("node {name} does not accept connections");
            let remedy = referral(facts, |host| host.has_node(name));
            let remedy = remedy.unwrap_or_else(|| start_remedy(facts, name));
            findings.problem(Level::Warning, message, remedy);
        }
        return findings
            .skip("the nodes' states are unknown, since the control plane does not answer");
    };
    let (survey, mut up) = (&control.survey, 0);
    for node in &survey.health.nodes {
        let name = node.name.as_str();
        let info = survey.status.nodes.iter().find(|info| info.name == node.name);
        if info.is_some_and(|info| info.duty != Duty::Serving && info.segments == 0) {
            continue;
        }
        let unanswered = || survey.check_up(name).err().map(|error| error.to_string());
        let Some(message) = node.problem().or_else(unanswered) else {
            up += 1;
            continue;
        };
        let peers = survey.status.nodes.iter().filter(|peer| {
            info.is_some_and(|info| peer.az == info.az && peer.name != info.name)
                && peer.duty == Duty::Serving
                && survey.check_up(peer.name.as_str()).is_ok()
        });
        let replace = if info.is_some_and(|info| info.segments == 0)
            && !survey.status.volumes.is_empty()
        {
            format!("it has no segments, and `sixfold node replace {name}` takes it out of service")
        } else if peers.count() >= COPIES_PER_ZONE {
            format!("if its data is lost, run `sixfold node replace {name}`")
        } else {
            "if its data is lost, start it on an empty disk, and its peers rebuild it".to_owned()
        };
        let (level, remedy) = match node.state {
            NodeState::Failing => {
                (Level::Failure, format!("correct the cause, which its log has in full; {replace}"))
            }
            NodeState::Full => {
                let balancer = "If its zone has a node with room, see that `sixfold node balance` is not paused";
                (Level::Failure, format!("{FREE_SPACE}. {balancer}"))
            }
            NodeState::Suspect => (Level::Warning, "check its disk, CPU and network".to_owned()),
            NodeState::Starting => {
                (Level::Warning, "wait for it with `sixfold node wait`".to_owned())
            }
            _ => (Level::Warning, format!("{}; {replace}", start_remedy(facts, name))),
        };
        let remedy = referral(facts, |host| host.has_node(name)).unwrap_or(remedy);
        findings.problem(level, message, remedy);
    }
    if survey.status.nodes.len() < COPIES {
        let message = format!(
            "{} storage nodes have registered, and a volume needs {COPIES}",
            survey.status.nodes.len()
        );
        findings.problem(
            Level::Failure,
            message,
            "start two in each of three zones, or `sixfold join` the remaining hosts",
        );
    }
    findings.otherwise(format!("{up} storage nodes are up"));
}

pub(crate) fn quorum(facts: &Facts, findings: &mut Findings) {
    let down = facts.node_ports.values().filter(|accepts| !**accepts).count();
    if quorum::blocks_writes(down) {
        let message = format!(
            "{down} of {} storage nodes are down, so writes have stopped on every volume with three copies among them",
            facts.node_ports.len()
        );
        return findings.problem(Level::Failure, message, RESTORE_QUORUM);
    }
    let Some(control) = need_control(facts, findings) else { return };
    let survey = &control.survey;
    let up = survey.status.nodes.iter().map(|node| node.name);
    let up: Vec<_> = up.filter(|node| survey.check_up(node.as_str()).is_ok()).collect();
    let finished = survey.status.volumes.iter().filter(|it| !registry::is_unfinished(&it.name));
    for volume in finished.filter(|volume| !volume.groups.is_empty()) {
        let name = &volume.name;
        let of_group = |group: &GroupInfo| {
            group.members.iter().filter(|member| up.contains(&member.node)).count()
        };
        // The control plane also knows which copies are being rebuilt.
        let told =
            survey.health.volumes.iter().filter(|told| told.name == *name).map(|told| told.copies);
        let copies = volume.groups.iter().map(of_group).chain(told).min().unwrap_or(COPIES);
        let have = format!(
            "volume {name}: {copies} of {COPIES} copies take writes, and commits need {}",
            Quorum::Write
        );
        if let Some(stall) = survey.health.stall(name) {
            findings.problem(
                Level::Failure,
                format!("volume {name}: {}", stall.message),
                stall_remedy(stall.cause, name),
            );
        } else if !quorum::can_write(copies) {
            findings.problem(Level::Failure, have, RESTORE_QUORUM);
        } else if !quorum::is_fully_replicated(copies) {
            let remedy = "stop no further node until `sixfold node wait` succeeds";
            findings.problem(Level::Warning, have, remedy);
        }
        if let Some(dependency) = survey.health.dependency(volume.id) {
            let remedy = format!(
                "keep that backup and every disk until `sixfold volume files {name} --wait` returns"
            );
            findings.problem(Level::Warning, dependency.to_string(), remedy);
        }
    }
    findings.otherwise(match survey.status.volumes.len() {
        0 => "there is no volume yet".to_owned(),
        _ => format!("every volume has {COPIES} of {COPIES} copies"),
    });
}

fn stall_remedy(cause: StallCause, volume: &str) -> String {
    match cause {
        StallCause::NoQuorum => RESTORE_QUORUM.to_owned(),
        StallCause::Partitioned => {
            "check the network and the firewall between the writer's host and the storage nodes"
                .to_owned()
        }
        StallCause::SizeLimit => {
            format!("drop or truncate tables, or run `sixfold volume limit {volume} SIZE`")
        }
        StallCause::Suspended => "wait for `sixfold volume upgrade` to finish".to_owned(),
        StallCause::RpoLimit => {
            format!(
                "bring a secondary region back, or run `sixfold global rpo-limit off --name {volume}`"
            )
        }
        _ => format!("`sixfold cluster show {volume}` says what each instance is waiting for"),
    }
}

pub(crate) fn disks(facts: &Facts, findings: &mut Findings) {
    skip_unreached_hosts(facts, findings, "free space");
    let mut least = None::<u64>;
    for (host, checkup) in facts.checkups() {
        checkup.disk_errors.iter().for_each(|error| findings.skip(format!("{host}: {error}")));
        if !checkup.hung.is_empty() {
            let message =
                format!("{host}: the disk of {} does not answer", checkup.hung.join(", "));
            let remedy = "look for I/O errors with `dmesg` on that host; repair or replace the disk, or reboot the host";
            findings.problem(Level::Warning, message, remedy);
        }
        checkup.disks.iter().for_each(|disk| check_inodes(findings, host, disk));
        // Some network file systems report no size.
        for disk in checkup.disks.iter().filter(|disk| disk.total_bytes > 0) {
            let percent = disk.free_bytes.saturating_mul(100) / disk.total_bytes;
            least = Some(least.map_or(percent, |least| least.min(percent)));
            let level = if disk.free_bytes < DISK_FAILURE_BYTES || percent < DISK_FAILURE_PERCENT {
                Level::Failure
            } else if percent < DISK_WARNING_PERCENT {
                Level::Warning
            } else {
                continue;
            };
            let (path, free) = (&disk.path, size::format(disk.free_bytes));
            findings.problem(
                level,
                format!("{host}: {path} has {free} free ({percent}%)"),
                FREE_SPACE,
            );
        }
    }
    if let Some(percent) = least {
        findings.otherwise(format!("the fullest disk has {percent}% free"));
    } else if findings.all.is_empty() {
        findings.skip("no disk reports its size");
    }
}

fn check_inodes(findings: &mut Findings, host: &str, disk: &Disk) {
    let Disk { path, free_inodes, total_inodes, .. } = disk;
    let Some(percent) = free_inodes.saturating_mul(100).checked_div(*total_inodes) else { return };
    if percent < DISK_WARNING_PERCENT {
        let level = if percent < DISK_FAILURE_PERCENT { Level::Failure } else { Level::Warning };
        findings.problem(
            level,
            format!("{host}: {path} has {free_inodes} free inodes ({percent}%)"),
            "find the directories with the most files (`du --inodes`), and delete some, or enlarge the file system",
        );
    }
}
