//! An installation whose people and hosts change.

mod full;
pub(super) mod people;

use anyhow::{Context as _, Result, ensure};
use serde_json::json;
use tests::cluster::installation::Installation;
use tests::cluster::systemd::{Debian, SHARED, eventually};

use super::{hosts, set_up};
use people::{RULES, as_ann, check_doctor, check_refused, refusal};

/// Follows a section of the guide for other hosts than its own: `new` for the fourth, and `old` for the first.
fn follow_for(installation: &mut Installation, heading: &str, old: u8, new: u8) -> Result<String> {
    let guide = include_str!("../../../../../docs/deploy/three-hosts.md");
    let zone = ["a", "b", "c"][usize::from(old) - 1];
    installation.guide =
        guide.replace("host4", &format!("host{new}")).replace("10.0.0.4", &format!("10.0.0.{new}"));
    installation.guide = installation
        .guide
        .replace("host1", &format!("host{old}"))
        .replace("root@10.0.0.1", &format!("root@10.0.0.{old}"));
    installation.guide = installation.guide.replace("--az a", &format!("--az {zone}"));
    let printed = installation.follow(heading);
    guide.clone_into(&mut installation.guide);
    printed
}

fn add_host(installation: &mut Installation, beside: u8, new: u8) -> Result<()> {
    installation.hosts.format_disk(new)?;
    installation.hosts.boot(&[new])?;
    follow_for(installation, "Add or remove a host", beside, new).map(drop)
}

/// Waits until every instance is available and every copy has caught up.
fn wait_until_whole(installation: &Installation, host: u8) -> Result<()> {
    eventually(|| {
        let main = installation.json(host, "cluster show main")?;
        let mut instances = main["instances"].as_array().context("instances")?.iter();
        ensure!(instances.all(|instance| instance["state"] == "available"), "{main:#}");
        installation.hosts.on(host, "sixfold node wait --timeout 20s").map(drop)
    })
}

/// Checks that a host is gone for good, and that its identity is refused.
fn check_retired(installation: &Installation, old: u8, new: u8) -> Result<()> {
    let lists = installation
        .hosts
        .on(new, "sixfold host list; sixfold node list; sixfold cluster show main")?;
    ensure!(!lists.contains(&format!("host{old}")), "{lists}");
    let files = installation
        .hosts
        .on(new, &format!("grep -l '10.0.0.{old}\\b' /etc/sixfold/*.toml || true"))?;
    ensure!(files.is_empty(), "these still name host{old}: {files}");
    refusal(
        installation,
        old,
        &format!(
            "timeout 60 sixfold cluster list --control 10.0.0.{new}:7300 --tls /etc/sixfold-tls/admin-host{old}"
        ),
    )?;
    let trail = installation.hosts.on(new, "sixfold audit 'host remove' --limit 1")?;
    ensure!(trail.contains(&format!("name: host{old}")) && trail.contains(": ok"), "{trail}");
    Ok(())
}

#[test]
fn a_control_host_is_retired_and_nobody_gets_back_in() -> Result<()> {
    let Some(mut installation) = hosts(Debian::Bookworm)? else { return Ok(()) };
    set_up(&mut installation, "")?;
    installation.under_ledger(None, |installation, _| {
        people::hire(installation)?;
        let wrong = refusal(
            installation,
            2,
            "echo 'host all all all md6' > hba; sixfold rules set --hba hba",
        )?;
        ensure!(wrong.contains("md6") && wrong.contains("nothing was changed"), "{wrong}");
        installation.hosts.on(
            2,
            &format!(
                "printf '{RULES}' > hba; sixfold rules set --hba hba; sixfold access revoke leaver"
            ),
        )?;
        let wrong = refusal(
            installation,
            2,
            "echo 'host all a,@/etc/hostname all md5' > hba; sixfold rules set --hba hba",
        )?;
        ensure!(wrong.contains("reads another file"), "{wrong}");
        people::grant(installation, 3)?;
        let trail = installation.hosts.on(1, "sixfold audit --limit 1000")?;
        for expected in [
            "sixfold cert issue: ok",
            "rules: hba: new: ",
            "access revoke admin/leaver: ok",
            "access grant ann: ok",
            "scope.clusters=shop*; scope.level=administer",
        ] {
            ensure!(trail.contains(expected), "no {expected} in:\n{trail}");
        }

        let again = "sixfold access grant bo --level read --out /root";
        let said = installation
            .hosts
            .on(1, &format!("{again}; {again} 2>&1; sixfold access revoke bo"))?;
        ensure!(said.matches("revoked the earlier identity").count() == 1, "{said}");

        let create = as_ann(2, "cluster create shop --set shared_buffers=16MB --password-file -");
        installation.hosts.on(1, &format!("echo her-password | {create}"))?;
        let listed = installation
            .hosts
            .on(1, &format!("SIXFOLD_TLS={SHARED}/user-ann sixfold cluster list"))?;
        ensure!(listed.contains("shop") && !listed.contains("main"), "{listed}");
        let said = refusal(
            installation,
            1,
            &as_ann(2, "cluster modify shop --set archive_cleanup_command=id"),
        )?;
        ensure!(said.contains("archive_cleanup_command"), "{said}");
        let said = refusal(
            installation,
            1,
            &as_ann(2, "cluster create shop-2 --instances 0 --port 2379"),
        )?;
        ensure!(said.contains("3000 to 6999"), "{said}");
        let trail = installation.hosts.on(1, "sixfold audit --who ann")?;
        ensure!(
            trail.contains("ann at 10.0.0.1")
                && trail.contains("cannot set archive_cleanup_command"),
            "{trail}"
        );
        ensure!(trail.contains("[shop]") && !trail.contains("her-password"), "{trail}");
        installation.hosts.on(1, &as_ann(3, "cluster delete shop --yes"))?;

        add_host(installation, 1, 4)?;
        let key = installation.hosts.on(1, "sed -n 2p /etc/sixfold-tls/ca/tls.key")?;
        let copies = installation
            .hosts
            .on(4, &format!("grep -rlF -- '{}' /etc/sixfold* || true", key.trim()))?;
        ensure!(copies.is_empty(), "the invited host has the CA's key: {copies}");
        ensure!(
            installation.json(4, "access list")?["access"]
                .as_array()
                .is_some_and(|all| all.len() == 1),
            "an invitation is left"
        );

        let printed = follow_for(installation, "Retire a control host", 1, 4)?;
        ensure!(printed.contains("sixfold cert rotate-ca"), "{printed}");
        check_retired(installation, 1, 4)?;
        ensure!(installation.json(2, "host remove host1 --yes --erased")?["exposed"] == json!([]));
        wait_until_whole(installation, 4)?;
        check_refused(installation, 4, [4, 2, 3])?;
        check_doctor(installation, 4)?;

        // Now the successor's etcd and control plane are needed.
        installation.hosts.cut(&[1, 2])?;
        eventually(|| installation.json(4, "cluster modify main --no-wait --set work_mem=6MB"))
            .map(drop)
    })
}
