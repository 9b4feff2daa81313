//! The time as the writer's commits have it (rule `time-is-a-label`). Pure.
//!
//! That is normally this node's clock. A clock that is never set shows when this node's is stepped, and commit times show when
//! the writer's is. Where the two disagree, the commit times win, because a restore goes by those. While there are none, this
//! node's clock is all that is known.

use std::time::Duration;

use crate::format::periods::TOLERANCE;
use crate::source::Cluster;
use crate::time::Time;

/// Smaller steps of this node's clock are not noticed.
const STEP_MIN: Duration = Duration::from_millis(500);
/// How far a commit time may be ahead of this node's clock, and still be taken for a reading of it.
const SKEW_MAX: Duration = Duration::from_secs(2);
/// No commit waits this long for the nodes, so one that seems to has a wrong time.
const COMMIT_MAX: Duration = Duration::from_secs(300);
/// After a step of this node's clock, commits have this long to show that the writer's was not stepped.
const QUIET_FOR: Duration = Duration::from_secs(3);
/// An idle volume's index is at most so old.
const INDEX_AGE_MAX: Duration = Duration::from_secs(660);

/// Both of this node's clocks at one moment.
#[derive(Clone, Copy, Debug)]
pub(super) struct Reading {
    pub wall: Time,
    pub uptime: Time,
}

impl Reading {
    /// A thread that loses the processor between the two clocks must not see a step.
    pub fn of(cluster: &impl Cluster) -> Reading {
        loop {
            let (before, wall, uptime) = (cluster.uptime(), cluster.now(), cluster.uptime());
            if uptime.since(before) < STEP_MIN / 4 {
                return Reading { wall, uptime };
            }
        }
    }
}

/// The commit times in one log object.
#[derive(Clone, Copy, Debug)]
pub(super) struct CommitTimes {
    pub earliest: Time,
    pub latest: Time,
    /// That of its last commit.
    pub last: Time,
}

impl CommitTimes {
    /// The same with one more commit at the end.
    pub fn with(known: Option<CommitTimes>, last: Time) -> CommitTimes {
        let (earliest, latest) = known.map_or((last, last), |of| (of.earliest, of.latest));
        CommitTimes { earliest: earliest.min(last), latest: latest.max(last), last }
    }
}

/// A moment at which the nodes were surveyed.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Moment {
    /// As the commits have it; zero if the clock was stepped since.
    pub time: Time,
    pub uptime: Time,
}

/// See the module's description.
#[derive(Debug)]
pub(super) struct Clock {
    reading: Reading,
    /// Microseconds that the commits' clock is ahead of this node's.
    skew: i64,
    /// The uptime at the start, or at the last step of this node's clock.
    stepped: Time,
    /// Set while no commit has shown whether the writer's clock was stepped too: the uptime since which there has been none.
    quiet_since: Option<Time>,
    /// Whether the time was taken from an index, and so may be too early by any amount.
    is_guess: bool,
    /// The latest commit time since the last step.
    committed: Time,
    /// The first moment after a step that the backup does not have yet.
    unrecorded: Option<Time>,
}

fn distance(one: Time, other: Time) -> Duration {
    one.since(other).max(other.since(one))
}

impl Clock {
    pub fn new(reading: Reading) -> Clock {
        Clock {
            reading,
            skew: 0,
            stepped: reading.uptime,
            quiet_since: None,
            is_guess: false,
            committed: Time(0),
            unrecorded: None,
        }
    }

    /// Goes on from the latest time in a backup. If this node's clock is far from that, it is doubted as after a step.
    pub fn resume(&mut self, latest: Time) {
        let Reading { wall, uptime } = self.reading;
        if latest > Time(0)
            && (latest.since(wall) > TOLERANCE || wall.since(latest) > INDEX_AGE_MAX)
        {
            self.skew = latest.0.saturating_sub(wall.0);
            (self.quiet_since, self.is_guess) = (Some(uptime), true);
        }
    }

    pub fn reading(&self) -> Reading {
        self.reading
    }

    pub fn now(&self) -> Time {
        self.convert(self.reading.wall)
    }

    /// No commit so far can have a much later time than this.
    pub fn upper_bound(&self) -> Time {
        if self.quiet_since.is_some() { self.now().max(self.reading.wall) } else { self.now() }
    }

    /// A time of this node's clock, as the commits have it.
    pub fn convert(&self, wall: Time) -> Time {
        Time(wall.0.saturating_add(self.skew))
    }

    /// The moment at which the commits had this time.
    pub fn moment(&self, time: Time) -> Moment {
        let ahead = time.0.saturating_sub(self.now().0);
        Moment { time, uptime: Time(self.reading.uptime.0.saturating_add(ahead)) }
    }

    /// The same for a time that another region has taken. While the time is in doubt, the moment is rather too early.
    pub fn received(&self, time: Time, wall: Time) -> Moment {
        let uptime = self.reading.uptime.minus(self.upper_bound().since(time));
        Moment { time: time.min(self.convert(wall)), uptime }
    }

    /// How far the commit times are known to be from this node's clock, if that is more than tolerated.
    pub fn disagreement(&self) -> Option<Duration> {
        let apart = distance(self.now(), self.reading.wall);
        (apart > TOLERANCE && self.quiet_since.is_none()).then_some(apart)
    }

    /// The first moment after a step. The caller must end the backup's period.
    pub fn take_step(&mut self) -> Option<Time> {
        self.unrecorded.take()
    }

    /// Takes a new reading. The time goes on evenly, whatever was done to this node's clock.
    pub fn read(&mut self, reading: Reading) {
        let last = std::mem::replace(&mut self.reading, reading);
        let expected = last.wall.plus(reading.uptime.since(last.uptime));
        if distance(reading.wall, expected) > STEP_MIN {
            self.skew = self.skew.saturating_add(expected.0.saturating_sub(reading.wall.0));
            if distance(self.now(), reading.wall) <= STEP_MIN {
                self.skew = 0;
            }
            self.stepped = reading.uptime;
            self.quiet_since = (self.skew != 0).then_some(reading.uptime);
        }
    }

    /// Takes the commits of the next log object. At the moment `surveyed`, the nodes did not have them yet.
    pub fn note_commits(&mut self, times: CommitTimes, surveyed: Moment) {
        let (now, Reading { wall, uptime }) = (self.now(), self.reading);
        let CommitTimes { earliest, latest, last } = times;
        let has_stepped = surveyed.uptime < self.stepped;
        let is_ahead = latest.since(now) > TOLERANCE;
        // One slow commit may be far behind the others, so it counts only if this node's clock was stepped meanwhile.
        let is_behind = self.committed.max(latest).since(last) > TOLERANCE
            || surveyed.time.since(earliest) > COMMIT_MAX
            || (has_stepped && self.committed.since(earliest) > TOLERANCE);
        let present = if is_ahead || is_behind {
            if distance(last, wall) <= TOLERANCE { wall } else { last }
        } else if self.skew == 0
            || (last.since(wall) <= SKEW_MAX && distance(last, wall) < distance(last, now))
        {
            wall
        } else {
            now.max(latest)
        };
        self.committed = self.committed.max(latest);
        self.set(present, is_behind || (is_ahead && !self.is_guess));
        // A backlog does not show what the writer's clock says now.
        let is_settled =
            self.skew == 0 || (!has_stepped && uptime.since(surveyed.uptime) <= TOLERANCE);
        self.quiet_since = self.quiet_since.filter(|_| !is_settled).map(|_| uptime);
        self.is_guess &= !is_settled;
    }

    /// The log objects so far have every commit up to this moment.
    pub fn note_complete(&mut self, surveyed: Moment) {
        if self.quiet_since.take_if(|since| surveyed.uptime.since(*since) >= QUIET_FOR).is_some() {
            self.set(self.reading.wall, false);
            self.is_guess = false;
        }
    }

    fn set(&mut self, present: Time, is_step: bool) {
        let now = self.now();
        let back = now.since(present);
        if is_step || back > STEP_MIN || (present.since(now) > TOLERANCE && !self.is_guess) {
            // After a small step back, commits with the earlier times may still come without being noticed.
            self.unrecorded = Some(if back <= TOLERANCE { now.max(present) } else { present });
            self.committed = Time(0);
        }
        self.skew = present.0.saturating_sub(self.reading.wall.0);
    }
}
