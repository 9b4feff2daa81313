//! The writer's thread that keeps the volume's needs up to date (D282).

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use anyhow::Context as _;
use bytes::Bytes;
use daemon::fitness;
use registry::fitness::{Need, Requirement};
use seam::name::GLOBAL_TABLESPACE;
use serde::de::DeserializeOwned;

use super::catalogs::{self, Icu, OF_CLUSTER, OF_DATABASE, OfCluster, OfDatabase};
use super::host::{ICU, icu_version};
use super::stored;
use crate::auxiliary::message::Carrier;
use crate::catalog::file;
use crate::functions::scripts;
use crate::ingest::catalog_writes::Committed;
use crate::ingest::payload::Rider;
use crate::ingest::state::Shared;
use crate::server::effective::Effective;
use crate::server::process::{Server, ServerConfig};

const LOOK_EVERY: Duration = Duration::from_millis(250);
/// A new writer whose needs are known lets its clients fill the cache first.
const FIRST_READ_AFTER: Duration = Duration::from_secs(15);
/// Most changes of the catalogs are to tables and statistics, so they are followed no more often.
const READ_ANY_EVERY: Duration = Duration::from_secs(60);
/// The pause after reading is so many times as long as that took: before a watched change, and before any other.
const PAUSE_FACTORS: (u32, u32) = (4, 100);
/// The pause after a failure doubles from the first value up to the second.
const RETRY_AFTER: (Duration, Duration) = (Duration::from_secs(2), Duration::from_secs(600));
/// The database `postgres`.
const USUAL_DATABASE: u32 = 5;

/// See the module's description.
pub(crate) struct Finder {
    server: ServerConfig,
    shared: Arc<Shared>,
    carrier: Arc<Carrier>,
    /// `None` until the catalogs have been read.
    cluster: Option<OfCluster>,
    databases: BTreeMap<u32, OfDatabase>,
    /// The changes since they were read.
    changes: Committed,
    icu: Icu,
    /// The needs before this writer. They stand for the databases that it cannot read.
    inherited: Vec<Need>,
    /// The volume's settings, and the files that they come from.
    settings: (Effective, [Option<Bytes>; 2]),
}

/// When the next steps are due.
struct Schedule {
    /// Reading what has a watched change, and what has any.
    watched: Instant,
    any: Instant,
    storing: Instant,
    retry_after: Duration,
}

impl Finder {
    /// Starts the thread. It works while `is_ready`, and ends with `stop`.
    pub(crate) fn start(
        server: ServerConfig,
        (shared, carrier): (Arc<Shared>, Arc<Carrier>),
        stop: Arc<AtomicBool>,
        is_ready: impl Fn() -> bool + Send + 'static,
    ) -> std::io::Result<()> {
        let (cluster, databases, changes, icu, inherited, settings) = Default::default();
        let mut finder = Finder {
            server,
            shared,
            carrier,
            cluster,
            databases,
            changes,
            icu,
            inherited,
            settings,
        };
        let run = move || {
            let is_running = || !stop.load(Ordering::Relaxed);
            let mut schedule = None;
            while is_running() {
                std::thread::sleep(LOOK_EVERY);
                let may_go_on = || is_running() && is_ready();
                if let Some(known) = fitness::known().filter(|_| may_go_on()) {
                    let schedule = schedule.get_or_insert_with(|| finder.begin(known.needs));
                    finder.step(schedule, &may_go_on);
                }
            }
        };
        std::thread::Builder::new().name("needs".to_owned()).spawn(run).map(drop)
    }

    fn begin(&mut self, known: Option<Vec<Need>>) -> Schedule {
        let now = Instant::now();
        let any = if known.is_some() { now + FIRST_READ_AFTER } else { now };
        let stored = stored::decode(self.shared.router().catalog.file(file::NEEDS));
        if known.is_none() && !stored.is_empty() {
            fitness::offer(stored.clone());
        }
        self.inherited = known.unwrap_or(stored);
        self.inherited.retain(|need| need.requirement.is_serious());
        // The program on disk may be a newer one.
        let server = Server::running(&self.server).ok().flatten();
        let own = server.and_then(|it| icu_version(format!("/proc/{}/exe", it.pid()).as_ref()));
        let is_other = |it: &&Requirement| it.name == ICU && Some(&it.version) != own.as_ref();
        let earlier = self.inherited.iter().map(|need| &need.requirement).find(is_other);
        self.icu = Icu { earlier: earlier.map(|it| it.version.clone()), own };
        self.changes.any.insert(0);
        Schedule { watched: now, any, storing: now, retry_after: RETRY_AFTER.0 }
    }

    fn step(&mut self, schedule: &mut Schedule, may_go_on: &dyn Fn() -> bool) {
        self.take_changes();
        let mut has_changed = self.refresh_settings();
        let begun = Instant::now();
        let is_any_due = !self.changes.any.is_empty() && begun >= schedule.any;
        if is_any_due || !self.changes.watched.is_empty() && begun >= schedule.watched {
            let outcome = self.read(is_any_due, may_go_on);
            let (now, took) = (Instant::now(), begun.elapsed().saturating_sub(LOOK_EVERY));
            schedule.watched = now + (took * PAUSE_FACTORS.0).min(READ_ANY_EVERY);
            if let Err(error) = outcome {
                let error = format!("{error:#}");
                tracing::info!(error, "cannot find out yet what the databases need from a host");
                schedule.any = now + schedule.retry_after;
                schedule.retry_after = (schedule.retry_after * 2).min(RETRY_AFTER.1);
            } else if is_any_due {
                schedule.any = now + READ_ANY_EVERY.max(took * PAUSE_FACTORS.1).min(RETRY_AFTER.1);
                schedule.retry_after = RETRY_AFTER.0;
            }
            has_changed = true;
        }
        if let Some(needs) = has_changed.then(|| self.needs()).flatten().filter(|_| may_go_on()) {
            fitness::offer(needs);
        } else if begun >= schedule.storing
            && let Err(error) = self.store()
        {
            tracing::debug!(error = format!("{error:#}"), "the needs will be stored later");
            schedule.storing = Instant::now() + READ_ANY_EVERY;
        }
    }

    fn take_changes(&mut self) {
        if self.shared.router().riders.catalog_writes.committed != Committed::default() {
            let new = std::mem::take(&mut self.shared.router_mut().riders.catalog_writes.committed);
            // A commit is visible a moment after it is durable. Reading once more later makes up for a missed one.
            self.changes.any.extend(new.any.into_iter().chain(new.watched.iter().copied()));
            self.changes.watched.extend(new.watched);
        }
    }

    /// Returns whether the volume's settings have changed.
    fn refresh_settings(&mut self) -> bool {
        let router = self.shared.router();
        let files = [file::PARAMETERS, file::AUTO_CONF].map(|it| router.catalog.file(it).cloned());
        let has_changed = files != self.settings.1 || self.settings.0.entries().is_empty();
        if has_changed {
            self.settings = (Effective::of_volume(&router.catalog), files);
        }
        has_changed
    }

    fn ask<T: DeserializeOwned>(
        &self,
        script: &str,
        database: u32,
        may_go_on: &dyn Fn() -> bool,
    ) -> anyhow::Result<T> {
        let answer = scripts::run_briefly(&self.server.worker(), script, database, may_go_on);
        let answer = answer.with_context(|| format!("database {database}"))?;
        Ok(serde_json::from_str(&answer)?)
    }

    /// Reads the shared catalogs, then the databases that are new or have changed. What fails stays to be read.
    fn read(&mut self, includes_any: bool, may_go_on: &dyn Fn() -> bool) -> anyhow::Result<()> {
        let mut due = std::mem::take(&mut self.changes.watched);
        if includes_any {
            due.append(&mut self.changes.any);
        }
        let (routed, _) = self.shared.running();
        while self.shared.vdl().end < routed && may_go_on() {
            std::thread::sleep(LOOK_EVERY);
        }
        std::thread::sleep(LOOK_EVERY);
        let cluster =
            self.read_cluster(may_go_on).inspect_err(|_| self.changes.any.extend(&due))?;
        let open = cluster.open_databases();
        self.cluster = Some(cluster);
        self.databases.retain(|id, _| open.contains(id));
        let mut outcome = Ok(());
        for id in open {
            if due.contains(&id) || !self.databases.contains_key(&id) {
                match self.ask(OF_DATABASE, id, may_go_on) {
                    Ok(database) => drop(self.databases.insert(id, database)),
                    Err(error) => {
                        self.changes.any.insert(id);
                        outcome = Err(error);
                    }
                }
            }
        }
        outcome
    }

    /// Through any database that this host can open. A template comes last, since a session in it delays a copy.
    fn read_cluster(&self, may_go_on: &dyn Fn() -> bool) -> anyhow::Result<OfCluster> {
        let all: BTreeSet<u32> = {
            let router = self.shared.router();
            let directories = router.catalog.databases().keys();
            directories
                .filter(|(space, _)| *space != GLOBAL_TABLESPACE)
                .map(|(_, id)| *id)
                .collect()
        };
        let mut all = Vec::from_iter(all);
        all.sort_by_key(|id| {
            (*id != USUAL_DATABASE, !self.databases.contains_key(id), *id < USUAL_DATABASE)
        });
        let mut outcome = Err(anyhow::anyhow!("there is no database"));
        for id in all {
            outcome = self.ask(OF_CLUSTER, id, may_go_on);
            if outcome.is_ok() || !may_go_on() {
                break;
            }
        }
        outcome
    }

    /// `None` until the catalogs have been read.
    fn needs(&self) -> Option<Vec<Need>> {
        let (cluster, settings) = (self.cluster.as_ref()?, &self.settings.0);
        let mut needs = cluster.needs(&self.icu, settings);
        needs.extend(catalogs::of_settings(settings));
        needs.extend(self.databases.values().flat_map(|database| database.needs(&self.icu)));
        if self.databases.len() < cluster.open_databases().len() {
            needs.extend(self.inherited.iter().filter(|need| !need.is_essential).cloned());
        }
        Some(needs)
    }

    /// Copies the needs into the volume once the control plane has them, with the marks of what this host lacks.
    fn store(&self) -> anyhow::Result<()> {
        let own = fitness::known().filter(|known| known.are_own).and_then(|known| known.needs);
        let Some(mut needs) = own else { return Ok(()) };
        needs.retain(|need| need.requirement.is_serious());
        if needs == stored::decode(self.shared.router().catalog.file(file::NEEDS)) {
            return Ok(());
        }
        self.carrier.carry(vec![Rider::File(file::NEEDS, serde_json::to_vec(&needs)?.into())])
    }
}
