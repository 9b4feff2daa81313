//! The status for people: an overview of each cluster, and tables of the details.

use std::collections::BTreeMap;

use admin::status::{GroupMember, Instance, Report};
use input::plural;
use registry::{
    DbState, InstanceFitness, InstanceState, NodeState, READER_ENDPOINT, WRITER_ENDPOINT,
};

use super::answers::{ASK_DOCTOR, Facts};
use crate::cli::groups::{GroupPage, LISTED_MAX};
use crate::commands::cluster::endpoints::shown_endpoint;
use crate::output::{row, table};

/// A replica that is less behind has no hold to speak of.
const HOLD_SHOWN_MS: u64 = 2_000;

/// Whether the cluster is up, safe and backed up; then its endpoints, its instances and what else needs attention.
pub(super) fn overview(facts: &Facts<'_>, further_notes: Vec<String>) -> String {
    let Report { volume, instances, processes, .. } = facts.report;
    let describe = |instance: &Instance| {
        // Only the control plane knows the roles.
        let role = volume.id.as_ref().map(|_| format!("{}, ", instance.role));
        let lag = instance.lag_ms.filter(|_| is_ready(instance) && instance.role != "writer");
        let lag = lag.map(|lag| format!(", {lag} ms behind"));
        let (role, lag) = (role.unwrap_or_default(), lag.unwrap_or_default());
        let name = name_of(instance);
        let mut known = facts.cluster.iter().flat_map(|status| &status.instances);
        let state = match known.find(|known| known.name == name).map(|known| known.state) {
            Some(state @ (DbState::Stopped | DbState::Paused)) => state.as_str(),
            _ => &instance.state,
        };
        format!("{name} ({role}{state}{lag})")
    };
    // The answers have named the storage nodes.
    let services = processes.iter().filter(|line| !["node", "compute"].contains(&&*line.role));
    let stopped = services.filter(|line| line.state != "running");
    let mut notes: Vec<_> =
        stopped.map(|line| format!("{} is {}", line.name, line.state)).collect();
    notes.extend(instances.iter().flat_map(instance_notes));
    let activation = volume.activation.as_ref();
    notes.extend(activation.and_then(|known| admin::volumes::notice(known, &volume.name)));
    notes.extend(further_notes);

    let mut answers = [facts.up(), facts.safe(), facts.backed_up()];
    let next = answers.iter().flatten().find(|line| *line == ASK_DOCTOR).cloned();
    answers.iter_mut().for_each(|lines| lines.retain(|line| line != ASK_DOCTOR));
    let [up, safe, backed_up] = answers;
    let is_bare = facts.cluster.is_none() && facts.health.is_some();
    let mut out = format!("{} {}\n", if is_bare { "volume" } else { "cluster" }, volume.name);
    for (label, lines) in [
        ("up:", up),
        ("safe:", safe),
        ("backed up:", backed_up),
        ("endpoints:", endpoints(facts)),
        ("instances:", instances.iter().map(describe).collect()),
        ("notes:", notes),
        ("next:", Vec::from_iter(next)),
    ] {
        for (index, line) in lines.iter().flat_map(|text| text.lines()).enumerate() {
            out.push_str(&format!("  {:12}{line}\n", if index == 0 { label } else { "" }));
        }
    }
    out
}

/// The writer and reader endpoints as `cluster show` has them. Without the control plane, one address of each is known.
fn endpoints(facts: &Facts<'_>) -> Vec<String> {
    let known = &facts.report.endpoints;
    let line = |(name, address): (&str, &Option<String>)| {
        let cluster = facts.cluster.map(|status| &status.cluster);
        let all =
            cluster.and_then(|cluster| Some(shown_endpoint(cluster, cluster.endpoint(name)?)));
        let addresses = all.filter(|all| !all.is_empty()).or_else(|| address.clone())?;
        Some(format!("{name} {addresses}"))
    };
    [(WRITER_ENDPOINT, &known.writer), (READER_ENDPOINT, &known.reader)]
        .into_iter()
        .filter_map(line)
        .collect()
}

/// The volume's log positions, the processes, the copies and the instances.
pub(super) fn details(report: &Report, page: &GroupPage) -> String {
    let mut out = String::new();
    let volume = &report.volume;
    let number = |n: Option<u64>| n.map_or_else(|| "?".to_owned(), |n| n.to_string());
    let lsn = |lsn: &Option<String>| lsn.clone().unwrap_or_else(|| "?".to_owned());
    let line = format!(
        "volume {}: {}; epoch {}, timeline {}, VCL {}, VDL {}, low-water mark {}\n",
        volume.name,
        volume.state,
        number(volume.epoch),
        number(volume.timeline.map(u64::from)),
        lsn(&volume.vcl),
        lsn(&volume.vdl),
        lsn(&volume.low_water_mark),
    );
    out.push_str(&line);
    let mut rows = vec![row(["process", "role", "az", "pid", "address", "state"])];
    rows.extend(report.processes.iter().map(|p| {
        let az = p.az.as_deref().unwrap_or("-");
        let name = p.instance_name.as_ref().unwrap_or(&p.name);
        row([name, &p.role, az, &optional(p.pid), &p.address, p.node_state.unwrap_or(&p.state)])
    }));
    table(&mut out, &rows);
    for process in &report.processes {
        let errors = process.last_error.iter();
        out.extend(errors.map(|error| format!("last error of {}: {error}\n", process.name)));
    }
    if page.lists(report.groups.len()) {
        groups(&mut out, report);
    } else {
        summary(&mut out, report);
    }
    let mut lines = report.instances.clone();
    // Only the control plane knows the roles.
    if volume.id.is_none() {
        lines.iter_mut().for_each(|line| "?".clone_into(&mut line.role));
    }
    instances(&mut out, &lines);
    let renamed = lines.iter().filter(|instance| name_of(instance) != instance.name);
    let renamed: Vec<_> = renamed.map(|of| format!("{} is `{}`", name_of(of), of.name)).collect();
    if !renamed.is_empty() {
        out.push_str(&format!("in metrics, JSON and SQL, {}\n", renamed.join(", ")));
    }
    out
}

/// A complete copy on a full disk takes no writes.
fn copy_state<'a>(report: &'a Report) -> impl Fn(&'a GroupMember) -> &'a str {
    let full = report
        .processes
        .iter()
        .filter(|process| process.node_state == Some(NodeState::Full.as_str()));
    let full: Vec<_> = full.map(|process| &process.name).collect();
    move |member| match member.state.as_str() {
        "healthy" if full.contains(&&member.node) => "full",
        state => state,
    }
}

fn groups(out: &mut String, report: &Report) {
    let state = copy_state(report);
    let mut rows = vec![row(["group", "member", "SCL", "state"])];
    for group in &report.groups {
        rows.extend(group.members.iter().map(|m| {
            row([&group.id.to_string(), &m.node, m.scl.as_deref().unwrap_or("-"), state(m)])
        }));
        rows.extend(group.joining.iter().map(|m| {
            let state = format!("joining, {}", state(m));
            row([&group.id.to_string(), &m.node, m.scl.as_deref().unwrap_or("-"), &state])
        }));
    }
    table(out, &rows);
}

/// The copies by member, and how many groups have how many healthy ones.
fn summary(out: &mut String, report: &Report) {
    const STATES: [&str; 6] = ["healthy", "full", "downloading", "hydrating", "missing", "down"];
    let (all, state) = (&report.groups, copy_state(report));
    let mut nodes: BTreeMap<&str, BTreeMap<&str, usize>> = BTreeMap::new();
    let mut by_copies: BTreeMap<usize, Vec<u32>> = BTreeMap::new();
    for group in all {
        let members = group.members.iter().map(|member| (member, state(member)));
        for (member, state) in members.chain(group.joining.iter().map(|of| (of, "joining"))) {
            *nodes.entry(&member.node).or_default().entry(state).or_default() += 1;
        }
        let healthy = group.members.iter().filter(|member| state(member) == STATES[0]).count();
        by_copies.entry(healthy).or_default().push(group.id);
    }
    let columns = || STATES.into_iter().chain(["joining"]);
    let mut rows = vec![["member"].into_iter().chain(columns()).map(str::to_owned).collect()];
    rows.extend(nodes.iter().map(|(node, counts)| {
        let count = |state| counts.get(state).unwrap_or(&0).to_string();
        [(*node).to_owned()].into_iter().chain(columns().map(count)).collect()
    }));
    table(out, &rows);
    for (copies, ids) in &by_copies {
        let (groups, healthy) = (plural(all.len(), "group"), plural(copies, "healthy copy"));
        let verb = if ids.len() == 1 { "has" } else { "have" };
        out.push_str(&format!("{} of {groups} {verb} {healthy}", ids.len()));
        if !quorum::is_fully_replicated(*copies) {
            let first: Vec<String> = ids.iter().take(LISTED_MAX).map(u32::to_string).collect();
            let more = if ids.len() > LISTED_MAX { ", ..." } else { "" };
            out.push_str(&format!(": {}{more}", first.join(", ")));
        }
        out.push('\n');
    }
    out.push_str("--groups FIRST-LAST lists their copies\n");
}

/// A table of instances.
pub(crate) fn instances(out: &mut String, instances: &[Instance]) {
    let head = [
        "instance",
        "role",
        "address",
        "server pid",
        "daemon pid",
        "replayed LSN",
        "lag",
        "cache",
        "state",
    ];
    let mut rows = vec![row(head)];
    rows.extend(instances.iter().map(|i| {
        let (pid, daemon) = (optional(i.pid), optional(i.daemon_pid));
        let replayed = i.replay_lsn.as_deref().unwrap_or("-");
        let lag = i.lag_ms.map_or_else(|| "-".to_owned(), |lag| format!("{lag} ms"));
        let cache = i.page_cache.as_deref().unwrap_or("-");
        row([name_of(i), &i.role, &i.endpoint, &pid, &daemon, replayed, &lag, cache, &i.state])
    }));
    table(out, &rows);
}

/// What keeps an instance from serving as it should.
pub(crate) fn instance_notes(instance: &Instance) -> Vec<String> {
    let (name, mut notes) = (name_of(instance), Vec::new());
    if let Some(found) = &instance.fitness {
        let verdict = if found.is_unfit { "is unfit" } else { "cannot serve everything" };
        let causes = InstanceFitness::summarize(&found.causes);
        notes.extend(causes.map(|causes| format!("{name} {verdict}: {causes}")));
        notes.extend(found.older_release.iter().map(|note| format!("{name}: {note}")));
    }
    if let Some(hold) = instance.hold.as_ref().filter(|hold| hold.behind_ms >= HOLD_SHOWN_MS) {
        notes.push(format!("{name} {}; {}", hold.describe_lag(), hold.describe_cost()));
    }
    if let Some(obstacle) = &instance.waiting_for {
        notes.push(format!("{name} is still starting: {}; {}", obstacle.reason, obstacle.remedy));
    }
    notes
}

pub(super) fn is_ready(instance: &Instance) -> bool {
    InstanceState::named(&instance.state) == InstanceState::Ready
}

pub(super) fn name_of(instance: &Instance) -> &str {
    instance.instance_name.as_ref().unwrap_or(&instance.name)
}

fn optional(number: Option<u32>) -> String {
    number.map_or_else(|| "-".to_owned(), |number| number.to_string())
}

#[cfg(test)]
mod tests {
    use admin::status::{Group, ProcessLine};

    use super::*;

    #[test]
    fn a_copy_on_a_full_disk_does_not_count_as_healthy() {
        let member = |node: &str| {
            let mut member = GroupMember::default();
            (member.node, member.state) = (node.to_owned(), "healthy".to_owned());
            member
        };
        let (mut report, mut full, mut group) =
            (Report::default(), ProcessLine::default(), Group::default());
        (full.name, full.node_state) = ("b1".to_owned(), Some(NodeState::Full.as_str()));
        group.members = ["a1", "a2", "b1", "b2", "c1", "c2"].map(member).into();
        (report.processes, report.groups) = (vec![full], vec![group]);
        let shown = |print: fn(&mut String, &Report)| {
            let mut out = String::new();
            print(&mut out, &report);
            out.split_whitespace().collect::<Vec<_>>().join(" ")
        };
        assert!(shown(groups).contains("0 a2 - healthy 0 b1 - full"), "{}", shown(groups));
        let summed = shown(summary);
        assert!(summed.contains("a2 1 0 0 0 0 0 0 b1 0 1 0 0 0 0 0"), "{summed}");
        assert!(summed.contains("1 of 1 group has 5 healthy copies: 0"), "{summed}");
    }
}
