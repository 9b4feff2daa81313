//! What the rest of the daemon sees of the volume while the driver's thread moves it on.
//!
//! The driver's thread is the only writer, but for riders, which others add. The router is behind a lock that it holds while it
//! routes a run of records; positions are copied here whenever they change, so a reader never
//! waits for the network.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{
    Mutex, MutexGuard, OnceLock, PoisonError, RwLock, RwLockReadGuard, RwLockWriteGuard,
};
use std::time::Instant;

use registry::{Filled, NodeSeen};
use seam::SharedBoard;
use types::{Epoch, GroupId, Lsn, NodeId, SegmentId, Span, VolumeId};

use crate::catalog::BLOCK_BYTES;
use crate::lease::Lease;
use crate::router::Router;

/// One group as a reader of pages needs it.
#[derive(Debug, Clone, Default)]
pub struct GroupView {
    /// End of the group's last part at or below the durable point: a reader's `complete_to`.
    pub tail: Lsn,
    /// Each member's SCL.
    pub members: Vec<(NodeId, Lsn)>,
}

/// Positions at one moment.
#[derive(Debug, Clone, Default)]
pub struct Positions {
    /// The durable point.
    pub vdl: Span,
    /// Everything below has all parts at four copies.
    pub vcl: Lsn,
    /// Low-water mark.
    pub low_water: Lsn,
    /// The groups.
    pub groups: BTreeMap<GroupId, GroupView>,
}

/// See the module's description.
#[derive(Debug)]
pub struct Shared {
    volume: VolumeId,
    epoch: Epoch,
    router: RwLock<Router>,
    positions: Mutex<Positions>,
    addresses: Mutex<BTreeMap<NodeId, String>>,
    filled: Mutex<Vec<Filled>>,
    seen: Mutex<Vec<NodeSeen>>,
    /// End of the last record routed.
    routed: AtomicU64,
    /// See [`crate::xids::Xids::oldest_running`].
    oldest_running: AtomicU64,
    /// End of the log bytes that PostgreSQL was told are durable.
    published: AtomicU64,
    /// Bytes of batches made for one copy.
    shipped: AtomicU64,
    /// Bytes of pages beyond which the volume may not grow.
    limit: AtomicU64,
    /// The lowest position as of which a replica may still read.
    hold: AtomicU64,
    /// When the epoch was confirmed last.
    lease: Mutex<Lease>,
    unanswered: AtomicBool,
    /// Where the server reads until when it may answer.
    board: OnceLock<SharedBoard>,
}

impl Shared {
    /// A view of a volume just opened.
    #[must_use]
    pub fn new(volume: VolumeId, epoch: Epoch, router: Router, positions: Positions) -> Shared {
        let oldest_running = AtomicU64::new(router.xids.oldest_running().0);
        Shared {
            volume,
            epoch,
            routed: AtomicU64::new(positions.vdl.end.0),
            oldest_running,
            published: AtomicU64::new(u64::MAX),
            shipped: AtomicU64::new(0),
            limit: AtomicU64::new(u64::MAX),
            hold: AtomicU64::new(u64::MAX),
            lease: Mutex::default(),
            unanswered: AtomicBool::new(false),
            board: OnceLock::new(),
            router: RwLock::new(router),
            positions: Mutex::new(positions),
            addresses: Mutex::new(BTreeMap::new()),
            filled: Mutex::default(),
            seen: Mutex::default(),
        }
    }

    /// The volume.
    #[must_use]
    pub fn volume(&self) -> VolumeId {
        self.volume
    }

    /// The writer's epoch.
    #[must_use]
    pub fn epoch(&self) -> Epoch {
        self.epoch
    }

    /// A group's segment.
    #[must_use]
    pub fn segment(&self, group: GroupId) -> SegmentId {
        SegmentId { volume: self.volume, group }
    }

    /// The router, to look things up in its catalog.
    pub fn router(&self) -> RwLockReadGuard<'_, Router> {
        self.router.read().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn router_mut(&self) -> RwLockWriteGuard<'_, Router> {
        self.router.write().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn positions_mut(&self) -> MutexGuard<'_, Positions> {
        self.positions.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Bytes of pages that exist in the volume, as of the last record routed.
    #[must_use]
    pub fn live_bytes(&self) -> u64 {
        self.router().catalog.filled().values().sum::<u64>() * BLOCK_BYTES
    }

    /// Bytes of pages beyond which the volume may not grow.
    #[must_use]
    pub fn limit(&self) -> u64 {
        self.limit.load(Ordering::Relaxed)
    }

    /// Notes the volume's limit; none is no bound.
    pub fn set_limit(&self, bytes: Option<u64>) {
        self.limit.store(bytes.unwrap_or(u64::MAX), Ordering::Relaxed);
    }

    /// The lowest position as of which a replica may still read; [`Lsn::MAX`] when there is none.
    #[must_use]
    pub fn hold(&self) -> Lsn {
        Lsn(self.hold.load(Ordering::Relaxed))
    }

    /// Notes what the replicas hold back.
    pub fn set_hold(&self, hold: Option<Lsn>) {
        self.hold.store(hold.unwrap_or(Lsn::MAX).0, Ordering::Relaxed);
    }

    /// Has this server's answers end with the lease (rule D35).
    pub fn bound_answers(&self, board: SharedBoard) {
        assert!(self.board.set(board).is_ok(), "an epoch has one server");
        self.change_lease(|_| ());
    }

    /// Notes that the epoch was still current at this moment.
    pub fn confirm(&self, at: Instant) {
        self.change_lease(|lease| lease.confirm(at));
    }

    /// Notes whether the writer is connected to any node.
    pub(crate) fn set_alone(&self, is_alone: bool) {
        self.change_lease(|lease| lease.is_alone = is_alone);
    }

    /// Whether no write quorum has answered for seconds (rule D41).
    #[must_use]
    pub fn is_unanswered(&self) -> bool {
        self.unanswered.load(Ordering::Relaxed)
    }

    pub(crate) fn set_unanswered(&self, unanswered: bool) {
        self.unanswered.store(unanswered, Ordering::Relaxed);
    }

    fn change_lease(&self, change: impl FnOnce(&mut Lease)) {
        let mut lease = self.lease();
        change(&mut lease);
        if let Some(board) = self.board.get() {
            board.let_answer(lease.left(Instant::now()));
        }
    }

    /// Whether another writer may exist (rule D35).
    #[must_use]
    pub fn lease_is_over(&self) -> bool {
        self.lease().is_over(Instant::now())
    }

    fn lease(&self) -> MutexGuard<'_, Lease> {
        self.lease.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Positions at this moment.
    #[must_use]
    pub fn positions(&self) -> Positions {
        self.positions_mut().clone()
    }

    /// Joining nodes that are whole, for the control plane.
    #[must_use]
    pub fn filled(&self) -> Vec<Filled> {
        self.filled.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    pub(crate) fn set_filled(&self, filled: Vec<Filled>) {
        *self.filled.lock().unwrap_or_else(PoisonError::into_inner) = filled;
    }

    /// How the writer finds its nodes, for the control plane.
    #[must_use]
    pub fn seen(&self) -> Vec<NodeSeen> {
        self.seen.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    pub(crate) fn set_seen(&self, seen: Vec<NodeSeen>) {
        *self.seen.lock().unwrap_or_else(PoisonError::into_inner) = seen;
    }

    /// Nodes that are suspect.
    #[must_use]
    pub fn suspects(&self) -> Vec<NodeId> {
        let seen = self.seen.lock().unwrap_or_else(PoisonError::into_inner);
        let suspect = seen.iter().filter(|seen| seen.suspect_ms.is_some());
        suspect.map(|seen| seen.node).collect()
    }

    /// The durable point.
    #[must_use]
    pub fn vdl(&self) -> Span {
        self.positions_mut().vdl
    }

    /// The read point and, for one group, the position it must be complete to and who is.
    #[must_use]
    pub fn readers(&self, group: GroupId) -> (Lsn, Lsn, Vec<NodeId>) {
        let positions = self.positions_mut();
        let view = positions.groups.get(&group);
        let tail = view.map_or(Lsn::ZERO, |view| view.tail);
        let complete = |view: &GroupView| {
            let able = view.members.iter().filter(|(_, scl)| *scl >= tail);
            able.map(|(node, _)| *node).collect()
        };
        (positions.vdl.end, tail, view.map(complete).unwrap_or_default())
    }

    /// Where nodes are.
    #[must_use]
    pub fn addresses(&self) -> BTreeMap<NodeId, String> {
        self.addresses.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Notes where a node is; true when that is news.
    pub fn set_address(&self, node: NodeId, address: &str) -> bool {
        let mut addresses = self.addresses.lock().unwrap_or_else(PoisonError::into_inner);
        addresses.insert(node, address.to_owned()).as_deref() != Some(address)
    }

    /// End of the last record routed, and the first record of the oldest transaction that was
    /// running then (rule R4d).
    #[must_use]
    pub fn running(&self) -> (Lsn, Lsn) {
        // Routed first: what runs is then known at least up to there.
        let routed = Lsn(self.routed.load(Ordering::SeqCst));
        (routed, Lsn(self.oldest_running.load(Ordering::SeqCst)))
    }

    /// End of the log bytes that PostgreSQL was told are durable; its flush position must not be
    /// beyond (rule R3). [`Lsn::MAX`] before it was told anything.
    #[must_use]
    pub fn published(&self) -> Lsn {
        Lsn(self.published.load(Ordering::SeqCst))
    }

    /// Bytes of batches made for one copy since the daemon started: what the best connected node
    /// was sent. Exact while every node holds every group.
    #[must_use]
    pub fn shipped(&self) -> u64 {
        self.shipped.load(Ordering::Relaxed)
    }

    pub(crate) fn set_shipped(&self, bytes: u64) {
        self.shipped.store(bytes, Ordering::Relaxed);
    }

    pub(crate) fn set_published(&self, end: Lsn) {
        self.published.store(end.0, Ordering::SeqCst);
    }

    pub(crate) fn set_running(&self, routed: Lsn, oldest: Lsn) {
        self.oldest_running.store(oldest.0, Ordering::SeqCst);
        self.routed.store(routed.0, Ordering::SeqCst);
    }
}
