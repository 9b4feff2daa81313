//! One round: an instance's files are damaged under load, and then everything is checked.
//!
//! The instance must serve again while its disk is still bad. Only then is the disk repaired, for `verify-volume`. At
//! the end the instance is started with an empty cache, so no damage is left for the next round.

use std::fs::File;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use rustix::fs::FallocateFlags;
use tests::Moments;
use tests::cluster::session::{Engine, Session};
use tests::cluster::systemd::eventually;
use tests::cluster::{PATIENCE, signal};
use tests::faults::bad_disk::{Damage, Selection};
use tests::metrics::metric;

use super::load::{Failures, Load};
use super::model::Constant;
use super::plan::{Plan, Target};
use super::site::{Instance, Role, Site};

const REPAIRED: &str = "sixfold_cache_repaired_blocks_total";
/// Chance decides which blocks are read, so damage that none has met is done again, up to so many times.
const ATTEMPTS: usize = 6;
const FILES_MAX: usize = 128;
/// The load commits so many steps between two stages, unless it cannot for `STEPS_WITHIN`.
const STEPS: u64 = 12;
const STEPS_WITHIN: Duration = Duration::from_secs(3);
/// How much of a table's future blocks can be damaged.
const GROWTH_BYTES: u64 = 256 << 10;
/// The metrics come from a thread that looks now and then.
const COUNTED_WITHIN: Duration = Duration::from_secs(3);

struct Round<'a> {
    site: &'a Site,
    plan: Plan,
    victim: Instance<'a>,
    moments: Moments,
    failures: Failures,
    constant: Option<Constant>,
    /// The path of the unlogged table's file.
    scratch: Option<String>,
    /// The session with the cursor that needs command IDs.
    cursor: Option<Session>,
    /// Every attempt's, which stay bad until the end.
    selections: Vec<Selection>,
}

/// Returns a summary of what happened.
pub fn run(site: &Site, plan: Plan) -> Result<String> {
    let (finished, watchdog) = mpsc::channel::<()>();
    std::thread::scope(|scope| {
        scope.spawn(move || {
            if watchdog.recv_timeout(PATIENCE * 2) == Err(RecvTimeoutError::Timeout) {
                eprintln!("the round hangs, so its instances are killed\n{}", site.logs());
                site.kill_instances();
            }
        });
        let outcome = Round::prepare(site, plan).and_then(Round::run);
        drop(finished);
        // A wrong answer explains whatever has failed after it.
        site.model.verdict().and(outcome)
    })
}

impl<'a> Round<'a> {
    /// Creates what the target needs, and fills the victim's cache.
    fn prepare(site: &'a Site, plan: Plan) -> Result<Round<'a>> {
        let (victim, mut writer) = (site.instance(plan.victim)?, site.writer_endpoint().connect()?);
        let constant = site.model.constant(&mut writer, plan.target)?;
        let scratch =
            (plan.target == Target::Unlogged).then(|| site.model.create_scratch(&mut writer));
        let mut round = Round {
            site,
            plan,
            victim,
            moments: Moments::from_seed(plan.seed),
            failures: Failures::default(),
            constant,
            scratch: scratch.transpose()?,
            cursor: None,
            selections: Vec::new(),
        };
        // The replica has the constant's data once it has a later step.
        let step = site.model.check_journal(&mut writer, Role::Writer)?;
        site.model.commit(&mut writer, step + 1)?;
        round.wait_until_right(plan.victim)?;
        if plan.target == Target::CommandIds {
            site.model.open_cursor(&mut writer)?;
            round.cursor = Some(writer);
            eventually(|| {
                round.write_out()?;
                ensure!(!round.files().is_empty(), "no command IDs are stored");
                Ok(())
            })?;
        }
        round.write_out()?;
        Ok(round)
    }

    fn run(mut self) -> Result<String> {
        let (site, disk) = (self.site, self.victim.disk);
        let hits_before = disk.hits();
        let is_unnoticed = self.plan.must_go_unnoticed(site.setup.engine);
        let must_be_met = matches!(self.plan.target, Target::Tables | Target::Unlogged);
        let (mut is_met, mut repaired) = (false, 0.0);
        for _ in 0..if must_be_met { ATTEMPTS } else { 1 } {
            let counted_before = if self.plan.is_stopped { 0.0 } else { self.repaired() };
            self.attempt()?;
            site.model.verdict()?;
            if let (true, Some(first)) = (is_unnoticed, self.failures.all().first())
                && !self.has_hit_another_file()
            {
                anyhow::bail!("{} queries FAILED, first: {first}", self.failures.all().len());
            }
            let must_be_counted = self.must_be_counted();
            let begun = Instant::now();
            while must_be_counted
                && self.repaired() <= counted_before
                && begun.elapsed() < COUNTED_WITHIN
            {
                std::thread::sleep(Duration::from_millis(100));
            }
            repaired = (self.repaired() - counted_before).max(0.0);
            is_met = if must_be_counted {
                repaired > 0.0
            } else {
                disk.hits() > hits_before || self.is_discarded()
            };
            if is_met {
                break;
            }
        }
        let hits = disk.hits() - hits_before;
        ensure!(
            is_met || !must_be_met,
            "{REPAIRED} has not grown, after {hits} hits of bad blocks"
        );
        self.check_afterwards()?;
        let failures = self.failures.all().len();
        Ok(format!("{hits} hits, {repaired} repaired, {failures} queries failed"))
    }

    /// A bad block that a table has given up may go to a file that PostgreSQL cannot do without.
    fn has_hit_another_file(&self) -> bool {
        self.plan.damage == Damage::FailedWrites
            && self.site.logs().contains("PANIC:  could not write to file \"pg_logical/")
    }

    /// Whether the victim may have thrown the damaged files away unread. Only PostgreSQL's writer uses its directory
    /// again, and only if its writes have succeeded.
    fn is_discarded(&self) -> bool {
        let is_kept = (self.site.setup.engine, self.plan.victim)
            == (Engine::PostgreSql, Role::Writer)
            && self.plan.damage != Damage::FailedWrites;
        self.plan.is_stopped && !is_kept
    }

    fn must_be_counted(&self) -> bool {
        self.plan.target == Target::Tables
            && self.plan.must_go_unnoticed(self.site.setup.engine)
            && !self.is_discarded()
    }

    /// Zero while the daemon is away.
    fn repaired(&self) -> f64 {
        metric(&self.site.cluster, self.victim.name, REPAIRED).unwrap_or(0.0)
    }

    fn start_load(&mut self) -> Load {
        Load::start(self.site, &self.victim, &self.failures, self.moments.another())
    }

    /// Damages the files once, and has the server read and change them.
    fn attempt(&mut self) -> Result<()> {
        let Plan { damage, spread, is_stuck, is_stopped, .. } = self.plan;
        let (site, disk) = (self.site, self.victim.disk);
        let mut load = self.start_load();
        if damage.is_of_writes() {
            self.allocate_ahead()?;
        }
        let mut selection = disk.choose(&self.files(), spread, &mut self.moments)?;
        if damage.is_of_writes() {
            disk.damage(&selection, damage, is_stuck, &mut self.moments)?;
        }
        if self.plan.needs_history() {
            self.change(&selection)?;
        }
        if is_stopped {
            drop(load);
            site.stop(self.victim.role, self.victim.name)?;
            if !self.plan.needs_history() {
                // The stop has written files of its own.
                selection = disk.choose(&self.files(), spread, &mut self.moments)?;
            }
            self.damage_reads(&selection)?;
            selection.evict()?;
            site.resume(self.victim.role, self.victim.name)?;
            load = self.start_load();
        } else {
            self.damage_reads(&selection)?;
        }
        // Changes come first, since they would carry a bad page into the volume.
        self.change(&selection)?;
        self.evict(&selection)?;
        self.failures.note(self.read_everything());
        if let Some(mut session) = self.cursor.take() {
            self.failures.note(site.model.check_cursor(&mut session));
        }
        if site.setup.engine == Engine::PostgreSql {
            self.evict(&selection)?;
            self.failures.note(self.on_writer("vacuum bank.items, bank.journal"));
        }
        drop(load);
        self.selections.push(selection);
        Ok(())
    }

    fn damage_reads(&mut self, selection: &Selection) -> Result<()> {
        let Plan { damage, is_stuck, .. } = self.plan;
        if damage.is_of_writes() {
            return Ok(());
        }
        self.victim.disk.damage(selection, damage, is_stuck, &mut self.moments)
    }

    /// The victim's files of the plan's target.
    fn files(&self) -> Vec<String> {
        if let Some(scratch) = &self.scratch {
            return vec![format!("pgdata/{scratch}")];
        }
        let target = Some(self.plan.target);
        let mut files = self.victim.disk.files();
        // No session uses the template databases.
        files.retain(|path| {
            !["pgdata/base/1/", "pgdata/base/4/"].iter().any(|unused| path.starts_with(unused))
        });
        files.retain(|path| Target::of_file(self.site.setup.engine, path) == target);
        files.truncate(FILES_MAX);
        files
    }

    /// Gives PostgreSQL's tables blocks beyond their ends, so that the first write of a new page can go wrong too, as
    /// on a thin pool that is full.
    fn allocate_ahead(&self) -> Result<()> {
        if (self.site.setup.engine, self.plan.target) != (Engine::PostgreSql, Target::Tables) {
            return Ok(());
        }
        for name in self.files() {
            let Ok(file) = File::options().write(true).open(self.victim.disk.path().join(name))
            else {
                continue;
            };
            rustix::fs::fallocate(
                &file,
                FallocateFlags::KEEP_SIZE,
                file.metadata()?.len(),
                GROWTH_BYTES,
            )?;
        }
        Ok(())
    }

    /// Drops the files from the page cache.
    fn evict(&self, selection: &Selection) -> Result<()> {
        match self.plan.target {
            Target::Log | Target::BinaryLog => {
                // The daemon reads the log at once, unless it gets no CPU for a moment.
                let Ok(daemon) = self.site.cluster.pid(self.victim.name) else { return Ok(()) };
                signal(daemon, libc::SIGSTOP);
                std::thread::sleep(Duration::from_millis(50));
                let evicted = selection.evict();
                signal(daemon, libc::SIGCONT);
                evicted
            }
            Target::Others => selection.evict_mapped(),
            _ => selection.evict(),
        }
    }

    /// Lets the load change the files while the page cache keeps dropping them, and has the server write them.
    fn change(&self, selection: &Selection) -> Result<()> {
        let (goal, begun) = (self.site.model.acknowledged() + STEPS, Instant::now());
        while self.site.model.acknowledged() < goal && begun.elapsed() < STEPS_WITHIN {
            self.evict(selection)?;
            std::thread::sleep(Duration::from_millis(40));
        }
        if self.scratch.is_some() {
            let writer = self.site.writer_endpoint().connect();
            self.failures
                .note(writer.and_then(|mut writer| self.site.model.update_scratch(&mut writer)));
        }
        if (self.site.setup.engine, self.plan.target) == (Engine::PostgreSql, Target::System) {
            self.failures.note(self.on_writer(
                "create table bank.passing (id int primary key); drop table bank.passing",
            ));
        }
        self.failures.note(self.write_out());
        Ok(())
    }

    fn on_writer(&self, sql: &str) -> Result<()> {
        self.site.writer_endpoint().connect()?.query(sql).map(drop).with_context(|| sql.to_owned())
    }

    /// Makes the victim's server write its changed pages, and forget most of those that it has in memory.
    fn write_out(&self) -> Result<()> {
        if self.site.setup.engine == Engine::PostgreSql {
            self.on_writer("checkpoint")?;
            if self.victim.role == Role::Replica {
                self.victim.endpoint.connect()?.query("checkpoint")?;
            }
        }
        self.read_everything()
    }

    fn read_everything(&self) -> Result<()> {
        let (model, mut session) = (&self.site.model, self.victim.endpoint.connect()?);
        if let Some(constant) = &self.constant {
            model.check_constant(&mut session, constant)?;
        }
        model.check_tables(&mut session, self.victim.role)?;
        self.scratch.iter().try_for_each(|_| model.check_scratch(&mut session))
    }

    /// Waits until both instances serve, and the one with this role answers with every acknowledged commit.
    fn wait_until_right(&self, role: Role) -> Result<()> {
        let model = &self.site.model;
        eventually(|| {
            let mut session = self.site.instance(role)?.endpoint.connect()?;
            let step = model.check_journal(&mut session, role)?;
            ensure!(
                step >= model.acknowledged() || model.verdict().is_err(),
                "the replica stays at step {step}"
            );
            model.check_tables(&mut session, role)?;
            self.constant
                .iter()
                .try_for_each(|constant| model.check_constant(&mut session, constant))
        })?;
        model.verdict()
    }

    fn wait_until_both_are_right(&self) -> Result<()> {
        // A writer that can only read has not come back.
        eventually(|| {
            let mut writer = self.site.writer_endpoint().connect()?;
            let step = self.site.model.check_journal(&mut writer, Role::Writer)?;
            if self.site.model.verdict().is_err() {
                return Ok(());
            }
            self.site.model.commit(&mut writer, step + 1)
        })?;
        [Role::Writer, Role::Replica].into_iter().try_for_each(|role| self.wait_until_right(role))
    }

    fn check_afterwards(&mut self) -> Result<()> {
        self.wait_until_both_are_right().context("while the disk is bad")?;
        self.victim.disk.repair();
        self.selections.drain(..).try_for_each(|selection| selection.evict())?;
        if matches!(self.plan.target, Target::Unlogged | Target::CommandIds) {
            eventually(|| {
                self.on_writer("drop table if exists bank.scratch, bank.witness, bank.drafts")
            })?;
        }
        self.site.verify_volume()?;
        self.site.empty_cache(&self.victim)?;
        self.wait_until_both_are_right().context("with an empty cache")
    }
}
