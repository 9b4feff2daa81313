//! Checks of the clusters, their instances, their backup and their other regions.

use std::collections::BTreeSet;

use admin::clusters::endpoint_warnings;
use admin::declarations::{self, Effect};
use admin::global::{HOW_TO_MATCH_RULES, Report};
use input::size;
use registry::InstanceState;
use registry::{ClusterRecord, DbState, HostStatus, NODE_SILENT_MS, ObservedCluster};

use super::shared::{need_control, start_remedy};
use crate::doctor::facts::{Facts, Setup};
use crate::doctor::finding::{Findings, Level};

/// An archiver that keeps up has far less log left to upload.
const BACKUP_BEHIND_BYTES: u64 = 256 << 20;

pub(crate) fn clusters(facts: &Facts, findings: &mut Findings) {
    let Some(control) = need_control(facts, findings) else { return };
    let survey = &control.survey;
    for ObservedCluster { cluster, state, problem, instances } in &control.clusters {
        let name = &cluster.name;
        let show = format!("correct the cause, then follow `sixfold cluster show {name}`");
        if matches!(state, DbState::Failed | DbState::Stalled | DbState::StorageFull) {
            // The check of the quorums has named a stall's cause.
            let why = problem.iter().filter(|_| *state == DbState::Failed);
            let why: String = why.map(|problem| format!(": {problem}")).collect();
            findings.problem(
                Level::Failure,
                format!("cluster {name} is {}{why}", state.as_str()),
                &show,
            );
        }
        if let Some(blue) = cluster.options.green_of.as_ref().filter(|_| *state == DbState::Stopped)
        {
            findings.problem(
                Level::Warning,
                format!("cluster {name} is stopped, so cluster {blue} keeps all its WAL for it"),
                format!(
                    "run `sixfold cluster start {name}`, or `sixfold blue-green delete {blue}`"
                ),
            );
        }
        pooler(cluster, findings);
        let failed = instances.iter().filter(|instance| instance.state == DbState::Failed);
        for instance in failed.clone() {
            let why = instance.problem.as_deref().unwrap_or("the cause is unknown");
            let message = format!("instance {} of cluster {name} has failed: {why}", instance.name);
            findings.problem(Level::Warning, message, &show);
        }
        for waiting in survey.health.waiting.iter().filter(|waiting| waiting.cluster == *name) {
            if failed.clone().all(|instance| Some(&instance.name) != waiting.instance.as_ref()) {
                let part =
                    waiting.instance.as_ref().map(|instance| format!("instance {instance} of "));
                let message = format!(
                    "{}cluster {name} is not available: {}",
                    part.unwrap_or_default(),
                    waiting.reason
                );
                findings.problem(Level::Warning, message, format!("if that lasts, {show}"));
            }
        }
    }
    for status in &control.clusters {
        declaration(status, findings);
        empty_endpoints(status, findings);
    }
    for ObservedCluster { cluster, .. } in &control.clusters {
        let zones: BTreeSet<&String> =
            cluster.instances.iter().map(|instance| &instance.zone).collect();
        let is_elsewhere = |agent: &HostStatus| {
            agent.seen_ms_ago.is_some_and(|ms| ms < NODE_SILENT_MS)
                && agent.host.zones.iter().all(|zone| !zones.contains(zone))
        };
        if let (Some(zone), 1, 2..) = (zones.first(), zones.len(), cluster.instances.len())
            && control.agents.iter().any(is_elsewhere)
        {
            let name = &cluster.name;
            findings.problem(
                Level::Warning,
                format!("all instances of cluster {name} are in zone {zone}, so no replica would outlast its loss"),
                format!("run `sixfold cluster add-instance {name}`, which takes another zone, then remove one of the others"),
            );
        }
    }
    for name in &control.interrupted_imports {
        findings.problem(
            Level::Warning,
            format!("the import into volume {name} was interrupted, and a PostgreSQL source may keep its WAL and fill its disk"),
            "run its `sixfold import` again to resume it, or with --cancel to remove it",
        );
    }
    // Deleting an import's volume would leave its replication slot on the source.
    let is_import = |name: &str| control.interrupted_imports.iter().any(|import| import == name);
    for volume in &survey.status.volumes {
        let name = registry::final_name(&volume.name);
        if name.is_some_and(|name| !registry::is_temporary(name) && !is_import(name)) {
            findings.problem(
                Level::Warning,
                format!("volume {} is a restore or clone that has not finished", volume.name),
                format!("if its command has ended, run that again, or free the space with `sixfold volume delete {}`", volume.name),
            );
        }
    }
    // No agent speaks for an instance that was started by hand.
    for instance in survey.status.instances.iter().filter(|_| control.agents.is_empty()) {
        let beat = &instance.heartbeat;
        let volume = survey.status.volumes.iter().find(|volume| volume.id == beat.volume);
        let is_lost =
            instance.seen_ms_ago >= NODE_SILENT_MS && beat.state() != InstanceState::Stopped;
        if let Some(volume) = volume.filter(|_| is_lost) {
            let is_writer = volume.writer.as_ref() == Some(&beat.name);
            let (level, effect) = if is_writer {
                (Level::Failure, ", so the volume has no writer")
            } else {
                (Level::Warning, "")
            };
            let message = format!(
                "instance {} of volume {} sends no heartbeats{effect}",
                beat.name, volume.name
            );
            findings.problem(level, message, start_remedy(facts, &beat.name));
        }
    }
    findings.otherwise("no cluster or instance has failed");
}

fn empty_endpoints(status: &ObservedCluster, findings: &mut Findings) {
    if status.state == DbState::Deleting {
        return;
    }
    for (warning, remedy) in endpoint_warnings(status) {
        let message = format!("cluster {}: {warning}", status.cluster.name);
        findings.problem(Level::Warning, message, remedy);
    }
}

fn declaration(status: &ObservedCluster, findings: &mut Findings) {
    if let Effect::Failed(problems) = declarations::effect(status) {
        let name = &status.cluster.name;
        findings.problem(
            Level::Warning,
            format!("the declaration of cluster {name} is not in force: {problems}"),
            "correct the cause or the declaration; it is tried again every 20 seconds",
        );
    }
}

fn pooler(cluster: &ClusterRecord, findings: &mut Findings) {
    for warning in admin::pooler::warnings(cluster) {
        let level = if warning.blocks_logins { Level::Failure } else { Level::Warning };
        findings.problem(level, format!("in cluster {}, {warning}", cluster.name),
"correct that, and the pooler follows by itself; until then, these clients can use the direct endpoints");
    }
}

pub(crate) fn backup(facts: &Facts, findings: &mut Findings) {
    let Some(control) = need_control(facts, findings) else { return };
    let Some(config) = &control.backup.config else {
        let remedy = match facts.setup {
            Setup::Installed => "run `sixfold backup enable LOCATION`",
            Setup::Development => "run `sixfold dev up --backup URL`",
            Setup::Kubernetes => "set backup.url in the chart's values",
            Setup::Manual => "start every `sixfold control` with --backup URL",
        };
        return findings.problem(
            Level::Warning,
            "backup is off, so nothing can be restored",
            remedy,
        );
    };
    let remedy = "unless that says what to do, check the nodes that it names, and the bucket's credentials, quota and network; `sixfold backup status` shows what can be restored";
    let volumes = control.survey.status.volumes.iter();
    for volume in
        volumes.filter(|volume| volume.initialized && !registry::is_temporary(&volume.name))
    {
        let archiver =
            control.backup.archivers.iter().find(|archiver| archiver.volume == volume.id);
        // The drills of a name cover the volumes that were set aside.
        if archiver.is_some_and(|archiver| archiver.verify_failed)
            && !registry::is_set_aside(&volume.name)
        {
            findings.problem(
                Level::Failure,
                format!("the last restore drill of volume {} has failed", volume.name),
                format!("`sixfold backup status` says why; correct that, and run `sixfold backup verify --volume {}`", volume.name),
            );
        }
        for warning in archiver.iter().flat_map(|archiver| &archiver.warnings) {
            let (what, remedy) = warning.rsplit_once("; ").unwrap_or((warning, "correct that"));
            let message = format!("in the backup of volume {}, {what}", volume.name);
            findings.problem(Level::Warning, message, remedy);
        }
        let node = archiver.map(|archiver| archiver.node);
        if let Some(node) = node.filter(|node| control.survey.check_up(node.as_str()).is_err()) {
            findings.problem(
                Level::Warning,
                format!(
                    "the backup of volume {} is on node {node}, which is down or full",
                    volume.name
                ),
                "if it is down, another node takes over within about five seconds; run `sixfold doctor` again then",
            );
            continue;
        }
        let (level, what) = match archiver.map(|archiver| (&archiver.problem, archiver.lag_bytes)) {
            None => (Level::Warning, "has no storage node to run on".to_owned()),
            Some((Some(problem), _)) => (Level::Failure, format!("makes no progress: {problem}")),
            Some((None, lag)) if lag >= BACKUP_BEHIND_BYTES => {
                (Level::Warning, format!("is {} of log behind", size::format(lag)))
            }
            Some(_) => continue,
        };
        findings.problem(level, format!("the backup of volume {} {what}", volume.name), remedy);
    }
    if let Some(why) = &control.settings_problem {
        findings.problem(
            Level::Failure,
            format!("the clusters' settings and the audit trail do not reach the bucket: {why}"),
            "check the bucket's credentials, quota and network; until then, a restore after a total loss gets older rules and roles",
        );
    }
    // Each volume's archiver reports the same of the bucket.
    let archivers = || control.backup.archivers.iter();
    let dangers: BTreeSet<_> = archivers().flat_map(|archiver| &archiver.bucket_dangers).collect();
    let warnings: BTreeSet<_> =
        archivers().flat_map(|archiver| &archiver.bucket_warnings).collect();
    for (level, hazards) in [(Level::Failure, dangers), (Level::Warning, warnings)] {
        for hazard in hazards {
            let (message, remedy) = hazard.rsplit_once("; ").unwrap_or((hazard, "correct that"));
            let remedy = format!(
                "{remedy}. `sixfold backup status` looks again at once, this check within half an hour"
            );
            findings.problem(level, message, remedy);
        }
    }
    findings.otherwise(format!("backup to {} keeps up", config.url));
}

pub(crate) fn regions(facts: &Facts, findings: &mut Findings) {
    let Some(control) = need_control(facts, findings) else { return };
    for Report { name, regions, .. } in control.globals.iter().map(Report::new) {
        for region in regions {
            let level = match region.state {
                "diverged" => Level::Failure,
                "unreachable" | "disconnected" => Level::Warning,
                _ if region.problem.is_some() => Level::Warning,
                _ => continue,
            };
            let why = region.problem.map(|problem| format!(": {problem}")).unwrap_or_default();
            findings.problem(
                level,
                format!("region {} of {name} is {}{why}", region.name, region.state),
                format!("check that region and the network to it, then follow `sixfold global status --name {name}`"),
            );
        }
    }
    for difference in &control.rule_differences {
        findings.problem(Level::Warning, difference.clone(), HOW_TO_MATCH_RULES.to_owned());
    }
    findings.otherwise(if control.globals.is_empty() {
        "no database spans regions"
    } else {
        "all regions are connected"
    });
}
