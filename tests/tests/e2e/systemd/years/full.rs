//! Years of an installation, under a ledger.

use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use tests::Ledger;
use tests::cluster::installation::Installation;
use tests::cluster::systemd::{Debian, SHARED, eventually};

use super::people::{self, RULES, as_ann, check_doctor, check_refused, refusal};
use super::{add_host, check_retired, follow_for, wait_until_whole};
use crate::systemd::upgrade::install;
use crate::systemd::{hosts, set_up};
use crate::upgrade::Release;

const NAME: Option<&str> = Some("main.cluster.db.test");
/// Lists the processes of Sixfold's PostgreSQL servers that have a replaced OpenSSL.
const WITH_OLD_LIBRARY: &str = "for pid in $(pgrep -x postgres); do
    readlink /proc/$pid/cwd | grep -q ^/var/lib/sixfold && grep -ls 'libssl.*deleted' /proc/$pid/maps || true; done";

/// Takes a step, and prints the longest time meanwhile without a commit.
fn step(ledger: &Ledger, name: &str, work: impl FnOnce() -> Result<()> + Send) -> Result<()> {
    let (pause, ()): (Duration, ()) = ledger.longest_pause(work).context(name.to_owned())?;
    eprintln!("{name}: longest pause {:.1} s", pause.as_secs_f64());
    Ok(())
}

/// Locks two people out as the release's manual says: on each host.
fn lock_out_by_hand(installation: &Installation) -> Result<()> {
    let said = installation.hosts.on(1, "sixfold cert revoke admin/leaver 2>&1")?;
    let serial = said
        .split_once("serial ")
        .and_then(|(_, rest)| rest.lines().next())
        .context("a serial number")?;
    for host in 1..=3 {
        let script = format!(
            "sixfold cert revoke {serial}; printf '{RULES}' > /etc/sixfold/pg_hba.conf
            echo 'hba = \"/etc/sixfold/pg_hba.conf\"' >> /etc/sixfold/agent.toml; systemctl restart sixfold-agent"
        );
        installation.hosts.on(host, &script)?;
    }
    Ok(())
}

/// What must be the same after a total loss.
fn describe(installation: &Installation, host: u8) -> Result<String> {
    let main = installation.json(host, "cluster show main")?;
    let ports = |endpoint: &serde_json::Value| {
        endpoint["addresses"][0]
            .as_str()
            .and_then(|address| Some(address.rsplit_once(':')?.1.to_owned()))
    };
    let ports =
        Vec::from_iter(main["endpoints"].as_array().context("endpoints")?.iter().map(ports));
    let url = installation.url(Some(&format!("10.0.0.{host}")))?;
    let rows = installation.hosts.on(host, &format!("psql -At '{url}' -c 'select count(*), md5(string_agg(a::text, $$$$ order by a::text)) from ledger_a a'"))?;
    Ok(format!("{ports:?} {:?} {rows}", main["instances"].as_array().map(Vec::len)))
}

#[test]
#[ignore = "needs the release's binaries; `make test-upgrade` runs it"]
fn with_release_installed_every_host_is_replaced_and_then_all_are_lost() -> Result<()> {
    if Release::LAST.binaries().is_err() {
        return Ok(());
    }
    let Some(mut installation) = hosts(Debian::Bookworm)? else { return Ok(()) };
    installation.hosts.on(1, &format!("mkdir -m 777 {SHARED}/backup {SHARED}/next"))?;
    install(
        Release::LAST,
        &mut installation,
        &format!("--domain db.test --encrypt --backup file://{SHARED}/backup"),
    )?;
    people::hire(&installation)?;
    lock_out_by_hand(&installation)?;
    installation.guide =
        include_str!("../../../../../docs/operate/upgrading.md").to_owned() + &installation.guide;
    installation.under_ledger(NAME, |installation, ledger| {
        step(ledger, "upgrade", || installation.follow("Upgrade an installation").map(drop))?;
        people::grant(installation, 1)?;
        check_refused(installation, 1, [1, 2, 3])?;
        check_doctor(installation, 1)?;
        let mut control_hosts = [1, 2, 3];
        for (old, new) in [(1, 4), (2, 5), (3, 6)] {
            step(ledger, &format!("host{new} joins"), || add_host(installation, old, new))?;
            step(ledger, &format!("host{old} is retired"), || {
                follow_for(installation, "Retire a control host", old, new).map(drop)
            })?;
            control_hosts[usize::from(old) - 1] = new;
            installation.hosts.delegate_to(control_hosts)?;
            check_retired(installation, old, new)?;
            step(ledger, &format!("host{old} is switched off"), || installation.hosts.cut(&[old]))?;
            installation.json(new, &format!("host remove host{old} --yes --erased"))?;
            wait_until_whole(installation, new)?;
            check_refused(installation, new, control_hosts)?;
            check_doctor(installation, new)?;
        }
        Ok(())
    })?;
    lose_and_restore(&mut installation).map_err(|error| error.context(installation.hosts.logs()))
}

fn lose_and_restore(installation: &mut Installation) -> Result<()> {
    let before = describe(installation, 4)?;
    // The backup is a few seconds behind, and a snapshot waits for it.
    installation
        .hosts
        .on(4, &format!("sixfold snapshot create last; cp /etc/sixfold/master.key {SHARED}/"))?;
    installation.hosts.cut(&[4, 5, 6])?;
    (1..=3).try_for_each(|host| installation.hosts.format_disk(host))?;
    installation.hosts.boot(&[1, 2, 3])?;
    let restore = format!("sixfold restore-all --from file://{SHARED}/backup");
    installation.guide =
        installation.guide.replace("sixfold cluster create main --instances 3", &restore);
    installation.set_up(&format!(
        "--domain db.test --master-key-file {SHARED}/master.key --backup file://{SHARED}/next"
    ))?;
    let after = describe(installation, 1)?;
    ensure!(after == before, "it was {before}, and is {after}");
    refusal(installation, 1, &as_ann(1, "cluster list"))?;
    people::grant(installation, 1)?;
    check_refused(installation, 1, [1, 2, 3])?;
    let trail = installation
        .hosts
        .on(1, &format!("sixfold audit 'host remove' --from file://{SHARED}/backup"))?;
    ensure!(trail.contains("name: host1"), "{trail}");
    check_doctor(installation, 1)
}

#[test]
fn a_refused_join_changes_nothing_and_replaced_libraries_are_restarted() -> Result<()> {
    let Some(mut installation) = hosts(Debian::Bookworm)? else { return Ok(()) };
    set_up(&mut installation, "")?;
    installation.under_ledger(None, |installation, _| {
        let restart = "systemctl stop sixfold.target; if pgrep -au sixfold; then exit 1; fi; since=$(date +%s.%N); systemctl start sixfold.target
            sleep 10; sixfold node wait > /dev/null
            journalctl -u 'sixfold-*' -o cat --since @$since | grep ' WARN \\| ERROR \\|ignoring common name' || true";
        let warnings = installation.hosts.on(3, restart)?;
        ensure!(warnings.is_empty(), "{warnings}");
        let noise = installation.hosts.on(1, "journalctl -u sixfold-etcd | grep 'ignoring common name' || true")?;
        ensure!(noise.lines().count() < 20, "{noise}");
        wait_until_whole(installation, 1)?;

        add_host(installation, 1, 4)?;
        installation.hosts.format_disk(5)?;
        installation.hosts.boot(&[5])?;
        installation.copy_package(5)?;
        let script = "apt-get install ./sixfold_*.deb > /dev/null
            ssh root@10.0.0.1 cat /etc/sixfold/join.json | sixfold join - --name host4 --az a --address 10.0.0.5";
        let said = refusal(installation, 5, script)?;
        ensure!(said.contains("host4 is running at 10.0.0.4"), "{said}");
        let left = installation.hosts.on(5, "find /etc -type f -path '/etc/sixfold*' -o -type l -name 'sixfold*'")?;
        ensure!(left.is_empty(), "the refused join has left {left}");

        installation.hosts.on(2, "file=$(echo /usr/lib/*/libssl.so.3); cp -p $file $file.new; mv $file.new $file")?;
        ensure!(installation.hosts.on(1, "sixfold doctor || true")?.contains("host2: a replaced program or library"));
        ensure!(!installation.hosts.on(2, WITH_OLD_LIBRARY)?.is_empty(), "no server has loaded it");
        // As just after the package was installed there.
        installation.hosts.on(3, "systemctl stop sixfold-host; systemd-run --on-active=3 --timer-property=AccuracySec=100ms systemctl start sixfold-host")?;
        installation.json(1, "upgrade")?;
        let old = installation.hosts.on(2, WITH_OLD_LIBRARY)?;
        ensure!(old.is_empty(), "these have the old library: {old}");
        check_doctor(installation, 1)?;

        let replace = "cd /usr/lib/postgresql/*/bin; cp -p postgres new; mv new postgres";
        (1..=3).try_for_each(|host| installation.hosts.on(host, replace).map(drop))?;
        let said = installation.hosts.on(1, "sixfold upgrade --dry-run 2>&1")?;
        ensure!(said.contains("cluster main over to a replica, so the rows of unlogged tables"), "{said}");
        // As dpkg calls it before it unpacks another version.
        for (next, is_older) in [("0.3.0+deb12", true), ("99.0.0", false)] {
            let said = installation.hosts.on(1, &format!("/var/lib/dpkg/info/sixfold.prerm upgrade {next} 2>&1"))?;
            ensure!(said.contains("cannot be downgraded") == is_older, "{next}: {said}");
        }
        Ok(())
    })
}

#[test]
fn a_host_gets_another_address_and_other_disks_and_a_dead_one_is_retired() -> Result<()> {
    let Some(mut installation) = hosts(Debian::Bookworm)? else { return Ok(()) };
    set_up(&mut installation, "--domain db.test")?;
    installation.under_ledger(NAME, |installation, ledger| {
        people::hire(installation)?;
        people::grant(installation, 1)?;
        // The third host is away meanwhile.
        installation.hosts.shut_down(3)?;
        installation.hosts.on(2, &format!("printf '{RULES}' > hba; sixfold rules set --hba hba; sixfold cert revoke admin/leaver"))?;
        installation.hosts.boot(&[3])?;
        wait_until_whole(installation, 1)?;
        check_refused(installation, 1, [1, 2, 3])?;

        let on = |host, script: &str| installation.hosts.on(host, script).map(drop);
        let said = refusal(installation, 1, "sixfold host add-disk host3-3")?;
        ensure!(said.contains("mount the disk"), "{said}");
        step(ledger, "a disk is added", || on(3, "mkdir /var/lib/sixfold/host3-3; sixfold host add-disk host3-3"))?;
        step(ledger, "a disk is removed", || on(1, "sixfold host remove-disk host3-1"))?;
        let exchange = "sixfold host replace-disk host3-2; rm -r /var/lib/sixfold/host3-2; mkdir /var/lib/sixfold/host3-2; sixfold host add-disk host3-2";
        step(ledger, "a disk is exchanged", || on(3, exchange))?;
        let nodes = installation.hosts.on(1, "sixfold node list")?;
        ensure!(nodes.contains("host3-3") && !nodes.contains("host3-1"), "{nodes}");

        let device = "dev $(ip -o -4 address show scope global | awk '{ print $2; exit }')";
        on(2, &format!("sysctl -w net.ipv4.conf.all.promote_secondaries=1 || true; ip address add 10.0.0.8/32 {device}"))?;
        step(ledger, "an address changes", || installation.follow("Change a host's address").map(drop))?;
        installation.hosts.on(2, &format!("ip address delete 10.0.0.2/24 {device}; ip route replace 10.0.0.0/24 {device}"))?;
        installation.hosts.delegate_to([1, 8, 3])?;
        wait_until_whole(installation, 2)?;
        check_refused(installation, 2, [1, 8, 3])?;
        check_doctor(installation, 2)?;

        // Only with the second host's member of etcd is there a quorum now.
        add_host(installation, 1, 4)?;
        installation.hosts.cut(&[1])?;
        eventually(|| installation.json(3, "cluster modify main --no-wait --set work_mem=6MB"))?;
        follow_for(installation, "Retire a control host", 1, 4)?;
        installation.hosts.delegate_to([4, 8, 3])?;
        wait_until_whole(installation, 4)?;
        ensure!(installation.hosts.on(4, "sixfold doctor || true")?.contains("rotate-ca"), "the CA's key is not reported");
        step(ledger, "the CAs are replaced", || installation.hosts.on(4, "sixfold cert rotate-ca; sixfold dns rotate-ca prepare; sixfold dns rotate-ca switch; sixfold dns rotate-ca finish").map(drop))?;
        check_doctor(installation, 4)
    })
}
