//! A replica's servers: the current one, at times its successor, and those that drain. Runs on the main thread.

use std::convert::Infallible;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use anyhow::{Context as _, bail};
use daemon::signals::check_stop;
use daemon::{DiskSpace, ReplicaHeartbeat, directory, role};
use innodb::page::PAGE_BYTES;
use mysql_seam::peers::{BLOCK_IDS, block};
use registry::InstanceState;
use types::Lsn;

use super::follow::{Follower, Home};
use super::hold::Holds;
use super::pin::{NoBinlog, Pinned, Pins};
use super::policy::{Changed, Drain, Facts, WastedStart};
use super::port::Port;
use super::region::RegionLag;
use crate::catalog::lock;
use crate::host::Host;
use crate::storage::Members;

const LOOK_EVERY: Duration = Duration::from_millis(20);
/// From the end of one move to the next, so that moving does not take the host.
const PAUSE: Duration = Duration::from_millis(500);
const PAUSE_AFTER_FAILURE: Duration = Duration::from_secs(2);
/// A server with less lag has caught up. One that has not in time takes clients anyway.
const CAUGHT_UP: Duration = Duration::from_millis(100);
const CATCH_UP_WITHIN: Duration = Duration::from_secs(3);
/// A server that still follows is replaced once its successor has its cache, or after this long.
const WARM_WITHIN: Duration = Duration::from_secs(60);
/// A replica that has not followed for so long stops serving.
const STALE_MAX: Duration = Duration::from_secs(30);

pub struct Servers<'a> {
    host: &'a Host<'a>,
    heartbeat: &'a ReplicaHeartbeat<Pins>,
    port: &'a Port,
    members: Arc<Members>,
    region: RegionLag,
    current: Follower,
    /// Oldest first, each with when it was replaced.
    draining: Vec<(Follower, Instant)>,
    /// Keeps the files from which the current server is getting its cache, also after their server has ended.
    cache_source: Option<Arc<Home>>,
}

/// Fails when all servers must end, however far they have got.
pub fn check(heartbeat: &ReplicaHeartbeat<Pins>) -> anyhow::Result<()> {
    check_stop()?;
    match (heartbeat.called(), heartbeat.fallen()) {
        (Some(_), _) => bail!("promoted"),
        (None, Some(why)) => bail!(why),
        (None, None) => Ok(()),
    }
}

fn has_caught_up(follower: &Follower) -> bool {
    let progress = lock(&follower.progress);
    progress.stopped.is_none() && progress.lag(Instant::now()).is_some_and(|lag| lag < CAUGHT_UP)
}

fn is_warming(follower: &Follower) -> bool {
    !follower.server.board.is_warm.load(Relaxed) && follower.started.elapsed() < WARM_WITHIN
}

impl<'a> Servers<'a> {
    /// Starts the first server, and declares the replica ready.
    pub fn start(
        host: &'a Host<'a>,
        heartbeat: &'a ReplicaHeartbeat<Pins>,
        port: &'a Port,
    ) -> anyhow::Result<Servers<'a>> {
        let volume = role::read(host, heartbeat.volume())?;
        let members = Arc::new(Members::new(&host.config.party(&volume), volume));
        let pinned = Pinned::now(host, &members, &|| check(heartbeat))?;
        let region = RegionLag::start(host.control.clone(), heartbeat.volume())?;
        heartbeat.follow(Pins {
            current: pinned.at,
            oldest: pinned.at,
            members: Arc::clone(&members),
        });
        heartbeat.set(|beat| beat.set_state(InstanceState::Starting));
        let current = Follower::start(host, (pinned, &members), None, &|| check(heartbeat))?;
        directory::sweep_later(&host.config.dir)?;
        let servers = Servers {
            host,
            heartbeat,
            port,
            members,
            region,
            current,
            draining: Vec::new(),
            cache_source: None,
        };
        servers.catch_up(&servers.current, &|| false)?;
        servers.publish()?;
        heartbeat.set(|beat| beat.set_state(InstanceState::Ready));
        tracing::info!(port = host.config.port, "ready for reads");
        Ok(servers)
    }

    /// The error says why all servers have ended.
    pub fn run(mut self) -> anyhow::Result<Infallible> {
        let mut next_move = Instant::now();
        loop {
            std::thread::sleep(LOOK_EVERY);
            self.report()?;
            if let Some(status) = self.current.server.exit() {
                bail!("{} exited ({status})", self.host.programs.name());
            }
            self.drain();
            let slow = || self.facts(&self.current).is_slow().then(|| "replay is slow".to_owned());
            let Some(why) = self.defect().or_else(slow).filter(|_| Instant::now() >= next_move)
            else {
                continue;
            };
            tracing::info!(why, "starting another server on a newer state of the volume");
            let moved = self.replace();
            check(self.heartbeat)?;
            next_move = Instant::now() + if moved.is_ok() { PAUSE } else { PAUSE_AFTER_FAILURE };
            match moved {
                Err(error) if error.is::<NoBinlog>() => return Err(error),
                Err(error) if self.current.lag() > Some(STALE_MAX) => bail!("{why}, and {error:#}"),
                Err(error) => {
                    tracing::warn!(error = format!("{error:#}"), "cannot start another server yet")
                }
                Ok(()) => {}
            }
        }
    }

    /// Why the current server must be replaced even if it catches up.
    fn defect(&self) -> Option<String> {
        let wear = self.facts(&self.current).wear(self.host.config.name.as_str());
        let wear = wear.or_else(|| daemon::fitness::restart_reason(self.current.server.pid()));
        let progress = lock(&self.current.progress);
        progress.stopped.clone().map(|(why, _)| why).or(progress.flaw.map(str::to_owned)).or(wear)
    }

    fn replace(&mut self) -> anyhow::Result<()> {
        let backlog_bytes = lock(&self.current.progress).backlog_bytes();
        self.host.programs.check_again()?;
        let pinned = Pinned::now(self.host, &self.members, &|| self.report())?;
        self.skip_used_blocks();
        let cache = Some(self.current.cache.clone());
        let next = Follower::start(self.host, (pinned, &self.members), cache, &|| self.report())?;
        let mut is_needless = self.warm_up(&next)?;
        if !is_needless {
            self.catch_up(&next, &|| {
                let progress = lock(&next.progress);
                progress.polled.is_some()
                    && progress.applied_at > lock(&self.current.progress).applied_at
            })?;
            is_needless = self.has_recovered();
        }
        if is_needless {
            tracing::info!("the running server has caught up first");
            self.current.wasted_start = WastedStart { time: next.start_time, backlog_bytes };
            return Ok(());
        }
        if let Err(error) = next.inherit_settings(&self.current) {
            tracing::warn!(%error, "the new server lacks a value from SET GLOBAL");
        }
        let old = std::mem::replace(&mut self.current, next);
        tracing::info!(
            draining = old.server.board.clients.load(Relaxed),
            "new connections go to the new server"
        );
        lock(&old.progress).is_replaced = true;
        old.shrink();
        self.cache_source = Some(Arc::clone(&old.home));
        self.draining.push((old, Instant::now()));
        self.publish()
    }

    fn all(&self) -> impl Iterator<Item = &Follower> {
        self.draining.iter().map(|(old, _)| old).chain([&self.current])
    }

    fn numbers(&self) -> Vec<u64> {
        self.all().filter_map(|follower| follower.server.number).collect()
    }

    /// Gives the next server a number whose block of ids is free. One that drains can outlast any number of moves.
    fn skip_used_blocks(&self) {
        let (used, next) = (self.numbers(), &self.host.servers_started);
        while used.iter().any(|number| block(*number) == block(next.load(Relaxed))) {
            next.fetch_add(1, Relaxed);
        }
    }

    /// Whether the current server needs no successor after all.
    fn has_recovered(&self) -> bool {
        self.defect().is_none() && has_caught_up(&self.current)
    }

    /// Waits for the successor's cache, as long as that keeps no client on old rows. Returns whether the current server
    /// recovered meanwhile.
    fn warm_up(&self, next: &Follower) -> anyhow::Result<bool> {
        while is_warming(next) && self.facts(&self.current).can_wait_for_successor() {
            if self.has_recovered() {
                return Ok(true);
            }
            self.report()?;
            std::thread::sleep(LOOK_EVERY);
        }
        Ok(false)
    }

    fn catch_up(&self, follower: &Follower, is_enough: &dyn Fn() -> bool) -> anyhow::Result<()> {
        let begun = Instant::now();
        let is_following = || lock(&follower.progress).stopped.is_none();
        while is_following()
            && !has_caught_up(follower)
            && !is_enough()
            && begun.elapsed() < CATCH_UP_WITHIN
        {
            self.report()?;
            std::thread::sleep(LOOK_EVERY);
        }
        Ok(())
    }

    /// Leads clients, tools and comparisons to the current server.
    fn publish(&self) -> anyhow::Result<()> {
        let (server, numbers) = (&self.current.server, self.numbers());
        self.all().for_each(|follower| follower.server.board.set_servers(&numbers));
        server.link().context("cannot link to the server's files")?;
        self.port.lead_to(&server.clients);
        *lock(&self.host.shared.replica) =
            Some((Arc::downgrade(&self.current.progress), server.number));
        self.heartbeat.set(|beat| beat.pid = Some(server.pid()));
        self.report()
    }

    fn report(&self) -> anyhow::Result<()> {
        let (current, holds) = (self.current.pin, self.holds());
        let oldest = holds.oldest;
        holds.report(self.draining.first().map_or(Duration::ZERO, |(_, since)| since.elapsed()));
        let region_behind = self.region.behind();
        self.draining.iter().for_each(|(old, _)| old.show_lag(region_behind));
        self.current.show_lag(region_behind);
        self.heartbeat.follow(Pins { current, oldest, members: Arc::clone(&self.members) });
        let lag_ms = self.current.lag().map(|lag| lag.as_millis() as u64);
        self.heartbeat.set(|beat| beat.lag_ms = lag_ms);
        self.host.lag.set(lag_ms.map_or(-1, u64::cast_signed));
        self.host.show(&self.current.server.board);
        check(self.heartbeat)
    }

    fn holds(&self) -> Holds<'_> {
        Holds {
            heartbeat: self.heartbeat,
            settings: self.host.settings.replica,
            oldest: self.draining.first().map_or(self.current.pin, |(oldest, _)| oldest.pin),
            durable: self.members.durable(),
        }
    }

    fn drain(&mut self) {
        self.cache_source.take_if(|_| !is_warming(&self.current));
        let low_water =
            self.heartbeat.writer().and_then(|writer| writer.low_water_mark).unwrap_or(Lsn::ZERO);
        let mut resident = self.current.server.board.resident_pages.load(Relaxed);
        for index in (0..self.draining.len()).rev() {
            let (facts, successors) =
                (self.facts(&self.draining[index].0), self.draining.len() - index);
            let (old, since) = &mut self.draining[index];
            let drain = facts.drain(since.elapsed(), successors);
            if drain == Drain::End || old.pin < low_water || old.server.exit().is_some() {
                if facts.clients > 0 {
                    tracing::warn!(
                        sessions = facts.clients,
                        replaced_seconds = since.elapsed().as_secs(),
                        space_percent = (facts.cost.spent() * 100.0) as u64,
                        successors,
                        "ending a replaced server that still has sessions; see sixfold.replica_hold_time and \
                         sixfold.replica_hold_percent"
                    );
                }
                self.draining.remove(index);
                continue;
            }
            if facts.changed.fills_disk() {
                lock(&old.progress).stop("its disk is nearly full".to_owned(), Instant::now());
            }
            let board = &old.server.board;
            board.closes_unused.store(drain >= Drain::CloseUnused, Relaxed);
            board.closes_idle.store(drain >= Drain::CloseIdle, Relaxed);
            board.closes_busy.store(drain >= Drain::CloseBusy, Relaxed);
            board.closes_stale.store(drain >= Drain::CloseStale, Relaxed);
            resident += board.resident_pages.load(Relaxed);
            board.surplus_pages.store(resident.saturating_sub(cache_pages(self.host)), Relaxed);
        }
    }

    fn changed(&self, follower: &Follower) -> Changed {
        let boards = || self.all().map(|follower| &follower.server.board);
        let stored = boards().map(|board| board.resident_pages.load(Relaxed)).sum::<u64>();
        let free = DiskSpace::of(&self.host.config.dir)
            .map_or(u64::MAX, |disk| disk.free.saturating_sub(disk.headroom));
        Changed {
            own: follower.server.board.private_pages.load(Relaxed),
            total: boards().map(|board| board.private_pages.load(Relaxed)).sum(),
            cache: cache_pages(self.host),
            capacity: stored + free / PAGE_BYTES as u64,
        }
    }

    fn facts(&self, follower: &Follower) -> Facts {
        let changed = self.changed(follower);
        let has_predecessor = (self.draining.iter()).any(|(old, _)| {
            old.started < follower.started && lock(&old.progress).stopped.is_none()
        });
        let (progress, board, now) =
            (lock(&follower.progress), &follower.server.board, Instant::now());
        let lag = progress.lag(now).unwrap_or_default();
        let mut trend = lock(&follower.trend);
        trend.observe(follower.started.elapsed(), lag);
        Facts {
            lag,
            stuck_for: progress.stuck_for(now),
            start_time: follower.start_time,
            backlog_bytes: progress.backlog_bytes(),
            wasted_start: follower.wasted_start,
            has_stopped: progress.stopped.is_some(),
            changed,
            has_predecessor,
            used_ids: board.used_ids.load(Relaxed) as f64 / BLOCK_IDS as f64,
            is_warming: is_warming(follower),
            is_gaining: trend.is_gaining(),
            age: follower.started.elapsed(),
            cost: self.holds().cost(follower.pin),
            hold_time: self.host.settings.replica.hold_time,
            clients: board.clients.load(Relaxed),
        }
    }
}

fn cache_pages(host: &Host<'_>) -> u64 {
    host.config.cache_size / PAGE_BYTES as u64
}
