//! One generation of a volume's follower: opens the volume, connects to the source again and again, and reports.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::thread::Thread;
use std::time::{Duration, Instant};

use anyhow::ensure;
use backup::Time;
use link::Party;
use registry::{
    Client, FollowTask, FollowerAction, FollowerReport, FollowerRequest, ReplicationTask,
    VolumeInfo,
};
use types::{Lsn, NodeId, Timeline};
use volume::patiently;

use super::connection::{Connection, Route, clock};
use super::intake::{Action, Fault, Intake};
use super::writer::Writer;
use crate::message::{Hello, Message, Status};
use crate::stream::Traffic;
use crate::{lock, spawn};

/// Between two attempts to connect: twice as long after each failure.
const RETRY_MIN: Duration = Duration::from_millis(50);
const RETRY_MAX: Duration = Duration::from_secs(1);
/// Longest time until it notices a change of its task.
const LOOK_EVERY: Duration = Duration::from_millis(50);

/// What the node's agent and the follower's thread share.
pub(crate) struct Follower {
    /// As it was when the generation began.
    pub task: ReplicationTask,
    node: (NodeId, Party),
    control: Client,
    traffic: Traffic,
    /// Woken when there is something to report at once.
    agent: Thread,
    is_stopped: AtomicBool,
    news: Mutex<News>,
    report: Mutex<(FollowerReport, Option<Instant>)>,
}

/// What the control plane has said last.
struct News {
    task: FollowTask,
    latency: Duration,
    /// The volume, if it has changed.
    volume: Option<VolumeInfo>,
}

/// A stamp, which holds once the log up to its position is durable.
struct Pending {
    position: Lsn,
    time: Time,
    /// No later than the stamp's moment, on this clock.
    at: Instant,
    /// The estimated error of that: half a round trip.
    error: Duration,
}

impl Follower {
    /// Starts the thread. The calling thread is unparked when the report has changed significantly.
    pub fn start(
        (task, follow): (&ReplicationTask, &FollowTask),
        node: (NodeId, Party),
        control: Client,
        traffic: Traffic,
    ) -> anyhow::Result<Arc<Follower>> {
        let (volume, generation) = (task.volume, follow.generation);
        let latency = Duration::from_millis(task.latency_ms);
        let follower = Arc::new(Follower {
            task: task.clone(),
            node,
            control,
            traffic,
            agent: std::thread::current(),
            is_stopped: false.into(),
            news: Mutex::new(News { task: follow.clone(), latency, volume: None }),
            report: Mutex::new((FollowerReport { volume, generation, ..Default::default() }, None)),
        });
        let own = Arc::clone(&follower);
        spawn("follower", move || own.run())?;
        Ok(follower)
    }

    pub fn generation(&self) -> u64 {
        lock(&self.news).task.generation
    }

    pub fn stop(&self) {
        self.is_stopped.store(true, Ordering::Relaxed);
    }

    fn is_stopped(&self) -> bool {
        self.is_stopped.load(Ordering::Relaxed)
    }

    /// Takes the task as it is now. It may read the volume, so the follower's own thread never waits for that.
    pub fn update(&self, task: &ReplicationTask, mut follow: FollowTask) {
        let known = lock(&self.news).task.news;
        let volume =
            (follow.news != known).then(|| self.control.volume(task.volume).ok()).flatten();
        follow.news = if volume.is_some() { follow.news } else { known };
        let mut news = lock(&self.news);
        follow.seeded |= news.task.seeded; // the answer may be from before the seeding ended
        (news.task, news.latency) = (follow, Duration::from_millis(task.latency_ms));
        news.volume = volume.or(news.volume.take());
    }

    /// The report, and the moment before which every acknowledged commit is durable here.
    pub fn report(&self) -> (FollowerReport, Option<Instant>) {
        lock(&self.report).clone()
    }

    fn note(&self, change: impl FnOnce(&mut FollowerReport)) {
        change(&mut lock(&self.report).0);
    }

    fn ask(&self, action: FollowerAction) -> anyhow::Result<VolumeInfo> {
        let (node, volume, generation) = (self.node.0, self.task.volume, self.generation());
        let request = FollowerRequest { node, volume, generation, action };
        let stop = || self.is_stopped();
        patiently("change the followed volume", &stop, || self.control.follower_request(&request))
    }

    fn open(&self, timeline: Timeline) -> anyhow::Result<Writer> {
        let (ask, stop) = (|action| self.ask(action), || self.is_stopped());
        Writer::open((&self.node.1, self.task.volume), timeline, &ask, &stop)
    }

    fn run(&self) {
        let mut pause = RETRY_MIN;
        while let Err(error) = self.follow() {
            if self.is_stopped() {
                return;
            }
            let error = format!("{error:#}");
            tracing::warn!(volume = %self.task.volume, error, "the follower was interrupted; retrying");
            self.note(|report| {
                (report.epoch, report.connected, report.problem) = (0, false, Some(error));
                (report.lag_ms, report.lag_bytes) = (None, None);
            });
            std::thread::sleep(pause);
            pause = (pause * 2).min(RETRY_MAX);
        }
    }

    /// One opening of the volume. It ends without an error only when there is nothing more to do.
    fn follow(&self) -> anyhow::Result<()> {
        let writer = self.open(Timeline(1))?;
        let FollowTask { appends, seeded, .. } = lock(&self.news).task;
        let intake = Intake::new(writer.log.vdl(), writer.timeline, seeded || !appends);
        let intake = match intake {
            Ok(intake) => intake,
            Err(Fault::Reseed(why) | Fault::Broken(why)) => return self.reseed(&writer, why),
        };
        let mut session = Session {
            follower: self,
            writer,
            intake,
            is_seeded: seeded,
            connection: None,
            connect_at: appends.then(Instant::now),
            pause: RETRY_MIN,
            origin: Instant::now(),
            stamps: VecDeque::new(),
            source_durable: None,
        };
        self.note(|report| report.problem = None);
        session.publish();
        self.agent.unpark();
        while !self.is_stopped() {
            if let Some(why) = session.turn()? {
                return self.reseed(&session.writer, why);
            }
        }
        Ok(())
    }

    fn reseed(&self, writer: &Writer, reason: String) -> anyhow::Result<()> {
        tracing::warn!(volume = %self.task.volume, reason, "the volume cannot follow the primary region");
        self.ask(FollowerAction::Reseed { position: writer.durable(), reason })?;
        self.agent.unpark();
        Ok(())
    }
}

/// A follower with its volume open.
struct Session<'a> {
    follower: &'a Follower,
    writer: Writer,
    intake: Intake,
    is_seeded: bool,
    connection: Option<Connection>,
    /// `None` if it only fences the volume.
    connect_at: Option<Instant>,
    pause: Duration,
    origin: Instant,
    stamps: VecDeque<Pending>,
    /// Known while the source is connected.
    source_durable: Option<Lsn>,
}

impl Session<'_> {
    /// Takes what has arrived and waits for more. Returns a reason if the volume must be replaced.
    fn turn(&mut self) -> anyhow::Result<Option<String>> {
        telemetry::panic_point("replication-follower");
        self.take_news()?;
        while self.writer.has_room()
            && let Some((arrived, message)) = self.connection.as_ref().and_then(Connection::next)
        {
            let message = message.map_err(|error| Fault::Broken(format!("{error:#}")));
            if let Ok(Message::Status(status)) = &message {
                self.note_status(status, arrived);
            }
            match message.and_then(|message| self.intake.take(message)) {
                Ok(actions) => actions.into_iter().try_for_each(|action| self.act(action))?,
                Err(Fault::Reseed(why)) => return Ok(Some(why)),
                Err(Fault::Broken(why)) => self.disconnect(&why),
            }
        }
        let due = self.connection.as_ref().filter(|_| self.writer.has_room());
        self.writer
            .turn(due.and_then(Connection::due_in).map_or(LOOK_EVERY, |due| due.min(LOOK_EVERY)))?;
        if !self.is_seeded
            && self.connect_at.is_some()
            && self.intake.is_whole_at(self.writer.durable())
        {
            self.follower.ask(FollowerAction::Seeded { epoch: self.writer.epoch() })?;
            lock(&self.follower.news).task.seeded = true;
            self.is_seeded = true;
        }
        self.publish();
        Ok(None)
    }

    fn take_news(&mut self) -> anyhow::Result<()> {
        let (address, one_way, volume) = {
            let mut news = lock(&self.follower.news);
            self.writer.state.set_hold(news.task.hold);
            (news.task.source.clone(), news.latency / 2, news.volume.take())
        };
        if let Some(volume) = volume {
            // The control plane counts only a follower of the current epoch, though the nodes may never have heard of that.
            ensure!(volume.epoch <= self.writer.epoch(), "epoch {} has been opened", volume.epoch);
            self.writer.learn(&volume);
        }
        let Some(address) = address else { return Ok(()) };
        if self.connection.as_ref().is_some_and(|connection| connection.address != address) {
            self.disconnect("the primary region has moved its source");
        }
        if self.connection.is_none() && self.connect_at.is_some_and(|at| at <= Instant::now()) {
            let ReplicationTask { global, term, region, .. } = self.follower.task.clone();
            let (after, copy) = self.intake.wanted();
            let hello = Hello { global, term, region, after, copy, clock: 0 };
            let (traffic, origin) = (self.follower.traffic.clone(), self.origin);
            let (route, waker) = (Route { address, one_way, traffic, origin }, self.waker());
            self.connection = Some(Connection::open(route, hello, waker)?);
        }
        Ok(())
    }

    fn waker(&self) -> impl Fn() + Send + use<> {
        let waker = self.writer.log.links().waker();
        // If it fails, the message waits for the next turn.
        move || waker.wake().unwrap_or_default()
    }

    fn disconnect(&mut self, why: &str) {
        let address = self.connection.take().map(|connection| connection.address.clone());
        let why =
            format!("no log from the primary region at {}: {why}", address.unwrap_or_default());
        if self.source_durable.take().is_some()
            || (self.pause < RETRY_MAX && self.pause * 2 >= RETRY_MAX)
        {
            tracing::warn!(volume = %self.follower.task.volume, "{why}");
        }
        self.follower.note(|report| report.problem = Some(why));
        self.connect_at = Some(Instant::now() + self.pause);
        self.pause = (self.pause * 2).min(RETRY_MAX);
    }

    fn act(&mut self, action: Action) -> anyhow::Result<()> {
        match action {
            Action::Append(record, watermark) => self.writer.append(record, watermark),
            Action::Groups(count) => {
                self.writer.grow(count, &|action| self.follower.ask(action))?
            }
            Action::Timeline(timeline) => {
                while !self.writer.is_drained() {
                    ensure!(!self.follower.is_stopped(), "asked to stop");
                    self.writer.turn(LOOK_EVERY)?;
                }
                let (end, next) = (self.writer.log.vdl(), self.follower.open(timeline)?);
                ensure!(
                    next.log.vdl() == end && next.timeline == timeline,
                    "another follower has written the volume"
                );
                self.writer = next;
                self.connection.iter().for_each(|connection| connection.wake_with(self.waker()));
            }
        }
        Ok(())
    }

    fn note_status(&mut self, status: &Status, arrived: Instant) {
        if self.source_durable.replace(status.durable).is_none() {
            tracing::info!(volume = %self.follower.task.volume, "receiving the log from the primary region");
            self.pause = RETRY_MIN;
            self.follower.agent.unpark();
        }
        let problem = Some(&status.problem).filter(|problem| !problem.is_empty());
        let problem =
            problem.map(|why| format!("the primary region cannot read its volume: {why}"));
        self.follower.note(|report| report.problem = problem);
        let aged = status.stamp.zip(status.stamp_age(clock(self.origin, arrived)));
        let Some(((time, _), (age, round_trip))) = aged else { return };
        let is_new = self.stamps.back().is_none_or(|last| last.time != time);
        if let Some(at) = arrived.checked_sub(Duration::from_micros(age)).filter(|_| is_new) {
            let position = self.writer.log.writer().submitted().end;
            // At most one for each record, also while nothing becomes durable.
            self.stamps.pop_back_if(|last| last.position == position);
            let error = Duration::from_micros(round_trip / 2);
            self.stamps.push_back(Pending { position, time, at, error });
        }
    }

    fn publish(&mut self) {
        let durable = self.writer.durable();
        self.connection.iter().for_each(|connection| connection.confirm(durable));
        let (report, safe_before) = &mut *lock(&self.follower.report);
        while let Some(stamp) = self.stamps.pop_front_if(|stamp| stamp.position <= durable) {
            if self.is_seeded && report.safe_before_us != Some(stamp.time.0) {
                let lag = stamp.at.elapsed().saturating_sub(stamp.error);
                (report.lag_ms, report.safe_before_us) =
                    (Some(lag.as_millis() as u64), Some(stamp.time.0));
                *safe_before = (*safe_before).max(Some(stamp.at));
            }
        }
        let state = &self.writer.state;
        (report.epoch, report.position) = (self.writer.epoch(), durable);
        (report.filled, report.seen) = (state.filled(), state.seen());
        report.low_water = self.writer.log.low_water();
        report.connected = self.source_durable.is_some();
        report.lag_ms = report.lag_ms.filter(|_| report.connected);
        let lag = self.source_durable.map(|source| source.0.saturating_sub(durable.0));
        report.lag_bytes = lag.filter(|_| self.is_seeded);
        report.seeded_bytes = (!self.is_seeded).then(|| self.intake.copied());
    }
}
