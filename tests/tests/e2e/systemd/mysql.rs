//! Stock MySQL under the units' sandboxes and a cluster's own user.

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context as _, Result, ensure};
use serde_json::{Value, json};
use tests::cluster::installation::Installation;
use tests::cluster::systemd::{Debian, eventually, output};
use tests::workloads::mysql_client::{MysqlClient, MysqlLedger, mysql_8_4_home};

use super::hosts;
use super::years::people::{check_doctor, refusal};

const PASSWORD: &str = "the master's password";

/// Series 9.7 takes part if `make install-mysql-9.7` has installed it, because it runs only under the path that it was
/// unpacked to.
#[test]
fn mysql_loses_nothing_with_its_writers_host_and_is_restarted_when_replaced() -> Result<()> {
    if !tests::installed::mysql("8.4") {
        return Ok(());
    }
    let Some(mut installation) = hosts(Debian::Bookworm)? else { return Ok(()) };
    let mut run = || {
        installation.set_up("--domain db.test")?;
        installation.hosts.on(1, &format!("echo \"{PASSWORD}\" > password"))?;
        let later = PathBuf::from("/opt/sixfold/mysql-9.7");
        for (series, home) in [("8.4", mysql_8_4_home()?), ("9.7", later)] {
            if home.exists() {
                check_series(&mut installation, series, &home).context(series)?;
            } else {
                eprintln!("left out: MySQL {series}, which `make install-mysql-{series}` installs");
            }
        }
        anyhow::Ok(())
    };
    run().map_err(|error| error.context(installation.hosts.logs()))
}

fn check_series(installation: &mut Installation, series: &str, home: &Path) -> Result<()> {
    let create = format!(
        "sixfold cluster create shop --engine mysql --engine-version {series} --instances 2 --database app --password-file password"
    );
    let said = refusal(installation, 1, &create)?;
    ensure!(said.contains(&format!("no host has MySQL {series}; install it")), "{said}");
    install(installation, series, home)?;
    installation.hosts.on(1, &create)?;

    let shop = installation.json(1, "cluster show shop")?;
    let (writer, reader) = (client(&shop, "writer")?, client(&shop, "reader")?);
    let ledger = installation.hosts.as_client(|| {
        let version = writer.query("SELECT VERSION()")?;
        ensure!(version.starts_with(series), "the server is {version}");
        MysqlLedger::start(&writer)
    })?;
    ledger.wait_for_progress()?;

    let first = writers_host(installation)?;
    let user = installation.hosts.on(first, "ps -C mysqld -o uid=")?;
    ensure!(shop["os_user_id"] == user.trim().parse::<u64>()?, "mysqld runs as {user}: {shop:#}");
    installation.hosts.cut(&[first])?;
    ledger.wait_for_progress()?;
    installation.hosts.boot(&[first])?;

    let second = writers_host(installation)?;
    installation.hosts.shut_down(second)?;
    ledger.wait_for_progress()?;
    installation.hosts.boot(&[second])?;
    let log = installation.hosts.on(second, "journalctl -u sixfold-instances -o cat")?;
    ensure!(log.contains("shop: promoting"), "the writer was not handed over: {log}");

    replace_server(installation)?;
    ledger.wait_for_progress()?;
    installation.hosts.as_client(|| ledger.verify(&writer, &reader))?;
    check_doctor(installation, 1)?;
    installation.json(1, "cluster delete shop --yes").map(drop)
}

/// Gives every host what `make install-mysql-SERIES` would, and waits until their agents have reported it.
fn install(installation: &Installation, series: &str, home: &Path) -> Result<()> {
    for host in 1..=3 {
        installation.hosts.on(host, "install -d /opt/sixfold")?;
        let place = installation.hosts.disk(host).join(format!("opt/sixfold/mysql-{series}"));
        output(Command::new("cp").arg("-aH").arg(home).arg(place))?;
        installation.hosts.on(host, "systemctl restart sixfold-agent")?;
    }
    eventually(|| {
        let listed = installation.hosts.on(1, "sixfold cluster hosts")?;
        ensure!(listed.matches(&format!("MySQL {series}")).count() == 3, "{listed}");
        Ok(())
    })
}

fn client(shop: &Value, name: &str) -> Result<MysqlClient> {
    let mut endpoints = shop["endpoints"].as_array().into_iter().flatten();
    let endpoint = endpoints.find(|endpoint| endpoint["name"] == name).context("no endpoint")?;
    MysqlClient::new(serde_json::from_value(endpoint["addresses"].clone())?, PASSWORD)
}

/// Waits until both instances are available, and every copy has caught up.
fn instances(installation: &Installation) -> Result<Vec<Value>> {
    installation.wait_until_whole()?;
    eventually(|| {
        let shop = installation.json(1, "cluster show shop")?;
        let all = shop["instances"].as_array().context("instances")?;
        ensure!(all.iter().all(|instance| instance["state"] == "available"), "{shop:#}");
        Ok(all.clone())
    })
}

fn writers_host(installation: &Installation) -> Result<u8> {
    let all = instances(installation)?;
    let writer = all.iter().find(|instance| instance["role"] == "writer");
    let host = writer.and_then(|writer| writer["host"].as_str()?.strip_prefix("host"));
    Ok(host.context("no writer")?.parse()?)
}

/// Replaces `mysqld` by renaming, as a package manager does. The instances come back with a class, and so in scopes.
fn replace_server(installation: &Installation) -> Result<()> {
    installation.json(1, "cluster modify shop --class db.t4g.small")?;
    let mut expected = json!({});
    for instance in instances(installation)? {
        let [host, name] =
            ["host", "process"].map(|key| instance[key].as_str().unwrap_or_default());
        expected[host] = json!([format!("instance {name}")]);
    }
    let replace = "for file in $(find /opt/sixfold -type f -name mysqld); do cp -p $file new; mv new $file; done";
    (1..=3).try_for_each(|host| installation.hosts.on(host, replace).map(drop))?;
    let found = installation.hosts.on(1, "sixfold doctor || true")?;
    ensure!(found.matches("still runs in shop-").count() == 2, "{found}");
    let hosts = expected.as_object().context("no instance")?.keys();
    let note = format!("still runs on {}", Vec::from_iter(hosts.cloned()).join(", "));
    eventually(|| {
        let status = installation.hosts.on(1, "sixfold status")?;
        ensure!(status.contains(&note), "{status}");
        Ok(())
    })?;
    installation
        .hosts
        .on(1, "sixfold access grant ann --level read --clusters shop --out /root")?;
    let status =
        eventually(|| installation.hosts.on(1, "SIXFOLD_TLS=/root/user-ann sixfold status shop"))?;
    ensure!(!status.contains("still runs on"), "a limited identity learns of the hosts: {status}");
    installation.hosts.on(1, "sixfold access revoke ann")?;
    let restarted = &installation.json(2, "upgrade")?["restarted"];
    ensure!(*restarted == expected, "{restarted:#}");
    let status = installation.hosts.on(1, "sixfold status")?;
    ensure!(!status.contains("still runs on"), "{status}");
    instances(installation).map(drop)
}
