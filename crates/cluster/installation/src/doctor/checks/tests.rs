//! Each check on a healthy installation with one thing wrong.

use std::collections::BTreeMap;

use admin::nodes::Survey;
use registry::{
    ArchiverStatus, BackupConfig, BackupState, ControlStatus, Health, HostMark, NodeState, Stall,
    StallCause, VolumeHealth,
};
use serde_json::json;

use crate::client::certificates;
use crate::client::checkup::{Checkup, Disk, Expiry};
use crate::client::jobs::StoppedJob;
use crate::client::policy::PolicyStatus;
use crate::client::report::{HostReport, ServiceReport, ServiceState};
use crate::doctor::facts::{Host, HostAnswers};
use crate::doctor::finding::Level::{self, Failure, Skipped, Warning};

use super::*;
use crate::doctor::facts::{Control, Download, Setup};

mod installed;

const ID: &str = "00000000000000000000000000000001";
const NODES: [&str; 6] = ["a1", "a2", "b1", "b2", "c1", "c2"];
const DAY: u64 = 86_400;
const NOW: u64 = 1_000 * DAY;

fn healthy_control() -> Control {
    let node = |name: &str| {
        json!({
            "name": name, "node": name, "az": &name[..1], "address": "there", "incarnation": ID,
            "pid": 1, "seen_ms_ago": 10, "segments": 1
        })
    };
    let volume = json!({
        "cluster": ID, "id": ID, "name": "main", "epoch": 1, "timeline": 1, "geometry_epoch": 1,
        "group_bytes": 1, "initialized": true,
        "groups": [{"id": 0, "membership_epoch": 1, "members": NODES.map(node)}]
    });
    let status = json!({"cluster": ID, "pid": 1, "nodes": NODES.map(node), "volumes": [volume], "instances": []});
    let status: ControlStatus = serde_json::from_value(status).expect("a status");
    let mut health = Health::default();
    health.version = Some("1.0".to_owned());
    health.nodes = status.nodes.iter().map(Into::into).collect();
    let backup = BackupState {
        config: Some(BackupConfig::new("s3://bucket".to_owned(), DAY)),
        archivers: vec![ArchiverStatus::new(status.volumes[0].id, status.nodes[5].name)],
    };
    let answers = NODES.map(|name| (name.to_owned(), Vec::new())).into();
    let (clusters, agents, marks) = Default::default();
    Control {
        leader: "there".to_owned(),
        survey: Survey { status, health, answers },
        clusters,
        agents,
        marks,
        policy: None,
        backup,
        settings_problem: None,
        globals: Vec::new(),
        rule_differences: Vec::new(),
        replicas: Vec::new(),
        failed_downloads: Vec::new(),
        interrupted_imports: Vec::new(),
    }
}

fn healthy() -> Facts {
    let host = |number: u8| {
        let mut answers = HostAnswers {
            report: HostReport::default(),
            servers: BTreeMap::new(),
            checkup: Checkup::default(),
            renewal: certificates::Status::default(),
            ahead_ms: (-5, 5),
            policy: Ok(PolicyStatus::default()),
            lacks_policy_changes: false,
        };
        "1.0".clone_into(&mut answers.report.installed_version);
        answers.report.services = vec![ServiceReport {
            name: "api".to_owned(),
            state: ServiceState::Running,
            ..ServiceReport::default()
        }];
        answers.servers = [("postgresql 15".to_owned(), "15.9".to_owned())].into();
        answers.checkup.disks = vec![Disk {
            path: "/data".to_owned(),
            free_bytes: 50 << 30,
            total_bytes: 100 << 30,
            free_inodes: 900_000,
            total_inodes: 1_000_000,
        }];
        answers.checkup.certificates = vec![Expiry {
            name: "node/a1".to_owned(),
            is_ca: false,
            not_before: NOW - 165 * DAY,
            not_after: NOW + 200 * DAY,
        }];
        Host {
            name: format!("host{number}"),
            answers: Ok(answers),
            address: [10, 0, 0, number].into(),
            is_unreachable: false,
        }
    };
    Facts {
        setup: Setup::Installed,
        version: "1.0".to_owned(),
        now: NOW,
        control: Ok(healthy_control()),
        has_store_trouble: false,
        awaits_joins: false,
        control_ports: [("there".to_owned(), true)].into(),
        node_ports: BTreeMap::new(),
        hosts: [1, 2, 3].map(host).into(),
        releases: BTreeMap::new(),
        local: Checkup::default(),
        stopped_processes: Vec::new(),
        stopped_jobs: Vec::new(),
        open_endpoints: BTreeMap::new(),
    }
}

fn control(facts: &mut Facts) -> &mut Control {
    facts.control.as_mut().expect("it answers")
}

fn host2(facts: &mut Facts) -> &mut HostAnswers {
    facts.hosts[1].answers.as_mut().expect("it answers")
}

/// The findings other than `ok` are these: check, level, and a part of the message or the remedy.
#[track_caller]
fn expect(change: impl FnOnce(&mut Facts), expected: &[(&str, Level, &str)]) {
    let mut facts = healthy();
    change(&mut facts);
    let mut findings = all(&facts);
    for (check, _) in CHECKS.into_iter().filter(|(check, _)| applies(check, &facts)) {
        assert!(findings.iter().any(|finding| finding.check == check), "{check} says nothing");
    }
    findings.retain(|finding| finding.level != Level::Ok);
    assert_eq!(findings.len(), expected.len(), "{findings:#?}");
    for (finding, (check, level, part)) in findings.iter().zip(expected) {
        let text = format!("{} {}", finding.message, finding.remedy.as_deref().unwrap_or_default());
        assert!(
            finding.check == *check && finding.level == *level && text.contains(part),
            "{finding:#?}"
        );
    }
}

#[test]
fn a_healthy_installation_has_nothing_to_report() {
    expect(|_| {}, &[]);
}

#[test]
fn a_replica_is_named_from_half_of_a_limit_of_its_hold_on() {
    let behind = |seconds: u64| {
        move |facts: &mut Facts| {
            let hold = json!({ "replay": "waiting_for_query", "behind_ms": seconds * 1000, "limit_seconds": 600 });
            let replica = json!({ "name": "reports", "volume": ID, "hold": hold });
            control(facts).replicas = vec![serde_json::from_value(replica).expect("a replica")];
        }
    };
    expect(behind(300), &[]);
    expect(behind(301), &[("replicas", Warning, "replica reports of volume main is 5m 1s")]);
}

#[test]
fn a_host_without_mtu_probing_and_a_failing_download_are_named() {
    expect(
        |facts| host2(facts).checkup.lacks_mtu_probing = true,
        &[("services", Warning, "host2: net.ipv4")],
    );
    let failing =
        Download::Failing { node: "a1".to_owned(), why: "object X is corrupt".to_owned() };
    let unknown = Download::Unknown("node a1: timed out".to_owned());
    for (download, level, text) in [(failing, Failure, "object X"), (unknown, Warning, "timed out")]
    {
        expect(
            |facts| control(facts).failed_downloads.push(("main".to_owned(), download)),
            &[("pages", level, text)],
        );
    }
}

#[test]
fn blocked_logins_what_a_pooler_cannot_represent_and_an_empty_endpoint_are_named_once() {
    let endpoint = |name: &str, blocked: Option<&str>| {
        let warnings = json!({"logins_blocked": blocked, "unsupported": ["line 3"]});
        registry::EndpointRecord {
            name: name.to_owned(),
            target: registry::EndpointTarget::Writer,
            listeners: Vec::new(),
            options: registry::EndpointEdits::default()
                .pool_warnings(serde_json::from_value(warnings).expect("warnings"))
                .into(),
        }
    };
    let empty = registry::EndpointRecord {
        name: "reports".to_owned(),
        target: registry::EndpointTarget::Custom {
            replicas_only: false,
            members: vec!["removed".to_owned()],
            excluded: Vec::new(),
        },
        listeners: Vec::new(),
        options: registry::EndpointEdits::default().into(),
    };
    let endpoints = [endpoint("one", Some("no rules")), endpoint("two", None), empty];
    let cluster = json!({"name": "shop", "endpoints": endpoints});
    let status = json!({"cluster": cluster, "state": "available", "instances": []});
    expect(
        |facts| control(facts).clusters.push(serde_json::from_value(status).expect("a cluster")),
        &[
            ("clusters", Failure, "logins are blocked at one: no rules"),
            ("clusters", Warning, "at one and two: line 3"),
            ("clusters", Warning, "cluster shop: endpoint reports has no members"),
        ],
    );
}

#[test]
fn instances_in_one_zone_are_named_if_another_zone_has_a_host() {
    let placed = |zones: [&'static str; 2], spare: &'static str| {
        move |facts: &mut Facts| {
            let instances = zones.map(|zone| json!({
                "name": "shop-1", "process": "", "id": 1, "zone": zone, "slot": 0, "tier": 1, "reboots": 0,
                "listener": {"host": "host1", "address": "127.0.0.1:5432"}, "parameters": {}, "annotations": {}
            }));
            let cluster = json!({"name": "shop", "instances": instances});
            let status = json!({"cluster": cluster, "state": "available", "instances": []});
            control(facts).clusters.push(serde_json::from_value(status).expect("a cluster"));
            let host = json!({"name": "host3", "zones": [spare], "addresses": [], "engines": [], "seen_ms_ago": 10});
            control(facts).agents.push(serde_json::from_value(host).expect("a host"));
        }
    };
    expect(placed(["a", "a"], "c"), &[("clusters", Warning, "cluster shop are in zone a")]);
    expect(placed(["a", "b"], "c"), &[]);
    expect(placed(["a", "a"], "a"), &[]);
}

#[test]
fn a_crash_loop_is_a_failure_and_costs_a_copy() {
    let change = |facts: &mut Facts| {
        let node = &mut control(facts).survey.health.nodes[0];
        (node.state, node.failed_starts, node.last_error) =
            (NodeState::Failing, 300, Some("cannot sync".to_owned()));
    };
    expect(
        change,
        &[
            ("nodes", Failure, "(300 starts in a row); last error: cannot sync"),
            ("quorum", Warning, "5 of 6"),
        ],
    );
}

#[test]
fn nodes_that_do_not_answer_count_as_down_whatever_the_control_plane_believes() {
    let change =
        |facts: &mut Facts| control(facts).survey.answers.retain(|name, _| name.as_str() < "b2");
    let down = |name| ("nodes", Warning, name);
    let (quorum, backup) = (("quorum", Failure, "3 of 6"), ("backup", Warning, "node c2"));
    expect(change, &[down("b2"), down("c1"), down("c2"), quorum, backup]);
}

#[test]
fn an_unfinished_volume_is_named_and_lacks_no_quorum() {
    let change = |facts: &mut Facts| {
        let survey = &mut control(facts).survey;
        let mut clone = survey.status.volumes[0].clone();
        (clone.name, clone.initialized) = ("copy.cloning".to_owned(), false);
        survey.health.volumes.push(VolumeHealth::new(clone.name.clone(), 0, None));
        survey.status.volumes.push(clone);
    };
    expect(change, &[("clusters", Warning, "sixfold volume delete copy.cloning")]);
    let of_an_import = |facts: &mut Facts| {
        change(facts);
        control(facts).interrupted_imports.push("copy".to_owned());
    };
    expect(of_an_import, &[("clusters", Warning, "import into volume copy was interrupted")]);
}

#[test]
fn replacing_a_node_is_suggested_only_if_its_zone_has_a_spare() {
    for (has_spare, remedy) in [(false, "on an empty disk"), (true, "sixfold node replace a1")] {
        let change = |facts: &mut Facts| {
            let survey = &mut control(facts).survey;
            survey.answers.remove("a1");
            if has_spare {
                let mut spare = survey.status.nodes[1].clone();
                spare.name = "a3".parse().expect("a name");
                survey.health.nodes.push((&spare).into());
                survey.status.nodes.push(spare);
                survey.answers.insert("a3".to_owned(), Vec::new());
            }
        };
        expect(change, &[("nodes", Warning, remedy), ("quorum", Warning, "5 of 6")]);
    }
}

#[test]
fn an_empty_control_store_is_to_be_recovered() {
    let mut facts = healthy();
    facts.control = Err("etcd holds no records".to_owned());
    facts.has_store_trouble = true;
    let findings = all(&facts);
    let found = findings.iter().find(|finding| finding.check == "control");
    let remedy = found.and_then(|finding| finding.remedy.as_deref()).expect("a remedy");
    assert!(remedy.contains("sixfold control recover"), "{remedy}");
}

#[test]
fn a_stall_has_the_remedy_of_its_cause() {
    let stall = Some(Stall::new(StallCause::SizeLimit, "too large".to_owned()));
    let volume = VolumeHealth::new("main".to_owned(), 6, stall);
    expect(
        |facts| control(facts).survey.health.volumes.push(volume),
        &[("quorum", Failure, "volume limit main")],
    );
}

#[test]
fn a_disk_that_hangs_is_named() {
    expect(
        |facts| host2(facts).checkup.hung.push("/data".to_owned()),
        &[("disks", Warning, "host2: the disk of /data does not answer")],
    );
}

#[test]
fn a_disk_with_free_space_and_few_inodes_is_named() {
    for (free, level) in [(90_000, Warning), (0, Failure)] {
        expect(
            |facts| host2(facts).checkup.disks[0].free_inodes = free,
            &[("disks", level, &format!("host2: /data has {free} free inodes"))],
        );
    }
    let reports_none = |facts: &mut Facts| {
        let disk = &mut host2(facts).checkup.disks[0];
        (disk.free_inodes, disk.total_inodes) = (0, 0);
    };
    expect(reports_none, &[]);
}

#[test]
fn disks_clocks_and_certificates_warn_before_they_fail() {
    for (gigabytes, level) in [(9, Warning), (1, Failure)] {
        expect(
            |facts| host2(facts).checkup.disks[0].free_bytes = gigabytes << 30,
            &[("disks", level, "host2: /data")],
        );
    }
    for (ms, level) in [(2_000, Warning), (-400_000, Failure)] {
        expect(|facts| host2(facts).ahead_ms = (ms, ms + 10), &[("clocks", level, "host2")]);
    }
    expect(|facts| host2(facts).ahead_ms = (-9_000, 9_000), &[]);
    for (end, level, part) in [
        (NOW + 9 * DAY, Warning, "in 9 days"),
        (NOW + 60, Failure, "within a day"),
        (NOW - 1, Failure, "has expired"),
    ] {
        expect(
            |facts| host2(facts).checkup.certificates[0].not_after = end,
            &[("certificates", level, part)],
        );
    }
}

#[test]
fn a_short_lived_certificate_is_fine_but_a_failing_renewal_is_not() {
    let shorten = |facts: &mut Facts| {
        let expiry = &mut host2(facts).checkup.certificates[0];
        (expiry.not_before, expiry.not_after) = (NOW - 3 * DAY, NOW + 5 * DAY);
    };
    expect(shorten, &[]);
    let fail = |facts: &mut Facts| host2(facts).renewal.problems.push("read-only".to_owned());
    expect(fail, &[("certificates", Warning, "read-only")]);
}

#[test]
fn a_backup_does_not_keep_up_on_a_node_that_has_just_died() {
    expect(
        |facts| drop(control(facts).survey.answers.remove("c2")),
        &[
            ("nodes", Warning, "c2"),
            ("quorum", Warning, "5 of 6"),
            ("backup", Warning, "on node c2, which is down"),
        ],
    );
}

#[test]
fn a_stopped_green_keeps_the_wal_of_its_blue() {
    let change = |facts: &mut Facts| {
        let cluster = json!({"name": "orders-old1", "annotations": {"sixfold.green_of": "orders"}});
        let status = json!({"cluster": cluster, "state": "stopped", "instances": []});
        control(facts).clusters.push(serde_json::from_value(status).expect("a cluster"));
    };
    expect(change, &[("clusters", Warning, "orders keeps all its WAL")]);
}

#[test]
fn a_backup_may_be_off_behind_stuck_or_unassigned() {
    expect(|facts| control(facts).backup.config = None, &[("backup", Warning, "backup enable")]);
    expect(
        |facts| control(facts).backup.archivers[0].lag_bytes = 1 << 30,
        &[("backup", Warning, "1.0GB")],
    );
    let problem = Some("access denied".to_owned());
    expect(
        |facts| control(facts).backup.archivers[0].problem = problem,
        &[("backup", Failure, "access denied")],
    );
    let warnings = vec!["the clock was stepped; run an NTP client".to_owned()];
    expect(
        |facts| control(facts).backup.archivers[0].warnings = warnings,
        &[("backup", Warning, "the clock was stepped")],
    );
    expect(
        |facts| control(facts).backup.archivers.clear(),
        &[("backup", Warning, "no storage node")],
    );
}

#[test]
fn a_buckets_hazards_are_reported_once_for_all_volumes() {
    let change = |facts: &mut Facts| {
        let archivers = &mut control(facts).backup.archivers;
        archivers[0].bucket_dangers = vec!["objects expire; remove the rule".to_owned()];
        archivers[0].bucket_warnings = vec!["versions are kept".to_owned()];
        archivers.push(archivers[0].clone());
    };
    expect(change, &[("backup", Failure, "remove the rule"), ("backup", Warning, "versions")]);
}

#[test]
fn versions_may_differ_between_hosts_or_from_what_runs() {
    let skew = |part| [("versions", Warning, part)];
    expect(|facts| host2(facts).report.installed_version = "1.1".to_owned(), &skew("1.1 (host2)"));
    expect(|facts| control(facts).survey.health.version = None, &skew("0.2.0 or older"));
    let newer = [("postgresql 15".to_owned(), "15.10".to_owned())].into();
    expect(|facts| host2(facts).servers = newer, &skew("15.10 (host2); 15.9 (host1, host3)"));
    expect(|facts| host2(facts).report.services[0].is_outdated = true, &skew("sixfold upgrade"));
    let downgraded = |facts: &mut Facts| {
        host2(facts).report.installed_version = "0.9".to_owned();
        host2(facts).report.services[0].is_outdated = true;
    };
    let older = ("versions", Warning, "host2: the installed Sixfold 0.9 is older than 1.0");
    expect(downgraded, &[older, ("versions", Warning, "install the newest")]);
}

#[test]
fn a_server_that_is_newer_than_any_checked_is_named_with_its_hosts() {
    let newer = |part| [("versions", Warning, part)];
    let installed = |facts: &mut Facts| {
        host2(facts).servers.insert("postgresql 17".to_owned(), "17.100".to_owned());
    };
    expect(installed, &newer("PostgreSQL 17.100 (host2) is newer"));
    let reported_by = |host: &'static str| {
        move |facts: &mut Facts| {
            let releases = [("postgresql".to_owned(), vec!["15.9".to_owned(), "18.99".to_owned()])];
            facts.releases.insert(host.to_owned(), releases.into());
        }
    };
    expect(reported_by("kubernetes"), &newer("PostgreSQL 18.99 (kubernetes) is newer"));
    // Its host service knows better.
    expect(reported_by("host2"), &[]);
}

#[test]
fn services_that_are_down_and_drained_hosts_are_named() {
    for (state, level) in [(ServiceState::Failing, Failure), (ServiceState::Stopped, Warning)] {
        expect(
            |facts| host2(facts).report.services[0].state = state,
            &[("services", level, "host2: api")],
        );
    }
    let mark = ("host2".to_owned(), HostMark::Drained);
    expect(|facts| control(facts).marks.push(mark), &[("services", Warning, "host undrain host2")]);
}

#[test]
fn with_two_hosts_down_it_still_says_that_writes_have_stopped() {
    let change = |facts: &mut Facts| {
        facts.control = Err("no control-plane leader".to_owned());
        facts.hosts[1..]
            .iter_mut()
            .for_each(|host| host.answers = Err(format!("{} is silent", host.name)));
        facts.node_ports = NODES.map(|name| (name.to_owned(), name < "b1")).into();
    };
    let (down, unasked) =
        (|name| ("nodes", Warning, name), |check| (check, Skipped, "host2, host3"));
    let expected = [
        ("control", Failure, "no control-plane leader"),
        ("services", Warning, "host remove host2 --successor"),
        ("services", Warning, "host remove host3 --successor"),
        down("b1"),
        down("b2"),
        down("c1"),
        down("c2"),
        ("nodes", Skipped, "control plane"),
        ("quorum", Failure, "writes have stopped"),
        ("pages", Skipped, "control plane"),
        ("fitness", Skipped, "control plane"),
        ("clusters", Skipped, "control plane"),
        ("endpoints", Skipped, "control plane"),
        ("replicas", Skipped, "control plane"),
        unasked("disks"),
        unasked("clocks"),
        unasked("certificates"),
        unasked("policy"),
        ("policy", Skipped, "control plane"),
        ("jobs", Skipped, "control plane"),
        ("backup", Skipped, "control plane"),
        ("regions", Skipped, "control plane"),
        unasked("versions"),
    ];
    expect(change, &expected);
}

#[test]
fn a_page_that_cannot_be_built_is_reported_once_for_its_volume() {
    let change = |facts: &mut Facts| {
        let survey = &mut control(facts).survey;
        for (node, count) in survey.health.nodes.iter_mut().zip([1, 2, 1]) {
            let errors = vec!["block 7".to_owned()];
            let volume = survey.status.volumes[0].id;
            node.unbuildable = vec![registry::UnbuildablePages::new(volume, count, errors)];
        }
    };
    let message = "volume main: at least 2 pages cannot be built from the log: block 7";
    expect(change, &[("pages", Failure, message)]);
}

#[test]
fn a_stopped_job_fails_while_it_recurs_and_warns_for_a_day() {
    let stopped = |seconds_ago| {
        move |facts: &mut Facts| {
            let mut job = StoppedJob { process: "node a1".to_owned(), ..StoppedJob::default() };
            (job.report.kind, job.report.seconds_ago) = ("backup".to_owned(), seconds_ago);
            facts.stopped_jobs = vec![job];
        }
    };
    expect(stopped(61), &[("jobs", Failure, "node a1: an internal error stopped its backup job")]);
    expect(stopped(3600), &[("jobs", Warning, "3600 s ago")]);
    expect(stopped(2 * DAY), &[]);
}

#[test]
fn a_deployment_by_hand_says_what_was_not_checked() {
    let change = |facts: &mut Facts| (facts.setup, facts.hosts) = (Setup::Manual, Vec::new());
    let checks = ["services", "disks", "clocks", "certificates", "versions"];
    expect(change, &checks.map(|check| (check, Skipped, "sixfold init")));
}

#[test]
fn on_kubernetes_the_advice_is_not_for_hosts() {
    let change = |facts: &mut Facts| {
        (facts.setup, facts.hosts) = (Setup::Kubernetes, Vec::new());
        control(facts).backup.config = None;
    };
    let [services, disks, clocks, certificates, versions] =
        ["services", "disks", "clocks", "certificates", "versions"]
            .map(|check| (check, Skipped, "on Kubernetes"));
    expect(
        change,
        &[services, disks, clocks, certificates, ("backup", Warning, "backup.url"), versions],
    );
}

#[test]
fn the_ca_for_clients_is_reported_during_a_rotation_and_on_a_host_that_missed_one() {
    let old = crate::host::server_ca::ServerCa::create("db.test".parse().expect("a domain"))
        .expect("a CA");
    let prepared = old.advanced().expect("prepared");
    let new = prepared.advanced().and_then(|switched| switched.advanced()).expect("finished");
    let with = |[first, second]: [_; 2]| {
        move |facts: &mut Facts| {
            for (host, ca) in facts.hosts.iter_mut().zip([first, second]) {
                host.answers.as_mut().expect("it answers").checkup.client_ca = Some(ca);
            }
        }
    };
    expect(with([new.public(), new.public()]), &[]);
    expect(
        with([prepared.public(), prepared.public()]),
        &[("certificates", Warning, "rotate-ca switch")],
    );
    expect(
        with([new.public(), old.public()]),
        &[("certificates", Warning, "rotate-ca finish` on host1")],
    );
}
