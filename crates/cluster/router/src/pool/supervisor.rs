//! The thread that keeps one endpoint's PgBouncer running, up to date, within its budget and off the servers that are going away.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::{Arc, Mutex, Weak};
use std::time::{Duration, Instant};

use env::lock;
use registry::Endpoints;
use registry::pooling::{self, Usage, Warnings};
use tokio::sync::watch;

use super::budget::{Advice, Share};
use super::cancels;
use super::daemons::Daemons;
use super::files::{self, Tuning};
use super::forwarding::Writer;
use super::gate::Gate;
use super::logins::{Inputs, Logins};
use super::lookup::Directory;
use super::names::{LOOKUP_USER, is_representable};
use super::process::PgBouncer;
use super::source::{Source, usable};
use super::stuck::{Look, Stuck};
use crate::known::Known;
use crate::routes::Wish;
use crate::seats::Seats;

const LOOK_EVERY: Duration = Duration::from_millis(250);
const LOOK_WHILE_STARVED_EVERY: Duration = Duration::from_millis(50);
const LOOK_WHILE_LEAVING_EVERY: Duration = Duration::from_millis(5);
const RESTART_AFTER: Duration = Duration::from_secs(1);
/// Every transaction needs a new connection meanwhile, so one long transaction must not keep that up.
const RECYCLE_FOR: Duration = Duration::from_secs(6);
/// How long a pool waits for an idle connection to be closed before busy pools must give theirs up.
const STARVED_FOR: Duration = Duration::from_millis(350);
/// How long the transactions of a pool for replicas only may delay their server's promotion.
const PROMOTION_WAITS_FOR: Duration = Duration::from_millis(200);

/// Where a pool is.
pub(crate) struct Site {
    /// The id of its endpoint's route.
    pub id: u64,
    pub listen: SocketAddr,
    /// The router's listener for its server connections, and what belongs to that.
    pub servers: SocketAddr,
    pub wish: Arc<Wish>,
    pub known: Weak<Known>,
    pub seats: Arc<Seats>,
}

#[derive(Clone, Debug, Default)]
pub(crate) enum Status {
    /// It does not know yet who may log in.
    #[default]
    Starting,
    Open(Usage),
    Failed(String),
}

#[derive(Default)]
pub(super) struct Shared {
    /// `None` ends the thread.
    pub wanted: Option<pooling::Pool>,
    pub status: Status,
    pub warnings: Warnings,
    /// No client could log in, so none could wake a paused cluster.
    pub lacks_access: bool,
    /// It has left the writer, and leads only to replicas.
    pub is_confined: bool,
}

pub(super) struct Supervisor {
    site: Site,
    gate: Arc<Gate>,
    directory: watch::Sender<Directory>,
    daemons: Daemons,
    primary: Option<pooling::PrimaryRegion>,
    source: Source,
    running: Option<(PgBouncer, Logins)>,
    stuck: Stuck,
    start_at: Instant,
    /// Since when it has had connections that it should not have.
    recycling_since: Option<Instant>,
    /// Until the next step, unless something wakes the thread.
    pause: Duration,
}

impl Supervisor {
    pub fn new(site: Site, gate: Arc<Gate>, directory: watch::Sender<Directory>) -> Supervisor {
        Supervisor {
            primary: None,
            daemons: Daemons::new(Arc::clone(&site.seats)),
            site,
            gate,
            directory,
            source: Source::default(),
            running: None,
            stuck: Stuck::default(),
            start_at: Instant::now(),
            recycling_since: None,
            pause: LOOK_EVERY,
        }
    }

    pub fn run(mut self, shared: &Mutex<Shared>) {
        loop {
            let Some(wanted) = lock(shared).wanted.clone() else { break };
            let Some(servers) = self.follow_servers(&wanted) else { break };
            self.pause = LOOK_EVERY;
            if Instant::now() >= self.start_at {
                let outcome = self.step(&wanted, &servers);
                self.report(outcome, &mut lock(shared));
            }
            if self.running.is_none() {
                self.directory.send_modify(|directory| directory.current_at = None);
                self.gate.close_pending();
            }
            std::thread::park_timeout(self.pause);
        }
        lock(&self.gate.budget).remove_share(self.site.listen);
    }

    fn report(&mut self, outcome: anyhow::Result<Status>, shared: &mut Shared) {
        let running = self.running.as_ref();
        let mut warnings =
            running.map(|(_, logins)| logins.warnings(&self.source)).unwrap_or_default();
        shared.lacks_access = self.source.reading.is_none();
        shared.is_confined = self.gate.replicas_only.load(SeqCst);
        shared.status = outcome.unwrap_or_else(|error| {
            if matches!(shared.status, Status::Failed(_)) {
                self.start_at = Instant::now() + RESTART_AFTER;
            }
            Status::Failed(warnings.logins_blocked.insert(format!("{error:#}")).clone())
        });
        let address = self.site.listen;
        match &warnings.logins_blocked {
            same if *same == shared.warnings.logins_blocked => {}
            Some(error) => {
                tracing::warn!(%address, error, "the pooler admits no new clients; retrying")
            }
            None => tracing::info!(%address, "the pooler admits new clients again"),
        }
        for warning in
            warnings.unsupported.iter().filter(|new| !shared.warnings.unsupported.contains(new))
        {
            tracing::warn!(%address, warning, "the pooler differs from the server");
        }
        shared.warnings = warnings;
    }

    /// Takes the daemons' news. Returns the servers as the pool's listener sees them, unless that is closed.
    fn follow_servers(&mut self, wanted: &pooling::Pool) -> Option<Arc<Endpoints>> {
        let known = self.site.known.upgrade()?;
        let replicas_only = wanted.settings.replicas_only && *self.site.wish != Wish::Writer;
        if self.gate.replicas_only.swap(replicas_only, SeqCst) != replicas_only {
            // These are still looking for a server of the former kind.
            lock(&self.gate.budget).end_if(self.site.listen, |connection| {
                connection.granted_at.is_some() && connection.server.is_none()
            });
        }
        self.daemons.avoid_stopping(|servers| known.avoid(servers));
        let servers = Arc::clone(&known.servers().borrow());
        let forwards = wanted.forwards_writes && *self.site.wish != Wish::Writer;
        let mut writer = Writer { server: servers.writer.clone(), is_region_silent: false };
        // A control plane that has restarted knows no writer until it hears from the primary region.
        self.primary = match (wanted.primary.clone(), self.primary.take()) {
            (Some(new), Some(old)) if new.is_silent && new.writer.address.is_empty() => {
                Some(pooling::PrimaryRegion { is_silent: true, ..old })
            }
            (new, _) => new,
        };
        let mut daemons = wanted.daemons.clone();
        self.daemons.outdated_writer = None;
        if let Some(primary) =
            self.primary.clone().filter(|_| forwards || *self.site.wish == Wish::Writer)
        {
            let address = primary.writer.address.clone();
            match primary.daemon {
                Some(daemon) => daemons.extend([(address, daemon)]),
                None => self.daemons.outdated_writer = Some(address),
            }
            writer = Writer { server: Some(primary.writer), is_region_silent: primary.is_silent };
        }
        if let Some((server, daemon)) = known.global_daemon() {
            self.daemons.outdated_writer.take_if(|outdated| *outdated == server);
            daemons.entry(server).or_insert(daemon);
        }
        self.daemons.follow(&daemons, replicas_only);
        if replicas_only {
            self.leave_writer(&servers);
        }
        let last_login = *lock(&self.gate.last_login);
        self.source.update(&self.daemons, &servers, &self.site.wish, last_login);
        self.source.follow_forwarding(&self.daemons, forwards.then_some(&writer), last_login);
        Some(servers)
    }

    /// Ends the connections to a server that is the writer or is about to be. A daemon that has said so waits for that.
    fn leave_writer(&self, servers: &Endpoints) {
        let is_late =
            self.recycling_since.is_some_and(|since| since.elapsed() > PROMOTION_WAITS_FOR);
        let must_leave = |server: &str| {
            servers.writer.as_ref().is_some_and(|writer| writer.ready && writer.address == server)
                || (is_late && self.daemons.is_writer(server))
        };
        lock(&self.gate.budget).end_if(self.site.listen, |connection| {
            connection.server.as_deref().is_some_and(must_leave)
        });
    }

    fn step(&mut self, wanted: &pooling::Pool, servers: &Endpoints) -> anyhow::Result<Status> {
        // Without the certificate, PgBouncer would tell clients that there is no TLS.
        let Some(reading) = self.source.reading.clone() else {
            return match &self.source.failure {
                Some(failure) => Err(anyhow::anyhow!("{failure}")),
                None if self.source.has_server() => Ok(Status::Starting),
                None => Ok(Status::Open(Usage::default())),
            };
        };
        let inputs = Inputs::new(&wanted.settings, &reading, &self.source);
        if self
            .running
            .take_if(|(_, logins)| logins.has_unfit_clients(&inputs, &self.source))
            .is_some()
        {
            self.directory.send_modify(|directory| directory.current_at = None);
            tracing::warn!(address = %self.site.listen, "disconnected the pooled clients, who must now pass the writer's rules too");
        }
        let (mut bouncer, mut logins) = match self.running.take() {
            Some(running) => running,
            None => Logins::start(
                self.site.listen,
                self.site.servers,
                &self.gate.lookup_query,
                &inputs,
            )?,
        };
        cancels::finish(&self.gate, &mut bouncer)?;
        let (mut pools, revoked) = logins.update(&mut bouncer, &inputs, &self.directory)?;
        if bouncer.may_open_connections() {
            let accounts = logins.accounts();
            let roles = pools.iter().map(|pool| &pool.name.role);
            let gone = roles.filter(|role| *role != LOOKUP_USER && accounts.role(role).is_none());
            self.stuck.observe(&pools, &gone.chain(&revoked).cloned().collect(), Instant::now());
        }
        pools.retain(|pool| pool.name.role != LOOKUP_USER);
        lock(&self.gate.budget)
            .end_if(self.site.listen, |connection| revoked.contains(&connection.pool.role));
        cancels::make_way(&self.gate, &mut bouncer, &pools)?;
        logins.publish(&inputs, &self.source, &self.directory);

        let usable = usable(servers, &self.gate.wish(&self.site.wish));
        let occupied = self.site.seats.occupied();
        let is_usable = |address: &str| usable.iter().any(|server| server.address == address);
        let is_in_use =
            |address: &str| is_usable(address) || occupied.iter().any(|used| **used == *address);
        let limit =
            (wanted.settings.limit(reading.access.connections) / wanted.sharers.max(1)).max(1);
        let share = Share {
            limit,
            sharers: wanted.sharers,
            accounts: logins.accounts(),
            // Connections that wait for a server may all end up on the next writer.
            is_on_writer: (usable.is_empty() && !self.gate.replicas_only.load(SeqCst))
                || *self.site.wish == Wish::Writer
                || servers.writer.as_ref().is_some_and(|writer| is_in_use(&writer.address)),
            demands: pools.iter().map(|pool| (pool.name.clone(), pool.demand())).collect(),
        };
        lock(&self.gate.budget).set_share(self.site.listen, share, Instant::now());
        self.identify_connections(&mut bouncer, &revoked)?;

        let advice = lock(&self.gate.budget).advice(self.site.listen);
        let is_leaving =
            self.is_leaving(advice.has_surplus || !occupied.iter().all(|used| is_usable(used)));
        let tuning = self.tuning(advice, &pools, is_leaving, files::wait_seconds(&wanted.settings));
        let is_settled = !is_leaving && (!usable.is_empty() || advice.granted == 0);
        // Logins that wait for the budget are under way too, and only go on when other connections close.
        let quiet = Tuning { recycles: advice.waiting > 0, ..tuning };
        let is_kept_quiet = logins.reconnect_if_due(&mut bouncer, is_settled, quiet)?;
        if is_kept_quiet {
            cancels::withdraw_all(&self.gate, &mut bouncer, &pools)?;
        } else {
            bouncer.tune(tuning)?;
        }
        if is_kept_quiet || tuning.recycles {
            lock(&self.gate.budget).forget_refusals(Instant::now());
        }
        if is_kept_quiet || is_leaving {
            self.pause = LOOK_WHILE_LEAVING_EVERY;
        } else if tuning.closes_idle {
            self.pause = LOOK_WHILE_STARVED_EVERY;
        }
        self.running = Some((bouncer, logins));
        let usage = pools.iter().fold(Usage::default(), |sum, pool| sum.plus(pool.usage));
        Ok(Status::Open(Usage { servers: advice.granted, servers_max: limit, ..usage }))
    }

    /// Tells each new connection its pool, and closes those that are not PgBouncer's or must not reach a server.
    fn identify_connections(
        &self,
        bouncer: &mut PgBouncer,
        revoked: &BTreeSet<String>,
    ) -> anyhow::Result<()> {
        let mut unidentified = std::mem::take(&mut *lock(&self.gate.unidentified));
        if unidentified.is_empty() {
            return Ok(());
        }
        for (from, pool) in bouncer.new_connections()? {
            let may_pass = pool.role == LOOKUP_USER
                || (is_representable(&pool.role) && !revoked.contains(&pool.role));
            if let Some(connection) = unidentified.remove(&from).filter(|_| may_pass) {
                connection.send(pool).ok(); // it may have been closed
            }
        }
        Ok(())
    }

    fn is_leaving(&mut self, has_wrong_connections: bool) -> bool {
        let since = self.recycling_since.unwrap_or_else(Instant::now);
        self.recycling_since = has_wrong_connections.then_some(since);
        has_wrong_connections && since.elapsed() < RECYCLE_FOR
    }

    fn tuning(
        &self,
        advice: Advice,
        pools: &[Look],
        is_leaving: bool,
        wait_seconds: Option<u32>,
    ) -> Tuning {
        // Behind long transactions, it goes on trying for one second in four.
        let is_trying =
            |waited: &Duration| *waited < RECYCLE_FOR || waited.as_secs().is_multiple_of(4);
        let waited = advice.starved_since.map(|since| since.elapsed()).filter(is_trying);
        // PgBouncer passes a cancel request on only while its pool has fewer connections than twice the size.
        let cancelling = pools.iter().filter(|pool| pool.waiting_cancels > 0);
        Tuning {
            pool_size: cancelling
                .map(|pool| pool.usage.servers / 2 + 1)
                .fold(advice.pool_size, u32::max),
            recycles: is_leaving || waited.is_some_and(|waited| waited > STARVED_FOR),
            closes_idle: waited.is_some(),
            // The clients of a pool whose logins keep failing would wait until another client has logged in.
            wait_seconds: wait_seconds.into_iter().chain(self.stuck.timeout_seconds()).min(),
        }
    }
}
