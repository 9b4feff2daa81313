//! An installation with a policy, from 0.5.0 on.
//!
//! It has an invited fourth host, shared authentication rules, a granted and a revoked identity, a limited and a deleted
//! access key, a retired storage node, and the audit trail of all that.

use std::path::Path;

use anyhow::{Context as _, Result, ensure};
use serde_json::Value;
use tests::tools::pg_bin;

use super::super::outputs::{Lines, note};
use super::super::{Release, list, refused, run};
use super::hosts::{self, FIRST_HOSTS, Hosts, Installation, PASSWORD};
use super::{Fixture, Opening};
use crate::mysql::harness::eventually;

pub(super) const FIXTURE: Fixture = Fixture {
    name: "policy",
    since: Release::V0_5,
    can_run: |_| hosts::can_run(),
    write,
    left_out: hosts::LEFT_OUT,
    relocate: hosts::relocate,
    open,
};

const HOSTS: Hosts = &[FIRST_HOSTS[0], FIRST_HOSTS[1], FIRST_HOSTS[2], ("host4", "10.0.0.4")];
/// About as long as is left of the first hosts' certificates.
const VALID_FOR: &str = "--valid-for=3270d";
const RULES: &str = "host all banned all reject\nhost all all all scram-sha-256\n";
/// The host service's routes. Those that change something get a body that is not JSON.
const ROUTES: [&str; 10] = [
    "GET /host/doctor",
    "GET /host/policy",
    "GET /host/policy/status",
    "POST /host/commands",
    "POST /host/commands/output",
    "POST /host/control",
    "POST /host/disks",
    "POST /host/etcd",
    "POST /host/policy/rules",
    "POST /host/policy/status",
];

fn invite_fourth_host(hosts: &Installation<'_>) -> Result<()> {
    let invite = "host invite host4 --az a --address 10.0.0.4 --root host1";
    let invitation = eventually(|| run(&mut hosts.command("host1", invite)))?;
    std::fs::write(hosts.dir.join("invitation"), invitation)?;
    run(&mut hosts.command("host4", "join invitation --no-start --root host4"))?;
    run(
        &mut hosts.command("host4", &format!("cert renew {VALID_FOR} --dir host4/etc/sixfold-tls"))
    )?;
    hosts.start_services("host4")?;
    hosts.wait_for_hosts(HOSTS.len())
}

fn grant(hosts: &Installation<'_>, person: &str) -> Result<Value> {
    let words =
        format!("access grant {person} --level read --clusters shop {VALID_FOR} --out people");
    let printed = run(&mut hosts.command("host1", &format!("{words} --json --root host1")))?;
    Ok(serde_json::from_str(&printed)?)
}

fn add_disk(hosts: &Installation<'_>, node: &str) -> Result<Value> {
    std::fs::create_dir(hosts.dir.join("host1/var/lib/sixfold").join(node))?;
    hosts.manage(&format!("host add-disk {node}"))
}

fn fill(hosts: &Installation<'_>) -> Result<()> {
    hosts.set_up()?;
    hosts.start(FIRST_HOSTS)?;
    invite_fourth_host(hosts)?;
    add_disk(hosts, "host1-3")?;
    hosts.manage("host remove-disk host1-3")?;
    std::fs::write(hosts.dir.join("password"), PASSWORD)?;
    hosts
        .manage("cluster create shop --engine-version 15 --instances 1 --password-file password")?;
    for role in ["web", "banned"] {
        hosts.sql(5432, &format!("create role {role} login password '{PASSWORD}'"))?;
    }
    std::fs::write(hosts.dir.join("rules"), RULES)?;
    hosts.manage("rules set --hba rules")?;
    grant(hosts, "reader")?;
    grant(hosts, "leaver")?;
    hosts.manage("access revoke leaver")?;
    hosts
        .manage(&format!("access-key create team --level operate --clusters shop-* {VALID_FOR}"))?;
    let former = hosts.manage("access-key create former")?;
    let id = former["access_key"]["id"].as_str().with_context(|| format!("no id in {former}"))?;
    hosts.manage(&format!("access-key delete {id}")).map(drop)
}

fn check_logins(hosts: &Installation<'_>) -> Result<()> {
    let log_in = |role: &str| {
        let url = format!("postgresql://{role}:{PASSWORD}@10.0.0.3:5432/postgres");
        run(hosts.network.command("host4", pg_bin().join("psql")).args(["-Xc", "select", &url]))
    };
    eventually(|| log_in("web"))?;
    refused(log_in("banned"), "pg_hba.conf rejects")
}

fn check_access(hosts: &Installation<'_>) -> Result<()> {
    let run_as = |person: &str, words: &str| {
        run(&mut hosts.command("host4", &format!("{words} --tls people/user-{person}")))
    };
    eventually(|| run_as("reader", "cluster show shop"))?;
    refused(run_as("reader", "cluster stop shop"), "needs the level `operate`")?;
    refused(run_as("leaver", "cluster show shop"), "revoked")?;
    let keys = hosts.manage("access-key list")?;
    let [key] = list(&keys["access_keys"]) else { anyhow::bail!("not one key: {keys}") };
    ensure!(key["level"] == "operate" && key["clusters"][0] == "shop-*", "{key}");
    let trail = hosts.manage("audit leaver")?;
    ensure!(list(&trail["entries"]).len() >= 2, "the grant or the revocation is not in {trail}");
    Ok(())
}

fn check(hosts: &Installation<'_>) -> Result<()> {
    hosts.start(HOSTS)?;
    let nodes = hosts.manage("node list")?;
    ensure!(list(&nodes["nodes"]).len() == 2 * HOSTS.len(), "the retired node is back: {nodes}");
    check_logins(hosts)?;
    check_access(hosts)
}

fn tour(hosts: &Installation<'_>) -> Result<Lines> {
    let mut seen = Lines::new();
    for route in ROUTES {
        seen.insert(format!("{route} {}", hosts.request(7310, route)?.0));
    }
    note(&mut seen, "access grant", "", &grant(hosts, "visitor")?);
    note(&mut seen, "host add-disk", "", &add_disk(hosts, "host1-4")?);
    for command in [
        "access list",
        "access revoke visitor",
        "access-key list",
        "rules set --hba rules",
        "rules show",
        "host list",
        "host replace-disk host1-4",
        "host remove-disk host1-4",
        "host remove host4 --yes",
    ] {
        note(&mut seen, command, "", &hosts.manage(command)?);
    }
    Ok(seen)
}

fn write(release: Release, dir: &Path) -> Result<()> {
    let build = release.build()?;
    let hosts = Installation::new(&build, release, dir, HOSTS)?;
    fill(&hosts).with_context(|| hosts.logs())
}

fn open(&Opening { build, release, expected }: &Opening<'_>, dir: &Path) -> Result<Lines> {
    let hosts = Installation::new(build, release, dir, HOSTS)?;
    let tour = |()| expected.map_or_else(|| Ok(Lines::new()), |_| tour(&hosts));
    check(&hosts).and_then(tour).with_context(|| hosts.logs())
}
