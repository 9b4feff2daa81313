//! Whether a cluster is up, safe and backed up. An answer is `yes` only if everything that it rests on was observed.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use admin::status::{Group, GroupMember, Instance, ProcessLine, Report};
use backup::Time;
use input::{duration, plural, size};
use quorum::Quorum;
use registry::{
    ArchiverStatus, BackupState, DbState, Health, NodeState, ObservedCluster, WRITER_ENDPOINT,
};
use types::COPIES;

use super::print::{is_ready, name_of};

/// A backup that keeps up is far more recent. The alert `SixfoldBackupLagging` has the same limit.
const BACKUP_AGE_MAX: Duration = Duration::from_secs(60);
const NO_CONTROL_PLANE: &str = "the control plane does not answer";
pub(super) const ASK_DOCTOR: &str = "run `sixfold doctor`, which says what to do";
const SEE_BACKUP: &str = "`sixfold backup status` shows what can be restored";

/// What is known of one cluster, or of a volume that has none.
#[derive(Clone, Copy)]
pub(super) struct Facts<'a> {
    pub report: &'a Report,
    pub cluster: Option<&'a ObservedCluster>,
    /// `None` if the control plane has not answered.
    pub health: Option<&'a Health>,
    /// Likewise.
    pub backup: Option<&'a BackupState>,
    /// Says that backup is off, and how to turn it on in this kind of installation.
    pub backup_is_off: &'a str,
    /// Whether this is a development cluster, whose zones are all on this machine.
    pub is_local: bool,
    pub now: Time,
}

/// The first line is a verdict and its reason. Further lines explain it, or say what to do.
pub(super) type Answer = Vec<String>;

fn answer(verdict: &str, reason: &str, more: &[&str]) -> Answer {
    let more = more.iter().map(|line| (*line).to_owned());
    [format!("{verdict}, {reason}")].into_iter().chain(more).collect()
}

impl Facts<'_> {
    pub fn up(&self) -> Answer {
        let Report { volume, instances, processes, .. } = self.report;
        let name = &volume.name;
        if self.health.is_none() {
            let more = ["a running writer keeps committing, but nothing fails over", ASK_DOCTOR];
            return answer("unknown", NO_CONTROL_PLANE, &more);
        }
        if let Some(answer) = self.cluster.and_then(at_rest) {
            return answer;
        }
        if let Some(problem) = &volume.problem {
            let is_limited = self.cluster.is_some_and(|of| of.state == DbState::StorageFull);
            return answer(if is_limited { "partly" } else { "no" }, problem, &[ASK_DOCTOR]);
        }
        let ready: Vec<&Instance> = instances.iter().filter(|one| is_ready(one)).collect();
        let is_secondary = self.cluster.is_some_and(|of| of.cluster.secondary);
        let has_writer = volume.state != "no writer";
        let writer = ready.iter().find(|one| has_writer && one.role == "writer");
        if writer.is_none() && (ready.is_empty() || !is_secondary) {
            return self.without_writer();
        }
        if processes.iter().any(|process| process.role == "router" && process.state != "running")
            && self.cluster.is_some()
        {
            return answer(
                "no",
                "the router is not running, so no endpoint answers",
                &[ASK_DOCTOR],
            );
        }
        if let Some(answer) = self.cluster.and_then(unreachable) {
            return answer;
        }
        let Some(writer) = writer else {
            return answer("yes", "for reads; the writer is in the primary region", &[]);
        };
        let writing = self.fewest(|copy| self.takes_writes(copy));
        if quorum::can_write(writing) {
            let takes_writes = || format!("{} takes writes", name_of(writer));
            answer("yes", &self.cluster.and_then(read_only).unwrap_or_else(takes_writes), &[])
        } else if quorum::can_write(
            self.fewest(|copy| self.takes_writes(copy) || self.is_unseen(copy)),
        ) {
            let reason = format!("too few storage nodes of {name} answer this command");
            answer("unknown", &reason, &[ASK_DOCTOR])
        } else {
            let needed = Quorum::Write;
            let reason = format!("commits need {needed} copies, and only {writing} take writes");
            answer("no", &reason, &[ASK_DOCTOR])
        }
    }

    fn without_writer(&self) -> Answer {
        let name = &self.report.volume.name;
        let show = format!("`sixfold cluster show {name}` says what it is waiting for");
        match self.cluster {
            None if self.report.instances.is_empty() => {
                let serve =
                    format!("serve it with `sixfold cluster create {name} --existing-volume`");
                answer("no", "this volume has no cluster", &[&serve])
            }
            None => answer("no", "no writer is ready", &[ASK_DOCTOR]),
            Some(ObservedCluster { problem: Some(problem), .. }) => {
                answer("no", problem, &[ASK_DOCTOR])
            }
            Some(ObservedCluster { instances, state: DbState::Available, .. })
                if instances.is_empty() =>
            {
                let add = format!("add one with `sixfold cluster add-instance {name}`");
                answer("no", "it has no instance", &[&add])
            }
            Some(_) => answer("no", "no writer is ready", &[&show]),
        }
    }

    pub fn safe(&self) -> Answer {
        let Some(health) = self.health else { return answer("unknown", NO_CONTROL_PLANE, &[]) };
        if self.report.groups.is_empty() {
            return answer("not yet", "its volume has not been created", &[]);
        }
        let id = self.report.volume.id.as_deref();
        let reports = health.nodes.iter().filter(|node| node.state.takes_writes());
        let mut damaged = reports.flat_map(|node| &node.unbuildable);
        if damaged.any(|pages| Some(&*pages.volume.to_string()) == id) {
            return answer("no", "storage cannot build some of its pages", &[ASK_DOCTOR]);
        }
        let complete = self.fewest(is_complete);
        let working = self.fewest(|copy| is_complete(copy) && self.takes_writes(copy));
        if quorum::is_fully_replicated(working) {
            let zones =
                self.report.groups.iter().map(|group| self.by_zone(group, is_complete).len());
            let zones = plural(zones.min().unwrap_or(0), "zone");
            let place = if self.is_local { ", all on this machine" } else { "" };
            let reason = format!("{working} of {COPIES} copies in {zones}{place}");
            return answer("yes", &reason, &[&self.tolerance()]);
        }
        let reason = format!("{working} of {COPIES} copies work: {}", self.troubles());
        let may_have = |copy: &GroupMember| is_complete(copy) || self.is_unseen(copy);
        if quorum::can_recover(complete) {
            let verdict = if quorum::can_write(complete) { "degraded" } else { "at risk" };
            answer(verdict, &reason, &[&self.tolerance(), ASK_DOCTOR])
        } else if quorum::can_recover(self.fewest(may_have)) {
            answer("unknown", &reason, &[ASK_DOCTOR])
        } else if quorum::can_write(self.fewest(|copy| self.takes_writes(copy))) {
            answer("not yet", &reason, &[])
        } else {
            let keep = "the others may have the only copies of some commits, so keep their disks";
            answer("no", &reason, &[keep, ASK_DOCTOR])
        }
    }

    /// What else may be lost.
    fn tolerance(&self) -> String {
        let margin = |counts: &dyn Fn(&GroupMember) -> bool, suffices: fn(usize) -> bool| {
            let left = self.fewest(counts);
            let spare = (1..=left).take_while(|lost| suffices(left - lost)).count();
            let outlasts_zone = self.report.groups.iter().all(|group| {
                let zones = self.by_zone(group, counts);
                let all: usize = zones.values().sum();
                !zones.contains_key(&None) && zones.values().all(|lost| suffices(all - lost))
            });
            let zone = if outlasts_zone { " or a zone" } else { "" };
            (spare > 0).then(|| plural(spare, "copy") + zone)
        };
        let writes = margin(&|copy| self.takes_writes(copy), quorum::can_write);
        match (writes, margin(&is_complete, quorum::can_recover)) {
            (Some(writes), Some(data)) => {
                format!(
                    "writes survive the loss of {writes}\ncommitted data survives the loss of {data}"
                )
            }
            (None, Some(data)) => {
                format!(
                    "writes survive no further loss\ncommitted data survives the loss of {data}"
                )
            }
            (_, None) => "committed data may not survive another loss".to_owned(),
        }
    }

    /// Names the nodes whose copies do not work, by what is wrong with them.
    fn troubles(&self) -> String {
        let mut nodes: BTreeMap<&str, BTreeSet<&str>> = BTreeMap::new();
        for copy in self.report.groups.iter().flat_map(|group| &group.members) {
            let trouble = match copy.state.as_str() {
                "healthy" if self.takes_writes(copy) => continue,
                "healthy" => "full",
                "hydrating" | "missing" => "being rebuilt",
                "downloading" => "still downloading",
                _ if self.is_unseen(copy) => "not answering",
                _ => "down",
            };
            nodes.entry(trouble).or_default().insert(&copy.node);
        }
        let phrase = |(trouble, names): (&str, BTreeSet<&str>)| {
            let verb = if names.len() == 1 { "is" } else { "are" };
            format!("{} {verb} {trouble}", Vec::from_iter(names).join(", "))
        };
        nodes.into_iter().map(phrase).collect::<Vec<_>>().join("; ")
    }

    pub fn backed_up(&self) -> Answer {
        let Some(backup) = self.backup else { return answer("unknown", NO_CONTROL_PLANE, &[]) };
        let Some(config) = &backup.config else { return answer("no", self.backup_is_off, &[]) };
        let id = self.report.volume.id.as_deref();
        let own = backup.archivers.iter().find(|of| Some(&*of.volume.to_string()) == id);
        let Some(archiver) = own else {
            return answer("unknown", "no storage node reports on its backup", &[ASK_DOCTOR]);
        };
        let ArchiverStatus { node, problem, bucket_dangers, verify_failed, lag_bytes, .. } =
            archiver;
        if let Some(problem) = problem.as_ref().or(bucket_dangers.first()) {
            return answer("failing", problem, &[SEE_BACKUP, ASK_DOCTOR]);
        }
        if *verify_failed {
            let more = "`sixfold backup status` says why";
            return answer("failing", "its last restore drill has failed", &[more]);
        }
        let is_up = |process: &ProcessLine| ["running", "suspect"].contains(&&*process.state);
        if !self.node(node.as_str()).is_none_or(is_up) {
            let reason = format!("node {node}, which backs it up, is down or full");
            return answer(
                "unknown",
                &reason,
                &["if it is down, another takes over within about five seconds"],
            );
        }
        let Some(complete) = archiver.complete_before_us else {
            return answer(
                "not yet",
                &format!("its first backup to {} is running", config.url),
                &[],
            );
        };
        let age = self.now.since(Time(complete));
        let ago = duration::in_days(Duration::from_secs(age.as_secs()));
        let reason = format!("as of {ago} ago, in {}", config.url);
        if age <= BACKUP_AGE_MAX {
            let warnings = archiver.warnings.iter().map(|warning| format!("warning: {warning}"));
            return answer("yes", &reason, &[]).into_iter().chain(warnings).collect();
        }
        let waiting = format!("{} of log is not backed up yet", size::format(*lag_bytes));
        answer("behind", &format!("only {reason}"), &[&waiting, ASK_DOCTOR])
    }

    fn node(&self, name: &str) -> Option<&ProcessLine> {
        self.report.processes.iter().find(|line| line.role == "node" && line.name == name)
    }

    fn takes_writes(&self, copy: &GroupMember) -> bool {
        let is_full = |node: &ProcessLine| node.node_state == Some(NodeState::Full.as_str());
        (is_complete(copy) || copy.state == "downloading")
            && !self.node(&copy.node).is_some_and(is_full)
    }

    /// Its node runs but has not answered this command, perhaps only because of a firewall.
    fn is_unseen(&self, copy: &GroupMember) -> bool {
        copy.state == "down" && self.node(&copy.node).is_some_and(|node| node.state == "running")
    }

    /// The number of such copies in the protection group that has the fewest.
    fn fewest(&self, counts: impl Fn(&GroupMember) -> bool) -> usize {
        let of_group = |group: &Group| group.members.iter().filter(|copy| counts(copy)).count();
        self.report.groups.iter().map(of_group).min().unwrap_or(0)
    }

    fn by_zone(
        &self,
        group: &Group,
        counts: impl Fn(&GroupMember) -> bool,
    ) -> BTreeMap<Option<&str>, usize> {
        let mut zones = BTreeMap::new();
        for copy in group.members.iter().filter(|copy| counts(copy)) {
            *zones.entry(self.node(&copy.node).and_then(|node| node.az.as_deref())).or_default() +=
                1;
        }
        zones
    }
}

fn is_complete(copy: &GroupMember) -> bool {
    copy.state == "healthy"
}

/// The answer for a cluster whose instances are down on purpose.
fn at_rest(status: &ObservedCluster) -> Option<Answer> {
    let (name, reason) = (&status.cluster.name, format!("it is {}", status.state.as_str()));
    match status.state {
        DbState::Paused => Some(answer("paused", "it starts when a client connects", &[])),
        DbState::Stopped => {
            Some(answer("no", &reason, &[&format!("start it with `sixfold cluster start {name}`")]))
        }
        DbState::Stopping | DbState::Deleting => Some(answer("no", &reason, &[])),
        _ => None,
    }
}

/// The answer for a cluster that has a ready instance, if some clients still cannot use it.
fn unreachable(status: &ObservedCluster) -> Option<Answer> {
    let closed = status.cluster.endpoints.iter().filter(|endpoint| endpoint.options.is_closed);
    let closed: Vec<&str> = closed.map(|endpoint| endpoint.name.as_str()).collect();
    let verdict = if closed.contains(&WRITER_ENDPOINT) { "no" } else { "partly" };
    let reason = status
        .problem
        .clone()
        .or_else(|| Some(format!("no router is listening for the endpoint {}", closed.first()?)))?;
    Some(answer(verdict, &reason, &[ASK_DOCTOR]))
}

/// Why one side of a blue/green deployment takes no writes.
fn read_only(status: &ObservedCluster) -> Option<String> {
    let options = &status.cluster.options;
    if options.is_replaced {
        return Some("for reads; a switchover has replaced it".to_owned());
    }
    options.green_of.as_ref().map(|blue| format!("for reads; it is the green copy of {blue}"))
}

#[cfg(test)]
mod tests {
    use registry::{BackupConfig, ClusterRecord, EndpointOptions, EndpointRecord, EndpointTarget};

    use super::*;

    const ID: &str = "00000000000000000000000000000001";
    const NOW: Time = Time(1_000_000_000);

    /// A ready writer, and six copies. Those named have another state, and their nodes' processes too.
    fn report(changed: &[(&str, &str, &str)]) -> Report {
        let (mut report, mut group) = (Report::default(), Group::default());
        for name in ["a1", "a2", "b1", "b2", "c1", "c2"] {
            let found = changed.iter().find(|(nodes, ..)| nodes.contains(name));
            let (_, of_copy, of_node) = *found.unwrap_or(&("", "healthy", "running"));
            let (mut copy, mut node) = (GroupMember::default(), ProcessLine::default());
            (copy.node, copy.state) = (name.to_owned(), of_copy.to_owned());
            (node.role, node.name) = ("node".to_owned(), name.to_owned());
            (node.az, node.state) = (Some(name[..1].to_owned()), of_node.to_owned());
            node.node_state = (of_node == "full").then_some("full");
            group.members.push(copy);
            report.processes.push(node);
        }
        let mut writer = Instance::default();
        (writer.role, writer.state) = ("writer".to_owned(), "ready".to_owned());
        writer.instance_name = Some("local-1".to_owned());
        (report.volume.id, report.volume.name) = (Some(ID.to_owned()), "main".to_owned());
        (report.groups, report.instances) = (vec![group], vec![writer]);
        report
    }

    fn facts<'a>(report: &'a Report, health: Option<&'a Health>) -> Facts<'a> {
        let backup_is_off = "backup is off";
        Facts {
            report,
            cluster: None,
            health,
            backup: None,
            backup_is_off,
            is_local: false,
            now: NOW,
        }
    }

    #[test]
    fn each_lost_copy_lowers_what_is_promised() {
        let health = Health::default();
        for (changed, up, safe, margin) in [
            (
                &[][..],
                "yes, local-1 takes writes",
                "yes, 6 of 6 copies in 3 zones",
                "writes survive the loss of 2 copies or a zone\ncommitted data survives the loss of 3 copies",
            ),
            (
                &[("c1", "hydrating", "running")],
                "yes",
                "degraded, 5 of 6 copies work: c1 is being rebuilt",
                "writes survive the loss of 1 copy\ncommitted data survives the loss of 2 copies or a zone",
            ),
            (
                &[("c1 c2", "down", "down")],
                "yes",
                "degraded, 4 of 6 copies work: c1, c2 are down",
                "writes survive no further loss\ncommitted data survives the loss of 1 copy",
            ),
            (
                &[("c1 c2", "down", "down"), ("b2", "healthy", "full")],
                "no, commits need 4 copies, and only 3 take writes",
                "degraded, 3 of 6 copies work: c1, c2 are down; b2 is full",
                "writes survive no further loss",
            ),
            (
                &[("b2 c1 c2", "down", "down")],
                "no",
                "at risk, 3 of 6",
                "committed data may not survive",
            ),
            (&[("b1 b2 c1 c2", "down", "down")], "no", "no, 2 of 6", "the others may have"),
            (&[("b1 b2 c1 c2", "down", "running")], "unknown", "unknown, 2 of 6", ASK_DOCTOR),
            (&[("b1 b2 c1 c2", "downloading", "running")], "yes", "not yet, 2 of 6", ""),
        ] {
            let report = report(changed);
            let facts = facts(&report, Some(&health));
            let (is_up, is_safe) = (facts.up(), facts.safe());
            assert!(
                is_up[0].starts_with(up) && is_safe[0].starts_with(safe),
                "{is_up:?} {is_safe:?}"
            );
            assert!(is_safe.get(1).map_or("", String::as_str).starts_with(margin), "{is_safe:?}");
        }
    }

    #[test]
    fn the_worst_protection_group_decides() {
        let (mut both, health) = (report(&[]), Health::default());
        both.groups.extend(report(&[("a1", "missing", "running")]).groups);
        assert!(facts(&both, Some(&health)).safe()[0].starts_with("degraded, 5 of 6"));
    }

    #[test]
    fn nothing_is_claimed_without_the_control_plane_or_a_ready_writer() {
        let (mut report, health) = (report(&[]), Health::default());
        let blind = facts(&report, None);
        for answer in [blind.up(), blind.safe(), blind.backed_up()] {
            assert_eq!(answer[0], "unknown, the control plane does not answer");
        }
        "starting".clone_into(&mut report.instances[0].state);
        assert_eq!(facts(&report, Some(&health)).up()[0], "no, no writer is ready");
    }

    #[test]
    fn a_ready_writer_is_not_enough_if_clients_cannot_write_to_it() {
        let (report, health) = (report(&[]), Health::default());
        let said = |change: &dyn Fn(&mut ObservedCluster)| {
            let endpoint = |name: &str| EndpointRecord {
                name: name.to_owned(),
                target: EndpointTarget::Writer,
                listeners: Vec::new(),
                options: EndpointOptions::default(),
            };
            let endpoints = ["writer", "reader"].map(endpoint).into();
            let cluster = ClusterRecord { endpoints, ..ClusterRecord::default() };
            let (state, instances) = (DbState::Available, Vec::new());
            let mut status = ObservedCluster { cluster, state, problem: None, instances };
            change(&mut status);
            Facts { cluster: Some(&status), ..facts(&report, Some(&health)) }.up().remove(0)
        };
        assert_eq!(said(&|_| ()), "yes, local-1 takes writes");
        assert_eq!(said(&|of| of.problem = Some("no locale".to_owned())), "partly, no locale");
        let closed = |at: usize| said(&|of| of.cluster.endpoints[at].options.is_closed = true);
        assert_eq!(closed(0), "no, no router is listening for the endpoint writer");
        assert_eq!(closed(1), "partly, no router is listening for the endpoint reader");
        assert!(said(&|of| of.cluster.options.is_replaced = true).starts_with("yes, for reads"));
        let green = said(&|of| of.cluster.options.green_of = Some("main".to_owned()));
        assert_eq!(green, "yes, for reads; it is the green copy of main");
    }

    #[test]
    fn a_backup_counts_only_while_it_is_recent_and_has_no_problem() {
        let report = report(&[("c1", "down", "down")]);
        let said = |is_on: bool, change: &dyn Fn(&mut ArchiverStatus)| {
            let (volume, node) = (ID.parse().expect("an id"), "a1".parse().expect("a name"));
            let mut archiver = ArchiverStatus::new(volume, node);
            archiver.complete_before_us = Some(NOW.0 - 2_500_000);
            change(&mut archiver);
            let config = is_on.then(|| BackupConfig::new("s3://b".to_owned(), 1));
            let backup = BackupState { config, archivers: vec![archiver] };
            Facts { backup: Some(&backup), ..facts(&report, None) }.backed_up().join("\n")
        };
        assert_eq!(said(false, &|_| ()), "no, backup is off");
        assert_eq!(said(true, &|_| ()), "yes, as of 2s ago, in s3://b");
        let warned = said(true, &|of| of.warnings.push("objects were lost".to_owned()));
        assert!(warned.ends_with("\nwarning: objects were lost"), "{warned}");
        let old = said(true, &|of| of.complete_before_us = Some(NOW.0 - 300_000_000));
        assert!(old.starts_with("behind, only as of 5m ago, in s3://b\n"), "{old}");
        let denied = said(true, &|of| of.problem = Some("denied".to_owned()));
        assert!(denied.starts_with("failing, denied\n"), "{denied}");
        assert!(said(true, &|of| of.bucket_dangers.push(String::new())).starts_with("failing"));
        assert!(said(true, &|of| of.verify_failed = true).starts_with("failing"));
        assert!(said(true, &|of| of.complete_before_us = None).starts_with("not yet"));
        assert!(said(true, &|of| of.node = "c1".parse().expect("a name")).starts_with("unknown"));
        assert!(said(true, &|of| of.volume = types::VolumeId(2)).starts_with("unknown"));
    }
}
