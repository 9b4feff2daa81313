//! Measures a reboot of the writer's host on three systemd hosts: `reboots [ROUNDS]`. `make bench-reboot` runs it.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result};
use tests::Ledger;
use tests::cluster::PATIENCE;
use tests::cluster::installation::Installation;
use tests::cluster::systemd::{Debian, SystemdHosts};

/// The longest time in which no client had a commit acknowledged, until `is_done`.
fn longest_pause(ledger: &Ledger, is_done: &AtomicBool) -> Duration {
    let mut longest = Duration::ZERO;
    while !is_done.load(Ordering::Relaxed) {
        let begun = Instant::now();
        if ledger.wait_for_progress(1, PATIENCE).is_err() {
            return PATIENCE;
        }
        longest = longest.max(begun.elapsed());
    }
    longest
}

/// The pause of writes from the shutdown until everything has caught up again, and the time of the shutdown.
fn reboot_writer(installation: &mut Installation, ledger: &Ledger) -> Result<[Duration; 2]> {
    let (host, is_done) = (installation.writer(1)?, AtomicBool::new(false));
    std::thread::scope(|scope| {
        let pause = scope.spawn(|| longest_pause(ledger, &is_done));
        let mut reboot = || {
            let shutdown = installation.hosts.shut_down(host)?;
            installation.hosts.boot(&[host])?;
            installation.wait_until_whole().map(|()| shutdown)
        };
        let shutdown = reboot();
        is_done.store(true, Ordering::Relaxed);
        Ok([pause.join().ok().context("the observer panicked")?, shutdown?])
    })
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
        let mut times: Vec<Duration> = measured.iter().map(|round| round[column]).collect();
        times.sort();
        let (least, most) = times.first().zip(times.last()).context("no rounds")?;
        println!("{name}: median {:.2?}, from {least:.2?} to {most:.2?}", times[times.len() / 2]);
    }
    Ok(())
}
