//! Measures a reboot of the writer's host on three systemd hosts: `reboots [ROUNDS]`. `make bench-reboot` runs it.

use std::time::Duration;

use anyhow::{Context as _, Result};
use tests::Ledger;
use tests::cluster::installation::Installation;
use tests::cluster::spread;
use tests::cluster::systemd::{Debian, SystemdHosts};

/// The pause of writes from the shutdown until everything has caught up again, and the time of the shutdown.
fn reboot_writer(installation: &mut Installation, ledger: &Ledger) -> Result<[Duration; 2]> {
    let host = installation.writer(1)?;
    let (pause, shutdown) = ledger.longest_pause(|| {
        let shutdown = installation.hosts.shut_down(host)?;
        installation.hosts.boot(&[host])?;
        installation.wait_until_whole().map(|()| shutdown)
    })?;
    Ok([pause, shutdown])
}

fn main() -> Result<()> {
    let rounds: usize = std::env::args().nth(1).map_or(Ok(7), |text| text.parse())?;
    let hosts = SystemdHosts::new(Debian::Bookworm)?.context("no hosts")?;
    let mut installation = Installation::new(hosts)?;
    installation.set_up("")?;
    let mut measured = Vec::new();
    installation.under_ledger(None, |installation, ledger| {
        for round in 1..=rounds {
            let [pause, shutdown] = reboot_writer(installation, ledger)?;
            eprintln!("round {round}: writes paused {pause:.2?}, shutdown {shutdown:.2?}");
            measured.push([pause, shutdown]);
        }
        Ok(())
    })?;
    for (column, name) in ["pause of writes", "shutdown"].into_iter().enumerate() {
        println!("{name}: {}", spread(measured.iter().map(|round| round[column]).collect())?);
    }
    Ok(())
}
