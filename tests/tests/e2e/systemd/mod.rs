//! The package on three Debian hosts under real systemd, set up by the commands of `docs/deploy/three-hosts.md`.

mod full;
mod mysql;
pub(crate) mod release;
mod upgrade;
mod years;

use anyhow::{Result, ensure};
use tests::cluster::installation::Installation;
use tests::cluster::systemd::{Debian, SystemdHosts};

/// Hosts with nothing installed; none if this machine cannot run them.
fn hosts(release: Debian) -> Result<Option<Installation>> {
    SystemdHosts::new(release)?.map(Installation::new).transpose()
}

/// Follows the guide up to a database that has run pgbench.
fn set_up(installation: &mut Installation, init_options: &str) -> Result<()> {
    let mut run = || {
        let printed = installation.set_up(init_options)?;
        ensure!(printed.lines().any(|line| line.starts_with("ready")), "{printed}");
        installation.pgbench()
    };
    run().map_err(|error| error.context(installation.hosts.logs()))
}

/// Checks that the host's last stop moved the writer by a switchover, and did not leave that to failover.
fn check_handover(installation: &Installation, host: u8) -> Result<()> {
    let log = installation.hosts.on(host, "journalctl -u sixfold-instances -o cat")?;
    let last = log.rsplit("Stopping sixfold-instances").next().unwrap_or_default();
    let is_clean =
        !["cannot", "without a handover", "killing"].iter().any(|bad| last.contains(bad));
    ensure!(last.contains("main: promoting") && is_clean, "{log}");
    Ok(())
}

/// The instances then run in scopes, outside the agent's service.
fn give_a_class(installation: &Installation) -> Result<()> {
    installation.json(1, "cluster modify main --class db.t4g.micro")?;
    for number in [3, 2, 1] {
        installation.json(1, &format!("cluster reboot main main-{number}"))?;
    }
    let limit =
        installation.hosts.on(1, "systemctl show --value -p MemoryMax 'sixfold-*.scope'")?;
    ensure!(limit.trim() == (1 << 30).to_string(), "the limit is `{limit}`");
    installation.wait_until_whole()
}

#[test]
fn the_guide_gives_a_database_that_outlives_a_reboot_and_a_reinstallation() -> Result<()> {
    let Some(mut installation) = hosts(Debian::Bookworm)? else { return Ok(()) };
    set_up(&mut installation, "")?;
    installation.under_ledger(None, |installation, _| {
        let restarts = "systemctl show --value -p NRestarts 'sixfold-*' | sort -u | tr -d '\\n'";
        for host in 1..=3 {
            ensure!(installation.hosts.on(host, restarts)? == "0", "a service has exited");
        }

        // Slim images leave out documentation, so the package itself is asked.
        installation.hosts.on(1, "dpkg-deb -c sixfold_*.deb | grep doc/sixfold/operate/troubleshooting.md")?;

        for identity in ["control-host1", "admin-api-host1"] {
            let command = format!("sixfold upgrade --tls /etc/sixfold-tls/{identity}");
            let refusal = installation.hosts.on(1, &command).err().map(|error| format!("{error:#}"));
            ensure!(refusal.is_some_and(|text| text.contains("only for administrators")), "{identity}");
        }
        let elsewhere = installation.json(1, "cluster list --dir ./sixfold-dev");
        ensure!(elsewhere.is_err(), "a development cluster's directory led to the installation");

        give_a_class(installation)?;
        let first = installation.writer(2)?;
        installation.hosts.shut_down(first)?;
        installation.hosts.boot(&[first])?;
        check_handover(installation, first)?;
        installation.wait_until_whole()?;

        let second = installation.writer(first)?;
        ensure!(second != first, "the writer has stayed on the host that was rebooted");
        installation.hosts.on(second, "apt-get remove sixfold")?;
        check_handover(installation, second)?;
        let left = "find /etc/systemd -xtype l -name 'sixfold*'; pgrep -af '[s]ixfold/|[s]ixfold-' || true";
        let left = installation.hosts.on(second, left)?;
        ensure!(left.lines().all(|line| line.contains("pgrep")), "the package has left:\n{left}");
        installation.hosts.on(second, "apt-get install ./sixfold_*.deb")?;
        installation.wait_until_whole()
    })
}
