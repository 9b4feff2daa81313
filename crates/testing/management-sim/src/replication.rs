//! A model of the storage node that replicates a region's volume. It takes its tasks from the real control plane.

use std::time::Duration;

use registry::{
    Client, ControlClock, FollowTask, FollowerAction, FollowerReport, FollowerRequest,
    ReplicationHeartbeat, ReplicationTask,
};
use types::{Lsn, NodeId, VolumeId};

use crate::region::Region;
use crate::storage::seal;
use crate::trace::require;
use crate::world::{one_in, reaches, sleep_ms, world};

/// What a region offers to the other's follower.
#[derive(Clone, Debug)]
pub struct Source {
    term: String,
    volume: VolumeId,
}

/// The node's main thread.
pub fn run(region: Region) {
    let (control, host) = (region.control(), region.replication_host());
    let mut beat = ReplicationHeartbeat {
        node: "a1".parse().expect("a node's name"),
        listen: Some(host.to_owned()),
        advertise: Some(host.to_owned()),
        problem: None,
        sources: Vec::new(),
        followers: Vec::new(),
    };
    let mut known_news = None;
    world().sources.remove(host);
    loop {
        let Ok(assigned) = control.replication_heartbeat(&beat) else {
            sleep_ms(200..400);
            continue;
        };
        let task = assigned.tasks.first();
        let sending = task.filter(|task| !task.send_to.is_empty());
        beat.sources = sending.iter().map(|task| task.volume).collect();
        let source = sending.map(|task| Source { term: task.term.clone(), volume: task.volume });
        match source {
            Some(source) => world().sources.insert(host.to_owned(), source),
            None => world().sources.remove(host),
        };
        let (node, before, clock) = (beat.node, beat.followers.pop(), assigned.clock);
        beat.followers.extend(task.and_then(|task| {
            let follow = task.follow.as_ref()?;
            let follower = Follower { control: &control, node, task, follow };
            let newest = follower.newest_epoch(&mut known_news);
            Some(follower.turn(before.filter(|report| Some(report.epoch) >= newest), clock))
        }));
        runtime::sleep(Duration::from_millis(assigned.again_in_ms));
    }
}

struct Follower<'a> {
    control: &'a Client,
    node: NodeId,
    task: &'a ReplicationTask,
    follow: &'a FollowTask,
}

impl Follower<'_> {
    /// Returns the volume's epoch.
    fn ask(&self, action: FollowerAction) -> Option<u64> {
        let (volume, generation) = (self.task.volume, self.follow.generation);
        let request = FollowerRequest { node: self.node, volume, generation, action };
        self.control.follower_request(&request).ok().map(|volume| volume.epoch)
    }

    /// Reads the volume's epoch if the task has news.
    fn newest_epoch(&self, known_news: &mut Option<u64>) -> Option<u64> {
        let news = Some(self.follow.news).filter(|news| Some(*news) != *known_news)?;
        let volume = self.control.volume(self.task.volume).ok()?;
        *known_news = Some(news);
        Some(volume.epoch)
    }

    /// Opens the volume unless `before` shows that it is open, and takes what the source has.
    fn turn(&self, before: Option<FollowerReport>, clock: ControlClock) -> FollowerReport {
        let (volume, generation) = (self.task.volume, self.follow.generation);
        let is_open = |report: &FollowerReport| {
            (report.volume, report.generation) == (volume, generation)
                && report.epoch > 0
                && world().volumes[&volume].sealed == report.epoch
        };
        let mut report = before.filter(is_open).unwrap_or_else(|| {
            let epoch = self.ask(FollowerAction::Open);
            sleep_ms(5..200);
            let epoch = epoch.filter(|epoch| seal(volume, *epoch)).unwrap_or(0);
            FollowerReport { volume, generation, epoch, ..FollowerReport::default() }
        });
        if report.epoch == 0 {
            return report;
        }
        let source = self.source();
        report.connected = source.is_some();
        (report.lag_bytes, report.lag_ms) = (source.map(|_| 0), source.map(|_| 0));
        // The stream is sometimes slower than the writer.
        if let Some(source) = source.filter(|_| !one_in(4)) {
            copy_log(source, volume);
            report.safe_before = Some(clock);
            if !self.follow.seeded {
                self.ask(FollowerAction::Seeded { epoch: report.epoch });
            }
        }
        report.position = Lsn(world().volumes[&volume].data.rows.len() as u64);
        report
    }

    /// The volume at the other end of its stream, if it may append and both ends are in the same term.
    fn source(&self) -> Option<VolumeId> {
        let address =
            self.follow.source.as_ref().filter(|host| self.follow.appends && reaches(host))?;
        let world = world();
        let source = world.sources.get(address).filter(|source| source.term == self.task.term)?;
        Some(source.volume)
    }
}

fn copy_log(from: VolumeId, to: VolumeId) {
    let mut world = world();
    let data = world.volumes[&from].data.clone();
    let own = &mut world.volumes.entry(to).or_default().data;
    require(data.rows.starts_with(&own.rows), "secondary-has-the-primarys-log", || {
        format!("volume {to} follows volume {from}, which lacks some of its commits")
    });
    *own = data;
}
