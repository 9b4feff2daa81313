//! Limits that hold across crates. Quorum sizes are enumerated, not computed (rule Q1).

/// Copies of every group.
pub const COPIES: usize = 6;
/// Copies that must hold a record before it is durable.
pub const WRITE_QUORUM: usize = 4;
/// Copies that recovery must hear before it decides.
pub const READ_QUORUM: usize = 3;
/// Availability zones of a cluster; two copies in each.
pub const ZONES: usize = 3;

const _: () = assert!(WRITE_QUORUM + READ_QUORUM > COPIES, "reads must meet every write");
const _: () = assert!(2 * WRITE_QUORUM > COPIES, "two writes must meet");

/// Largest page of any engine, bytes.
pub const PAGE_BYTES_MAX: usize = 1 << 20;
/// Largest batch on the wire and in a hot log, bytes: bounds what a peer can make us allocate.
pub const BATCH_BYTES_MAX: usize = 64 << 20;
/// Largest frame that is not a batch, bytes.
pub const FRAME_BYTES_MAX: usize = 72 << 20;
/// Bytes of a group's pages at which the next group is opened, by default.
pub const GROUP_BYTES_DEFAULT: u64 = 10 << 30;
/// Smallest such number: below it a group could not hold what a new database begins with.
pub const GROUP_BYTES_MIN: u64 = 1 << 20;
/// The most bytes of pages that a volume can have.
#[doc(hidden)]
pub const VOLUME_BYTES_MAX: u64 = 128 << 40;
/// The most groups that it can have. At the default size they hold a quarter more than that.
#[doc(hidden)]
pub const VOLUME_GROUPS_MAX: u32 = 16_384;
/// Log that a replica may be behind its writer and keep its page versions, unless it has limits of its own, bytes.
pub const REPLICA_BEHIND_BYTES_MAX: u64 = 1 << 30;
/// Log that a replica may have left to replay when it is promoted with its running server, bytes.
#[doc(hidden)]
pub const REPLICA_PROMOTION_BYTES_MAX: u64 = 256 << 20;
/// Bytes that the writer may run ahead of the durable point before it waits (back-pressure). Storage nodes cannot
/// flush them, so twice as much (a slot holds a copy) must fit into a node's smallest memory budget.
pub const WRITER_LEAD_BYTES_MAX: u64 = 16 << 20;

/// The size at which a volume stops growing, given the limit that it was set to and the size of its groups.
#[doc(hidden)]
#[must_use]
pub fn size_limit(limit_bytes: Option<u64>, group_bytes: u64) -> u64 {
    let most = group_bytes.saturating_mul(VOLUME_GROUPS_MAX.into()).min(VOLUME_BYTES_MAX);
    limit_bytes.map_or(most, |limit| limit.min(most))
}
