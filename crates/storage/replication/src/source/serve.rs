//! One volume's source in one term, and a follower's connection to it.

use std::collections::BTreeMap;
use std::net::TcpStream;
use std::path::PathBuf;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, Weak};
use std::time::{Duration, Instant};

use anyhow::{Context as _, bail, ensure};
use backup::format::FormatError;
use backup::source::{LiveCluster, Reader};
use link::Party;
use registry::{Client, Destination, ReplicationTask};
use types::{Lsn, Span};

use super::backlog::{Backlog, Limits};
use super::feed::{self, Feed};
use super::hold::{Hold, Progress};
use super::stamps::{Stamp, Stamps};
use crate::message::{Cursor, Hello, Message, Status};
use crate::stream::{self, Receiver, Sender, Traffic};
use crate::{lock, spawn};

/// Between two stamps; a volume of very many groups gets longer pauses.
const STAMP_EVERY: Duration = Duration::from_millis(200);
const STAMP_EVERY_MAX: Duration = Duration::from_secs(1);
/// A follower hears from its source at least this often.
const STATUS_EVERY: Duration = Duration::from_millis(500);
const LOOK_EVERY: Duration = Duration::from_millis(50);

/// What a node's sources share.
pub(crate) struct Surroundings {
    pub control: Client,
    pub party: Party,
    /// Where backlogs keep their files.
    pub dir: PathBuf,
    pub limits: Limits,
    pub traffic: Traffic,
    /// Numbers backlogs and connections.
    pub serial: AtomicU64,
}

/// See the module's description. Its threads and connections end when it is dropped.
pub(crate) struct Source {
    pub task: ReplicationTask,
    around: Arc<Surroundings>,
    stamps: Arc<Mutex<Stamps>>,
    regions: Mutex<BTreeMap<String, Slot>>,
}

/// One secondary.
#[derive(Default)]
struct Slot {
    hold: Option<Arc<Hold>>,
    /// The connection that is served; earlier ones end.
    connection: u64,
    /// Where the region was last known to be, until a hold has been started there.
    wanted: Option<Lsn>,
    /// The last such position for which the nodes had no log.
    missed: Option<Lsn>,
}

impl Source {
    pub fn start(
        task: &ReplicationTask,
        around: &Arc<Surroundings>,
    ) -> anyhow::Result<Arc<Source>> {
        let (task, around) = (task.clone(), Arc::clone(around));
        let source =
            Arc::new(Source { task, around, stamps: Arc::default(), regions: Mutex::default() });
        let weak = Arc::downgrade(&source);
        spawn("stamps", move || watch(&weak))?;
        Ok(source)
    }

    /// Takes the list of secondaries.
    pub fn send_to(&self, destinations: &[Destination]) {
        let mut regions = lock(&self.regions);
        regions.retain(|name, _| destinations.iter().any(|of| of.region == *name));
        for Destination { region, position } in destinations {
            regions.entry(region.clone()).or_default().wanted = *position;
        }
    }

    /// Bytes held in memory and on disk.
    pub fn held(&self) -> (usize, u64) {
        let holds: Vec<_> = lock(&self.regions).values().filter_map(|of| of.hold.clone()).collect();
        holds.iter().map(|hold| hold.bytes()).fold((0, 0), |sum, of| (sum.0 + of.0, sum.1 + of.1))
    }

    fn cluster(&self) -> LiveCluster {
        LiveCluster::new(self.around.control.clone(), self.around.party.clone(), self.task.volume)
    }

    fn new_hold(&self, region: &str, feed: Feed<LiveCluster>) -> anyhow::Result<Arc<Hold>> {
        let dir =
            self.around.dir.join(self.around.serial.fetch_add(1, Ordering::Relaxed).to_string());
        let backlog = Backlog::new(dir, feed.position().end, self.around.limits);
        Hold::start(feed, backlog, Arc::clone(&self.stamps), region)
    }

    /// Holds the log for the secondaries that have not connected, from where they were last known to be.
    fn hold_for_absent(&self) -> anyhow::Result<()> {
        let absent = |(name, slot): (&String, &Slot)| {
            let wanted = slot.wanted.filter(|_| slot.hold.is_none() && slot.wanted != slot.missed);
            Some((name.clone(), wanted?))
        };
        let absent: Vec<_> = lock(&self.regions).iter().filter_map(absent).collect();
        for (region, position) in absent {
            let feed = Feed::find(self.cluster(), position)?;
            let hold = feed.map(|feed| self.new_hold(&region, feed)).transpose()?;
            if let Some(slot) = lock(&self.regions).get_mut(&region).filter(|of| of.hold.is_none())
            {
                (slot.hold, slot.missed) = (hold, Some(position));
            }
        }
        Ok(())
    }

    /// Makes this the region's only connection, with a hold of the log after its position.
    fn admit(&self, hello: &Hello, sender: &mut Sender) -> anyhow::Result<Start> {
        ensure!(hello.term == self.task.term, "the two regions are in different terms");
        let not_member = || format!("region {} is not a secondary", hello.region.escape_debug());
        let known = lock(&self.regions).get(&hello.region).with_context(not_member)?.hold.clone();
        let (hold, after, seed) = match hello.after {
            Some(after) => match known.filter(|hold| hold.covers(after.end)) {
                Some(hold) => (hold, after, None),
                None => (
                    self.new_hold(&hello.region, Feed::after(self.cluster(), after)?)?,
                    after,
                    None,
                ),
            },
            None => {
                let (feed, seed) = Feed::seeding(self.cluster())?;
                (self.new_hold(&hello.region, feed)?, seed.start, Some(seed))
            }
        };
        let connection = self.around.serial.fetch_add(1, Ordering::Relaxed);
        {
            let mut regions = lock(&self.regions);
            let slot = regions.get_mut(&hello.region).with_context(not_member)?;
            (slot.hold, slot.connection) = (Some(Arc::clone(&hold)), connection);
        }
        seed.map_or(Ok(()), |seed| sender.send(&Message::Seed(seed)))?;
        let copy = seed.map(|seed| Cursor::first(seed.groups)).or(hello.copy);
        Ok(Start { hold, connection, after, copy })
    }
}

/// Takes stamps for as long as the source exists.
fn watch(source: &Weak<Source>) {
    let mut reader: Option<Reader<LiveCluster>> = None;
    while let Some(source) = source.upgrade() {
        let begun = Instant::now();
        reader = reader.or_else(|| Reader::new(source.cluster()).ok());
        let stamp = reader.as_mut().context("no control plane").and_then(Stamp::take);
        let pause = (5 * begun.elapsed()).clamp(STAMP_EVERY, STAMP_EVERY_MAX);
        let taken = stamp.map(|stamp| lock(&source.stamps).push(stamp));
        if let Err(error) = taken.and_then(|()| source.hold_for_absent()) {
            tracing::debug!(error = format!("{error:#}"), "cannot survey the replicated volume");
        }
        drop(source);
        std::thread::sleep(pause);
    }
}

struct Start {
    hold: Arc<Hold>,
    connection: u64,
    after: Span,
    copy: Option<Cursor>,
}

/// The follower's last clock reading, and when it arrived; `None` once its connection has ended.
type Echo = Arc<Mutex<Option<(i64, Instant)>>>;

struct Connection {
    source: Weak<Source>,
    region: String,
    number: u64,
    hold: Arc<Hold>,
    sender: Sender,
    echo: Echo,
    /// The last status's stamp, and when it was sent.
    told: Option<(Option<Stamp>, Instant)>,
}

/// Serves one follower until its connection or its source ends. `find` gives the source of a global database.
pub(crate) fn serve(
    socket: TcpStream,
    traffic: &Traffic,
    find: impl FnOnce(&str) -> Option<Arc<Source>>,
) -> anyhow::Result<()> {
    let (mut sender, mut receiver) = stream::accept(socket, traffic)?;
    let admitted = receiver.receive().and_then(|(message, _)| {
        let Message::Hello(hello) = message else { bail!("it did not begin with a greeting") };
        let arrived = Instant::now();
        let source = find(&hello.global).context("that node does not serve this database now")?;
        Ok((source.admit(&hello, &mut sender)?, source, hello, arrived))
    });
    let (Start { hold, connection, after, copy }, source, hello, arrived) = match admitted {
        Ok(admitted) => admitted,
        Err(error) => {
            let why = match error.downcast_ref() {
                Some(FormatError::Version(_)) => {
                    "the regions' versions are incompatible".to_owned()
                }
                _ => format!("{error:#}"),
            };
            sender.send(&Message::Refused(why)).ok(); // it may have gone
            return Err(error);
        }
    };
    let Hello { region, clock, .. } = hello;
    tracing::info!(region, after = %after.end, seeding = copy.is_some(), "secondary region connected");
    let echo = Arc::new(Mutex::new(Some((clock, arrived))));
    let (confirmed, heard) = (Arc::downgrade(&hold), Arc::clone(&echo));
    spawn("confirmations", move || take_confirmations(receiver, &confirmed, &heard))?;
    let (cluster, weak) = (source.cluster(), Arc::downgrade(&source));
    drop(source);
    let mut connection =
        Connection { source: weak, region, number: connection, hold, sender, echo, told: None };
    let ended = connection.copy(cluster, after, copy).and_then(|()| connection.stream(after.end));
    connection.hold.is_attended.store(false, Ordering::Relaxed);
    if let Err(error) = ended {
        tracing::info!(
            region = connection.region,
            reason = format!("{error:#}"),
            "secondary region disconnected"
        );
    }
    Ok(())
}

fn take_confirmations(mut receiver: Receiver, hold: &Weak<Hold>, echo: &Echo) {
    while let Ok((Message::Confirm(position, clock), _)) = receiver.receive() {
        *lock(echo) = Some((clock, Instant::now()));
        hold.upgrade().inspect(|hold| hold.confirm(position));
    }
    *lock(echo) = None;
}

impl Connection {
    fn copy(
        &mut self,
        cluster: LiveCluster,
        start: Span,
        mut at: Option<Cursor>,
    ) -> anyhow::Result<()> {
        let Some(mut reader) = at.map(|_| Reader::new(cluster)).transpose()? else { return Ok(()) };
        while let Some(cursor) = at {
            ensure!(self.hold.covers(start.end), "the log is no longer held");
            // The remaining pages would be copied in vain.
            if self.hold.is_forgotten() {
                return self.give_up(start.end);
            }
            let mut progress = Progress { durable: reader.durable.end, ..Progress::default() };
            match feed::chunk(&mut reader, start, cursor) {
                Ok(chunk) => {
                    at = cursor.after(chunk.to);
                    self.sender.queue(&Message::Chunk(chunk).encode())?;
                }
                Err(error) => {
                    progress.problem = format!("{error:#}");
                    std::thread::sleep(LOOK_EVERY);
                }
            }
            self.report(None, progress)?;
        }
        Ok(())
    }

    fn stream(&mut self, mut sent: Lsn) -> anyhow::Result<()> {
        loop {
            self.hold.is_attended.store(true, Ordering::Relaxed);
            let (entries, progress) = self.hold.wait(sent, LOOK_EVERY)?;
            if entries.is_empty() && progress.is_forgotten {
                return self.give_up(sent);
            }
            for (end, message) in entries {
                self.sender.queue(&message)?;
                sent = end;
            }
            self.report(Some(sent), progress)?;
        }
    }

    fn give_up(&mut self, sent: Lsn) -> anyhow::Result<()> {
        self.sender.send(&Message::Forgotten)?;
        bail!("the storage nodes no longer have the log after {sent}")
    }

    /// Adds a status if there is a newer stamp or one is due, and sends what is queued.
    fn report(&mut self, sent: Option<Lsn>, progress: Progress) -> anyhow::Result<()> {
        let source = self.source.upgrade().context("this node no longer sends the volume")?;
        let is_current = lock(&source.regions).get(&self.region).map(|slot| slot.connection);
        ensure!(is_current == Some(self.number), "it has connected again, or was removed");
        let stamp = sent.and_then(|sent| lock(&source.stamps).covered_by(sent));
        drop(source);
        let (echo, arrived) = lock(&self.echo).context("it has hung up, or is silent")?;
        if self.told.is_none_or(|(told, at)| told != stamp || at.elapsed() >= STATUS_EVERY) {
            let now = Instant::now();
            let since = |moment| now.saturating_duration_since(moment).as_micros() as i64;
            let Progress { durable, groups, problem, .. } = progress;
            let (held, aged) = (since(arrived), stamp.map(|stamp| (stamp.time, since(stamp.at))));
            let status = Status { durable, groups, echo, held, stamp: aged, problem };
            self.sender.queue(&Message::Status(status).encode())?;
            self.told = Some((stamp, now));
        }
        Ok(self.sender.flush()?)
    }
}
