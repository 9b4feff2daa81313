//! The checks that only an installation from `sixfold init` has: its policy and its endpoints.

use std::net::SocketAddr;

use registry::policy::{CURRENT, ControlHosts, Exposure, HostFacts, Policy};

use super::*;

const FILE: &str = "/etc/sixfold/pg_hba.conf";

fn status(facts: &mut Facts, host: usize) -> &mut PolicyStatus {
    let answers = facts.hosts[host].answers.as_mut().expect("it answers");
    answers.policy.as_mut().expect("it has the route")
}

fn stored(facts: &mut Facts) -> &mut Policy {
    control(facts).policy.get_or_insert_default()
}

#[test]
fn a_host_that_lags_behind_the_policy_is_named() {
    expect(
        |facts| host2(facts).lacks_policy_changes = true,
        &[("policy", Warning, "host2 does not follow the installation's policy: it lacks")],
    );
    expect(
        |facts| status(facts, 1).problem = Some("disk full".to_owned()),
        &[("policy", Warning, "policy: disk full")],
    );
    expect(
        |facts| host2(facts).policy = Err("404".to_owned()),
        &[("policy", Skipped, "on host2 was not checked")],
    );
}

#[test]
fn rules_must_be_the_same_on_all_hosts_wherever_they_come_from() {
    let own = |facts: &mut Facts, host| {
        let status = status(facts, host);
        (status.rules, status.own_file) = (Some("1".to_owned()), Some(FILE.to_owned()));
    };
    let groups = "host1 (the default rules) and host3 (the default rules) versus host2 (/etc";
    expect(|facts| own(facts, 1), &[("policy", Warning, groups)]);
    let same = |facts: &mut Facts| {
        own(facts, 0);
        own(facts, 1);
        let joined = status(facts, 2);
        (joined.rules, joined.uses_shared_rules) = (Some("1".to_owned()), true);
    };
    expect(same, &[]);
}

#[test]
fn an_own_file_that_the_shared_rules_override_is_named_if_it_differs() {
    let with_own = |digest: &'static str| {
        move |facts: &mut Facts| {
            for host in 0..3 {
                let status = status(facts, host);
                (status.rules, status.uses_shared_rules) = (Some("1".to_owned()), true);
            }
            status(facts, 1).own_file = Some(FILE.to_owned());
            let own = HostFacts { own_rules: Some(digest.to_owned()), ..HostFacts::default() };
            stored(facts).set("host2", &own);
        }
    };
    expect(with_own("1"), &[]);
    expect(with_own("2"), &[("policy", Warning, "sixfold rules set --hba /etc")]);
}

#[test]
fn rules_that_did_not_load_are_named() {
    expect(
        |facts| status(facts, 1).own_file_problem = Some("line 3".to_owned()),
        &[("policy", Failure, "no instance can start there: line 3")],
    );
    let pending = [("main-2".to_owned(), "line 4".to_owned())].into();
    expect(
        |facts| status(facts, 1).pending_instances = pending,
        &[("policy", Warning, "not in force in main-2: line 4")],
    );
}

#[test]
fn a_removed_hosts_secret_is_named_until_no_host_has_it() {
    let in_use = |fingerprint: &'static str| {
        move |facts: &mut Facts| {
            let secrets = [("master_key".to_owned(), "old".to_owned())].into();
            stored(facts).set("host9", &Exposure { secrets });
            status(facts, 2).secrets.insert("master_key".to_owned(), vec![fingerprint.to_owned()]);
        }
    };
    expect(in_use("old"), &[("policy", Warning, "sixfold key rotate")]);
    expect(in_use("new"), &[]);
    let replaced = |facts: &mut Facts| {
        let secrets = [("ca".to_owned(), "old".to_owned())].into();
        stored(facts).set("host2.earlier-7", &Exposure { secrets });
        status(facts, 2).secrets.insert("ca".to_owned(), vec!["old".to_owned()]);
    };
    expect(replaced, &[("policy", Warning, "host remove host2-earlier-7 --erased --yes")]);
}

#[test]
fn the_control_hosts_are_three_in_three_zones() {
    let in_zones = |zones: &'static [&'static str]| {
        move |facts: &mut Facts| {
            let member =
                |zone: &&str| json!({"name": "host", "zone": zone, "address": "127.0.0.1"});
            let hosts = json!({"hosts": Vec::from_iter(zones.iter().map(member))});
            let hosts: ControlHosts = serde_json::from_value(hosts).expect("hosts");
            stored(facts).set(CURRENT, &hosts);
        }
    };
    expect(in_zones(&["a", "b", "c"]), &[]);
    for zones in [&["a", "b", "b"][..], &["a", "b"], &["a", "b", "c", "c"]] {
        expect(in_zones(zones), &[("policy", Warning, "three hosts in three zones")]);
    }
}

#[test]
fn pending_restarts_and_settings_that_miss_the_bucket_are_named() {
    expect(
        |facts| status(facts, 1).pending_restarts = ["dns".to_owned()].into(),
        &[("services", Warning, "host2: older settings than its files have are in force in dns")],
    );
    expect(
        |facts| control(facts).settings_problem = Some("access denied".to_owned()),
        &[("backup", Failure, "do not reach the bucket: access denied")],
    );
}

/// Adds a cluster with one endpoint, which is open on host1 in zone a and on host2 in zone b.
fn add_endpoint(facts: &mut Facts, is_pooled: bool) {
    let mut listeners = Vec::new();
    for (number, zone) in [(1, "a"), (2, "b")] {
        let (name, address) =
            (format!("host{number}"), SocketAddr::from(([127, 0, 0, number], 5432)));
        let agent = json!({"name": name, "zones": [zone], "addresses": [], "engines": [], "seen_ms_ago": 10});
        control(facts).agents.push(serde_json::from_value(agent).expect("a host"));
        listeners.push(json!({"host": name, "address": address}));
        facts.open_endpoints.insert(name, [address].into());
    }
    let mut endpoint = registry::EndpointRecord {
        name: "writer".to_owned(),
        target: registry::EndpointTarget::Writer,
        listeners: serde_json::from_value(json!(listeners)).expect("listeners"),
        options: registry::EndpointEdits::default().into(),
    };
    endpoint.options.pooled = is_pooled;
    let instance = json!({
        "name": "shop-1", "process": "", "id": 1, "zone": "a", "slot": 0, "tier": 1, "reboots": 0,
        "listener": {"host": "host1", "address": "127.0.0.1:5433"}, "parameters": {}, "annotations": {}
    });
    let cluster = json!({"name": "shop", "endpoints": [endpoint], "instances": [instance]});
    let status = json!({"cluster": cluster, "state": "available", "instances": []});
    control(facts).clusters.push(serde_json::from_value(status).expect("a cluster"));
}

#[test]
fn an_endpoint_is_to_answer_in_every_zone() {
    let check = |is_pooled, change: fn(&mut Facts), expected: &[(&str, Level, &str)]| {
        let changed = |facts: &mut Facts| {
            add_endpoint(facts, is_pooled);
            change(facts);
        };
        expect(changed, expected);
    };
    let close: fn(&mut Facts) =
        |facts| facts.open_endpoints.entry("host2".to_owned()).or_default().clear();
    let warning = |part| ("endpoints", Warning, part);
    check(false, |_| {}, &[]);
    check(
        false,
        close,
        &[warning("zone b, the router does not listen for writer of cluster shop")],
    );
    check(true, close, &[warning("zone b, the pooler does not run")]);
    check(
        false,
        |facts| control(facts).clusters[0].cluster.endpoints[0].listeners.truncate(1),
        &[warning("zone b, no host has an address")],
    );
    let nowhere = ("endpoints", Failure, "answers in no zone");
    check(
        false,
        |facts| facts.open_endpoints.clear(),
        &[nowhere, warning("zone a, no router"), warning("systemctl start sixfold.target")],
    );
    let stop: fn(&mut Facts) = |facts| {
        facts.open_endpoints.clear();
        control(facts).clusters[0].state = registry::DbState::Stopped;
    };
    check(false, stop, &[]);
}

/// Nothing answers on host2, which has a control process, an agent, a router and one storage node.
fn lose_host2(facts: &mut Facts) {
    add_endpoint(facts, false);
    facts.open_endpoints.remove("host2");
    facts.control_ports.insert("10.0.0.2:7300".to_owned(), false);
    (facts.hosts[1].answers, facts.hosts[1].is_unreachable) = (Err("timeout".to_owned()), true);
    let Control { survey, agents, .. } = control(facts);
    agents[1].seen_ms_ago = Some(60_000);
    let mut node = survey.status.nodes[2].clone();
    node.name = "host2-1".parse().expect("a name");
    survey.health.nodes.push((&node).into());
    survey.status.nodes.push(node);
}

#[test]
fn a_host_that_is_down_comes_first_and_the_others_are_still_checked() {
    let effect = |check| (check, Warning, "see host2 above");
    let partly = |check| (check, Skipped, "checked on host1, host3, but not on host2");
    let change = |facts: &mut Facts| {
        lose_host2(facts);
        facts.hosts[2].answers.as_mut().expect("it answers").checkup.disks[0].free_bytes = 0;
    };
    let expected = [
        ("services", Warning, "host2 is down"),
        effect("control"),
        effect("nodes"),
        effect("endpoints"),
        partly("disks"),
        ("disks", Failure, "host3: /data"),
        partly("clocks"),
        partly("certificates"),
        partly("policy"),
        partly("versions"),
    ];
    expect(change, &expected);
}

#[test]
fn a_host_that_is_down_gets_the_remedies_that_can_work() {
    let first = |change: fn(&mut Facts)| {
        let mut facts = healthy();
        lose_host2(&mut facts);
        change(&mut facts);
        let finding = all(&facts).remove(0);
        format!("{} {}", finding.message, finding.remedy.unwrap_or_default())
    };
    let text = first(|_| {});
    assert!(text.contains("address 10.0.0.2") && text.contains("host2 --successor"), "{text}");
    let text = first(|facts| stored(facts).set(CURRENT, &ControlHosts::default()));
    assert!(text.contains("host remove host2 --yes") && !text.contains("join.json"), "{text}");
    let text = first(|facts| facts.control = Err("no leader".to_owned()));
    assert!(text.contains("host2 is down") && !text.contains("host remove"), "{text}");
    let text = first(|facts| (facts.control, facts.awaits_joins) = (Err(String::new()), true));
    assert!(text.contains("host2 has not joined yet"), "{text}");
    let text = first(|facts| control(facts).agents[1].seen_ms_ago = Some(10));
    assert!(!text.contains("host2 is down"), "its agent is heard: {text}");
}
