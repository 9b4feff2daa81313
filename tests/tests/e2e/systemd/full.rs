//! What an installation goes through in its life, each under a ledger.

use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use tests::cluster::PATIENCE;
use tests::cluster::installation::Installation;
use tests::cluster::systemd::{Debian, eventually};

use super::{check_handover, hosts, set_up};

/// Waits until every host is up and has nothing left to upgrade.
pub(super) fn wait_for_hosts(installation: &Installation, count: usize) -> Result<()> {
    eventually(|| {
        let listed = installation.json(2, "host list")?;
        let all = listed["hosts"].as_array().context("hosts")?;
        let is_well =
            all.iter().all(|host| host["state"] == "up" && host["pending_upgrade"] == false);
        ensure!(all.len() == count && is_well, "{listed:#}");
        Ok(())
    })?;
    installation.wait_until_whole()
}

fn reboots_and_cuts(release: Debian) -> Result<()> {
    let Some(mut installation) = hosts(release)? else { return Ok(()) };
    set_up(&mut installation, "")?;
    installation.under_ledger(None, |installation, ledger| {
        for host in 1..=3 {
            let had_writer = installation.writer(host)? == host;
            installation.hosts.shut_down(host)?;
            ledger.wait_for_progress(20, PATIENCE)?;
            installation.hosts.boot(&[host])?;
            had_writer.then(|| check_handover(installation, host)).transpose()?;
            wait_for_hosts(installation, 3)?;
        }

        let host = installation.writer(1)?;
        installation.hosts.on(host, "systemctl stop sixfold.target")?;
        check_handover(installation, host)?;
        let left = installation.hosts.on(host, "ls -l /proc/*/cwd 2> /dev/null || true")?;
        ensure!(!left.contains("/var/lib/sixfold"), "processes are left:\n{left}");
        installation.hosts.on(host, "systemctl start sixfold.target")?;
        wait_for_hosts(installation, 3)?;

        installation.hosts.cut(&[1, 2, 3])?;
        installation.hosts.boot(&[1, 2, 3])?;
        ledger.wait_for_progress(20, PATIENCE)?;
        wait_for_hosts(installation, 3)?;

        // The last host has neither a control plane nor a write quorum.
        (1..=3).try_for_each(|host| installation.hosts.shut_down(host).map(drop))?;
        installation.hosts.boot(&[1, 2, 3])?;
        wait_for_hosts(installation, 3)
    })
}

#[test]
fn nothing_is_lost_through_reboots_and_a_cut_of_all_hosts_on_debian_12() -> Result<()> {
    reboots_and_cuts(Debian::Bookworm)
}

#[test]
fn nothing_is_lost_through_reboots_and_a_cut_of_all_hosts_on_debian_13() -> Result<()> {
    reboots_and_cuts(Debian::Trixie)
}

#[test]
fn hosts_are_drained_added_removed_and_replaced() -> Result<()> {
    let Some(mut installation) = hosts(Debian::Bookworm)? else { return Ok(()) };
    set_up(&mut installation, "")?;
    installation.under_ledger(None, |installation, ledger| {
        let single = installation.json(1, "cluster create single --set shared_buffers=16MB")?;
        let drained = single["instances"][0]["host"].as_str().context("a host")?.to_owned();
        let listed = installation.json(2, &format!("host drain {drained}"))?;
        let host = &listed["hosts"][0];
        ensure!(host["state"] == "drained" && host["writers"] == serde_json::json!([]), "{host}");
        let moved = &installation.json(2, "cluster show single")?["instances"][0];
        ensure!(moved["state"] == "available" && moved["host"] != *drained, "{moved}");
        let other = if drained == "host3" { "host2" } else { "host3" };
        let refusal =
            installation.json(2, &format!("host drain {other}")).err().context("drained")?;
        ensure!(format!("{refusal:#}").contains("is drained, so writes"), "{refusal:#}");
        installation.json(2, &format!("host undrain {drained}"))?;

        installation.hosts.on(3, "systemctl stop sixfold-node@host3-1")?;
        eventually(|| {
            let nodes = installation.json(1, "node list")?;
            ensure!(nodes["nodes"][4]["state"] == "silent", "{nodes:#}");
            Ok(())
        })?;
        let refusal = installation.json(1, "host drain host2").err().context("drained")?;
        ensure!(format!("{refusal:#}").contains("host2 is still needed"), "{refusal:#}");
        ensure!(installation.json(1, "host list")?["hosts"][1]["state"] == "up");
        installation.hosts.on(3, "systemctl start sixfold-node@host3-1")?;

        installation.hosts.on(1, "systemctl stop sixfold-etcd")?;
        eventually(|| {
            let refusal = installation.json(2, "host drain host2").err().context("drained")?;
            ensure!(format!("{refusal:#}").contains("etcd is stopped"), "{refusal:#}");
            Ok(())
        })?;
        installation.hosts.on(1, "systemctl start sixfold-etcd")?;
        // Until that etcd has joined the others, the refusal may have another reason.
        eventually(|| {
            let remove = "host remove host3 --yes --control 10.0.0.1:7300,10.0.0.2:7300 --tls /etc/sixfold-tls/admin-host1";
            let refusal = installation.json(1, remove).err().context("removed")?;
            ensure!(format!("{refusal:#}").contains("no other host to take them over"), "{refusal:#}");
            Ok(())
        })?;

        installation.hosts.format_disk(4)?;
        installation.hosts.boot(&[4])?;
        installation.follow("Add or remove a host")?;
        wait_for_hosts(installation, 4)?;
        installation.json(1, "cluster add-instance main spare --az a")?;
        installation.json(1, "node drain host1-1")?;
        installation.json(1, "node drain host1-1 --cancel")?;
        installation.json(1, "host remove host4 --yes")?;
        wait_for_hosts(installation, 3)?;
        let enabled = installation.hosts.on(4, "find /etc/systemd -name 'sixfold*' -type l")?;
        ensure!(enabled.is_empty(), "{enabled}");
        installation.hosts.cut(&[4])?;

        installation.hosts.cut(&[3])?;
        installation.hosts.format_disk(3)?;
        installation.hosts.boot(&[3])?;
        let unreachable = "ssh root@10.0.0.1 cat /etc/sixfold/join.json > join.json
            apt-get install ./sixfold_*.deb; ip route add unreachable 10.0.0.0/30; sixfold join join.json";
        installation.copy_package(3)?;
        let refusal = installation.hosts.on(3, unreachable).err().context("it has joined alone")?;
        ensure!(format!("{refusal:#}").contains("has run before, but"), "{refusal:#}");
        installation.hosts.on(3, "ip route delete unreachable 10.0.0.0/30")?;
        installation.follow("Replace a control host at the same address")?;
        wait_for_hosts(installation, 3)?;
        let doctor = || installation.hosts.on(1, "sixfold doctor || true");
        let machine = eventually(|| {
            let found = doctor()?;
            ensure!(found.contains("the machine that was host3 held the CA's key"), "{found}");
            let name = found.split(' ').find(|word| word.starts_with("host3-earlier-"));
            Ok(name.context("no name")?.to_owned())
        })?;
        installation.json(1, &format!("host remove {machine} --erased --yes"))?;
        ensure!(!doctor()?.contains("the machine that was"));
        // Now the new host's etcd and storage nodes are needed.
        installation.hosts.cut(&[1])?;
        ledger.wait_for_progress(20, PATIENCE)?;
        eventually(|| installation.json(3, "cluster delete single --yes")).map(drop)
    })
}

#[test]
fn a_client_that_knows_only_the_dns_name_outlives_each_host() -> Result<()> {
    let Some(mut installation) = hosts(Debian::Bookworm)? else { return Ok(()) };
    set_up(&mut installation, "--domain db.test")?;
    installation.under_ledger(Some("main.cluster.db.test"), |installation, ledger| {
        for host in 1..=3 {
            installation.hosts.cut(&[host])?;
            ledger.wait_for_progress(100, PATIENCE)?;
            installation.hosts.boot(&[host])?;
            wait_for_hosts(installation, 3)?;
        }
        Ok(())
    })
}

#[test]
fn both_cas_are_rotated_and_every_host_still_boots() -> Result<()> {
    let Some(mut installation) = hosts(Debian::Bookworm)? else { return Ok(()) };
    set_up(&mut installation, "")?;
    installation.under_ledger(None, |installation, _| {
        let trusted = |installation: &Installation, host| {
            installation.hosts.on(host, "cat /etc/sixfold-tls/{,etcd/}*/ca.crt | sort -u")
        };
        let before = trusted(installation, 1)?;
        installation.hosts.on(3, "sixfold cert rotate-ca")?;
        let after = trusted(installation, 1)?;
        let is_kept = |line: &&str| after.lines().any(|other| other == *line);
        let kept = before.lines().filter(is_kept).count();
        ensure!(kept * 2 < before.lines().count(), "an old CA is still trusted");
        for host in 1..=3 {
            ensure!(trusted(installation, host)? == after, "host{host} trusts other CAs");
            installation.hosts.shut_down(host)?;
            installation.hosts.boot(&[host])?;
            wait_for_hosts(installation, 3)?;
        }
        Ok(())
    })
}

/// How long the first certificates last in real time.
const REALLY_VALID: Duration = Duration::from_secs(150);

/// Sets the clock of Sixfold's processes on every host. etcd reads the kernel's clock, which cannot be moved.
fn set_clocks(installation: &Installation, seconds: i64) -> Result<()> {
    let write = |host| {
        std::fs::write(installation.hosts.disk(host).join("etc/clock"), format!("{seconds:+}\n"))
    };
    Ok((1..=3).try_for_each(write)?)
}

/// Sets the installation up nearly a year ago. Returns when its first certificates will have expired, for etcd too.
fn set_up_a_year_ago(installation: &mut Installation) -> Result<Instant> {
    let variables = format!(
        "LD_PRELOAD={} FAKETIME_TIMESTAMP_FILE=/etc/clock FAKETIME_CACHE_DURATION=1 DONT_FAKE_MONOTONIC=1",
        tests::faults::clocks::LIBRARY
    );
    set_clocks(installation, REALLY_VALID.as_secs().cast_signed() - 365 * 86_400)?;
    for host in 1..=3 {
        let script = format!(
            "mkdir /etc/systemd/system/sixfold-.service.d; cd /etc/systemd/system/sixfold-.service.d
             printf '[Service]\\nEnvironment={variables}\\n' > clock.conf
             printf '#!/bin/sh\\nexec env {variables} /usr/bin/sixfold \"$@\"\\n' > /usr/local/bin/sixfold
             chmod +x /usr/local/bin/sixfold"
        );
        installation.hosts.on(host, &script)?;
    }
    set_up(installation, "")?;
    let expiring = "openssl x509 -noout -checkend 200 -in /etc/sixfold-tls/etcd/etcd-host1/tls.crt";
    ensure!(installation.hosts.on(1, expiring).is_err(), "the clock was not moved");
    Ok(Instant::now() + REALLY_VALID)
}

fn check_renewed(installation: &Installation) -> Result<()> {
    let check = "for file in $(find /etc/sixfold-tls -name tls.crt); do
        openssl x509 -noout -checkend 8640000 -in $file || { echo $file; exit 1; }; done";
    (1..=3).try_for_each(|host| installation.hosts.on(host, check).map(drop))
}

#[test]
fn certificates_are_renewed_before_they_expire_and_after_a_year_switched_off() -> Result<()> {
    let Some(mut installation) = hosts(Debian::Bookworm)? else { return Ok(()) };
    let expired = set_up_a_year_ago(&mut installation)?;
    installation.under_ledger(None, |installation, ledger| {
        // The third host is off while its certificates expire. The others run through it.
        installation.hosts.shut_down(3)?;
        set_clocks(installation, 0)?;
        while Instant::now() < expired {
            ledger.wait_for_progress(1, PATIENCE)?;
            std::thread::sleep(Duration::from_secs(2));
        }
        installation.json(1, "cluster modify main --set work_mem=8MB")?;
        installation.hosts.boot(&[3])?;
        wait_for_hosts(installation, 3)?;
        check_renewed(installation)?;
        installation.hosts.cut(&[1])?;
        ledger.wait_for_progress(20, PATIENCE)?;
        eventually(|| installation.json(3, "cluster modify main --set work_mem=4MB")).map(drop)
    })
}
