//! The nodes that hold a volume's log while its archiver is silent or cannot upload, and when one of them takes over
//! (`backup` B22 and B23). Pure, and kept only in memory: a new leader learns it all from the nodes' reports.

use std::cmp::Reverse;
use std::time::{Duration, Instant};

use registry::ArchiverStatus;
use types::NodeId;

/// Standbys of an archiver that has stalled: one for each other zone.
const STANDBYS: usize = 2;
/// An archiver has stalled when it has reported no progress for this long, or holds this much.
const STALLED_AFTER: Duration = Duration::from_millis(1500);
const HELD_BYTES_MAX: u64 = 32 << 20;
/// The standbys stay for this long after that.
const CALM_AFTER: Duration = Duration::from_secs(10);
/// An archiver that cannot reach the bucket keeps its volume for this long. It doubles with each move that has not
/// helped, up to an hour.
const MOVE_AFTER: Duration = Duration::from_secs(8);
const MOVE_AFTER_MAX: Duration = Duration::from_secs(3600);
/// The same at least, if the standby lacks log that it holds.
const MOVE_WITH_GAP_AFTER: Duration = Duration::from_secs(900);
/// When the bucket comes back for all, the archiver has this long to notice.
const REACHED_FOR: Duration = Duration::from_secs(4);

#[derive(Debug)]
struct Standby {
    status: ArchiverStatus,
    /// Since when it reaches the bucket.
    reaches: Option<Instant>,
}

/// Those of one volume.
#[derive(Debug)]
pub(super) struct Standbys {
    nodes: Vec<Standby>,
    /// Where the log in the bucket ends, as last reported.
    pub archived: Option<u64>,
    progressed: Instant,
    /// When standbys were last needed, while there may be any.
    needed: Option<Instant>,
    /// Since when the archiver cannot reach the bucket.
    cut_off: Option<Instant>,
    move_after: Duration,
}

impl Standbys {
    pub fn new(now: Instant) -> Standbys {
        Standbys {
            nodes: Vec::new(),
            archived: None,
            progressed: now,
            needed: None,
            cut_off: None,
            move_after: MOVE_AFTER,
        }
    }

    pub fn nodes(&self) -> impl Iterator<Item = NodeId> {
        self.nodes.iter().map(|standby| standby.status.node)
    }

    pub fn is_calm(&self) -> bool {
        self.needed.is_none()
    }

    pub fn is_cut_off(&self) -> bool {
        self.cut_off.is_some()
    }

    /// Takes the archiver's report.
    pub fn hear_archiver(&mut self, status: &ArchiverStatus, now: Instant) {
        let has_uploaded = status.archived_lsn != self.archived;
        let keeps_up =
            status.held_bytes == 0 || (has_uploaded && status.held_bytes < HELD_BYTES_MAX);
        if status.reaches_bucket == Some(true) && keeps_up {
            self.progressed = now;
        }
        self.archived = status.archived_lsn.or(self.archived);
        self.cut_off = self.cut_off.or(Some(now)).filter(|_| status.reaches_bucket == Some(false));
    }

    /// Takes another node's report. It stays a standby if it is one, or if it has log that may be needed.
    pub fn hear(&mut self, status: ArchiverStatus, is_new_leader: bool, now: Instant) {
        let has_log = status.held_from_lsn.is_some() || status.held_bytes > 0;
        let is_needed = has_log && (is_new_leader || !self.is_calm());
        match self.nodes.iter_mut().find(|standby| standby.status.node == status.node) {
            Some(standby) => {
                let reaches = status.reaches_bucket == Some(true);
                standby.reaches = standby.reaches.or(Some(now)).filter(|_| reaches);
                standby.status = status;
            }
            None if is_needed => self.add(status, now),
            None => {}
        }
    }

    pub fn add(&mut self, status: ArchiverStatus, now: Instant) {
        self.nodes.push(Standby { status, reaches: None });
        self.needed = Some(now);
    }

    /// Drops the standbys that are gone or no longer needed. Returns how many are lacking.
    pub fn review(&mut self, is_alive: impl Fn(NodeId) -> bool, now: Instant) -> usize {
        self.nodes.retain(|standby| is_alive(standby.status.node));
        let is_of_use = self.archived.is_some() || self.is_cut_off() || !self.nodes.is_empty();
        if is_of_use && now.duration_since(self.progressed) > STALLED_AFTER {
            self.needed = Some(now);
            return STANDBYS.saturating_sub(self.nodes.len());
        }
        if self.needed.take_if(|at| now.duration_since(*at) > CALM_AFTER).is_some() {
            (self.nodes, self.move_after) = (Vec::new(), MOVE_AFTER);
        }
        0
    }

    /// Removes the best of the standbys that are `fit`: first by its log, then by the bucket.
    fn take_best(&mut self, fit: impl Fn(&Standby) -> bool) -> Option<ArchiverStatus> {
        let rank = |Standby { status, reaches }: &Standby| {
            let from =
                status.held_from_lsn.map_or(u64::MAX, |from| from.max(self.archived.unwrap_or(0)));
            (from, reaches.is_none(), Reverse(status.held_bytes))
        };
        let fitting = self.nodes.iter().enumerate().filter(|(_, standby)| fit(standby));
        let (at, _) = fitting.min_by_key(|(_, standby)| rank(standby))?;
        self.cut_off = None;
        Some(self.nodes.remove(at).status)
    }

    /// Who takes over from an archiver that is gone.
    pub fn successor(&mut self) -> Option<ArchiverStatus> {
        self.take_best(|_| true)
    }

    /// Who takes over from one that has lost its log.
    pub fn successor_with_log(&mut self) -> Option<ArchiverStatus> {
        self.take_best(|standby| standby.status.held_from_lsn.is_some())
    }

    /// Who takes over from one that cannot reach the bucket, if it is time for that.
    pub fn successor_with_bucket(
        &mut self,
        archiver: &ArchiverStatus,
        now: Instant,
    ) -> Option<ArchiverStatus> {
        let cut_off = self.cut_off.map(|since| now.duration_since(since))?;
        let needed = archiver.held_from_lsn.map(|from| from.max(self.archived.unwrap_or(0)));
        let move_after = self.move_after;
        let successor = self.take_best(|Standby { status, reaches }| {
            let has_log =
                needed.is_none_or(|needed| status.held_from_lsn.is_some_and(|from| from <= needed));
            cut_off >= move_after
                && (has_log || cut_off >= MOVE_WITH_GAP_AFTER)
                && reaches.is_some_and(|since| now.duration_since(since) >= REACHED_FOR)
        })?;
        self.move_after = MOVE_AFTER_MAX.min(2 * move_after);
        Some(successor)
    }
}
