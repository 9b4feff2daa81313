//! What a seed does: it starts some work, cuts the power at a random moment of it or right after it, and boots again.
//!
//! The services must come back by themselves. What was acknowledged must be there; a command that was interrupted is
//! run again, as its documentation says. Consecutive seeds share their machines.

use std::process::Child;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use tests::Moments;
use tests::cluster::session::Engine;
use tests::cluster::systemd::eventually;
use tests::cluster::{PATIENCE, minors, wait_for_exit};

use super::checks;
use super::site::{Layout, Setup, Site, Stage};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Work {
    Init,
    Join,
    /// `cluster create`, or the first `dev up`.
    Create,
    Commits,
    /// The start after another cut.
    Recovery,
    /// A clean stop, after which the data directory is used again.
    Stop,
    Snapshot,
    /// Of the master key; without one, a clone.
    Rotation,
    /// Of Sixfold in an installation, or else to the engine's next major version.
    Upgrade,
}

const ON_THREE_HOSTS: [Work; 10] = {
    use Work::{Commits, Create, Init, Join, Recovery, Rotation, Snapshot, Upgrade};
    [Init, Init, Join, Create, Commits, Snapshot, Rotation, Upgrade, Recovery, Commits]
};
const ON_ONE_MACHINE: [Work; 15] = {
    use Work::{Commits, Create, Recovery, Rotation, Snapshot, Stop, Upgrade};
    [
        Create, Commits, Snapshot, Rotation, Stop, Recovery, Commits, Snapshot, Rotation, Stop,
        Recovery, Commits, Snapshot, Commits, Upgrade,
    ]
};
const SEEDS_OF_A_SETUP: usize = ON_THREE_HOSTS.len() + ON_ONE_MACHINE.len();
const SETUPS: usize = 10;

/// Runs the seeds of the setup with this number.
pub fn run(number: usize, setup: Setup) -> Result<()> {
    let seeds = tests::moments::seeds(0..(SETUPS * SEEDS_OF_A_SETUP) as u64)?;
    let seeds: Vec<usize> = seeds.into_iter().map(usize::try_from).collect::<Result<_, _>>()?;
    let site_of = |seed: &usize| (seed / SEEDS_OF_A_SETUP, plan(*seed).0);
    let groups = seeds.chunk_by(|one, next| one < next && site_of(one) == site_of(next));
    for group in groups.filter(|group| site_of(&group[0]).0 % SETUPS == number) {
        Site::run(setup, plan(group[0]).0, |site| {
            let _minor = minors::upgradable_to(18)?;
            for seed in group {
                let (work, begun) = (plan(*seed).1, Instant::now());
                eprint!("seed {seed}: {work:?}, {:?}, ", site.layout);
                let again =
                    || format!("repeat it with SIXFOLD_TEST_SEEDS={}..{}", group[0], seed + 1);
                Cut::new(site, *seed).during(work).with_context(again)?;
                eprintln!("{:.1?}", begun.elapsed());
            }
            if site.ledger.is_some() { checks::is_intact(site) } else { Ok(()) }
        })?;
    }
    Ok(())
}

fn plan(seed: usize) -> (Layout, Work) {
    let step = seed % SEEDS_OF_A_SETUP;
    match step.checked_sub(ON_THREE_HOSTS.len()) {
        None => (Layout::ThreeHosts, ON_THREE_HOSTS[step]),
        Some(step) => (Layout::Development, ON_ONE_MACHINE[step]),
    }
}

struct Cut<'a, 'b> {
    site: &'a mut Site<'b>,
    seed: usize,
    moments: Moments,
    /// The machines that lose power: one, or all.
    hosts: Vec<usize>,
}

impl<'a, 'b> Cut<'a, 'b> {
    fn new(site: &'a mut Site<'b>, seed: usize) -> Cut<'a, 'b> {
        let (mut moments, count) = (Moments::from_seed(seed as u64), site.machines.len());
        // Each kind of work gets both, with either engine and file system.
        let is_all = (seed % SEEDS_OF_A_SETUP + seed / SEEDS_OF_A_SETUP / 4).is_multiple_of(2);
        let one = moments.below(count as u64) as usize;
        let hosts = if is_all { (0..count).collect() } else { vec![one] };
        Cut { site, seed, moments, hosts }
    }

    fn during(&mut self, work: Work) -> Result<()> {
        let is_installed = self.site.layout == Layout::ThreeHosts;
        if !matches!(work, Work::Init | Work::Join | Work::Create) {
            self.site.complete_setup()?;
        }
        match work {
            Work::Init => return self.init(),
            Work::Join => return self.join(),
            Work::Create if is_installed => self.create(),
            Work::Create => self.site.start_services(0).and_then(|()| self.after(6000)),
            Work::Commits => self.after(1000),
            Work::Recovery => self.after(200).and_then(|()| self.after(2500)),
            Work::Stop => {
                let stop =
                    "pid=$(cat /run/up.pid); kill $pid; tail --pid=$pid -s 0.02 -f /dev/null";
                self.interrupt(0, stop, 2000).map(drop)
            }
            Work::Snapshot => self.snapshot(),
            Work::Rotation => self.rotation(),
            Work::Upgrade if is_installed => self.rolling_upgrade(),
            // MySQL has no upgrade to its next series.
            Work::Upgrade if self.site.setup.mysql.is_some() => self.after(1000),
            Work::Upgrade => return self.major_upgrade(),
        }?;
        checks::is_back(self.site)
    }

    /// Cuts within so many milliseconds, or as soon as the command has ended. Then boots.
    fn within(&mut self, most_ms: u64, mut command: Option<&mut Child>) -> Result<()> {
        let moment = Instant::now() + Duration::from_millis(self.moments.below(most_ms));
        while Instant::now() < moment
            && command.as_mut().is_none_or(|command| matches!(command.try_wait(), Ok(None)))
        {
            std::thread::sleep(Duration::from_millis(1));
        }
        self.site.cut(&self.hosts)?;
        self.site.boot(&self.hosts)?;
        self.hosts.iter().try_for_each(|host| self.site.start_services(*host))
    }

    fn after(&mut self, most_ms: u64) -> Result<()> {
        self.within(most_ms, None)
    }

    /// Cuts while a script runs. Returns whether that has succeeded.
    fn interrupt(&mut self, host: usize, script: &str, most_ms: u64) -> Result<bool> {
        let mut command = self.site.spawn(host, script)?;
        self.within(most_ms, Some(&mut command))?;
        Ok(wait_for_exit(&mut command, PATIENCE * 2)?.success())
    }

    /// Interrupts a command on any host, and waits until the cluster is back.
    fn interrupt_command(&mut self, script: &str, most_ms: u64) -> Result<bool> {
        let host = self.moments.below(self.site.machines.len() as u64) as usize;
        let has_succeeded = self.interrupt(host, script, most_ms)?;
        checks::is_back(self.site).map(|()| has_succeeded)
    }

    /// The first of two cuts comes while the files are written; the second also while the services start.
    fn init(&mut self) -> Result<()> {
        let is_first = self.seed.is_multiple_of(SEEDS_OF_A_SETUP);
        self.hosts = vec![0];
        self.interrupt(0, &self.site.set_up_command(0), if is_first { 400 } else { 2000 })?;
        if is_first { Ok(()) } else { self.site.advance(Stage::Initialized) }
    }

    fn join(&mut self) -> Result<()> {
        self.site.advance(Stage::Initialized)?;
        let mut second = self.site.spawn(1, &self.site.set_up_command(1))?;
        self.interrupt(2, &self.site.set_up_command(2), 4000)?;
        wait_for_exit(&mut second, PATIENCE * 2)?;
        self.site.advance(Stage::Joined)
    }

    fn create(&mut self) -> Result<()> {
        self.site.advance(Stage::Joined)?;
        let has_succeeded = self.interrupt(0, &self.site.create_command("main", 2), 8000)?;
        ensure!(self.site.has_cluster("main")? || !has_succeeded, "the cluster is lost");
        Ok(())
    }

    fn snapshot(&mut self) -> Result<()> {
        let name = format!("seed-{}", self.seed);
        let acknowledged = self.site.ledger.as_ref().context("it runs")?.acknowledged();
        let create = format!("snapshot create {name}");
        let has_succeeded = self.interrupt_command(&self.site.command(&create), 2000)?;
        if !checks::has_snapshot(self.site, &name)? {
            ensure!(!has_succeeded, "snapshot {name} is lost");
            // The request may yet take effect.
            eventually(|| {
                self.site.sixfold(&create).map(drop).or_else(|error| {
                    checks::has_snapshot(self.site, &name)?.then_some(()).ok_or(error)
                })
            })?;
        }
        self.site.snapshots.push((name, acknowledged));
        Ok(())
    }

    fn rotation(&mut self) -> Result<()> {
        let site = &*self.site;
        let (script, most_ms) = match (site.layout, site.setup.is_encrypted) {
            (Layout::ThreeHosts, true) => (site.command("key rotate"), 4000),
            (Layout::Development, true) => {
                (["key rotate", "key retire"].map(|words| site.command(words)).join("\n"), 2000)
            }
            (_, false) => {
                let clone = format!("volume clone main seed-{}", self.seed);
                let show = format!("volume show seed-{}", self.seed);
                if !self.interrupt_command(&self.site.command(&clone), 1000)? {
                    // It is refused until the killed command's claim expires, and an API server may finish it.
                    eventually(|| self.site.sixfold(&show).or_else(|_| self.site.sixfold(&clone)))?;
                }
                return self.site.sixfold(&show).map(drop).context("the clone is lost");
            }
        };
        self.repeat_if_interrupted(&script, most_ms)
    }

    /// Another run is refused for some seconds after one was killed.
    fn repeat_if_interrupted(&mut self, script: &str, most_ms: u64) -> Result<()> {
        if !self.interrupt_command(script, most_ms)? {
            eventually(|| self.site.on(0, script))?;
        }
        Ok(())
    }

    fn rolling_upgrade(&mut self) -> Result<()> {
        self.site.on(0, "cd /run/share/bin; cp sixfold new; mv new sixfold")?;
        self.repeat_if_interrupted(&self.site.command("upgrade"), 15_000)
    }

    fn major_upgrade(&mut self) -> Result<()> {
        let (version, is_installed) = match self.site.setup.engine {
            Engine::PostgreSql => ("18", tests::installed::postgresql(18)),
            Engine::MariaDb => {
                let server = std::env::var("SIXFOLD_MARIADBD_11_8");
                ("11.8", tests::installed::program(server.as_deref().unwrap_or("MariaDB 11.8")))
            }
        };
        if !is_installed {
            return Ok(());
        }
        let is_upgraded = |site: &Site<'_>| {
            let shown = eventually(|| site.endpoint("main")?.connect()?.query("select version()"))?;
            anyhow::Ok(shown[0].trim_start_matches("PostgreSQL ").starts_with(version))
        };
        let upgrade = self.site.command(&format!("volume upgrade main --to={version}"));
        if !self.interrupt_command(&upgrade, 20_000)? && !is_upgraded(self.site)? {
            eventually(|| self.site.on(0, &upgrade))?;
        }
        ensure!(is_upgraded(self.site)?, "the upgrade is lost");
        checks::is_back(self.site)
    }
}
