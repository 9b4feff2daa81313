//! Quorum arithmetic: sizes, member sets, and the way from SCL over GCL and VCL to VDL.
//!
//! Pure and small: nothing here knows messages, epochs or disks. Rules Q1 to Q7 are in the README.
//!
//! Reading order: `questions` (what so many slots can do), [`members`] (sets of six), [`points`] (SCL to GCL),
//! [`ledger`] (GCL to VCL and VDL).

pub mod ledger;
pub mod members;
pub mod points;
mod questions;

pub use ledger::Ledger;
pub use members::{MemberSet, Rule};
pub use points::{Scls, by_place, gcl, reached_by};
pub use questions::{
    Quorum, blocks_writes, by_slot, can_lose, can_rebuild, can_recover, can_serve_pages, can_write,
    durable_bound, is_fully_replicated, reached_by_blocking_set, reached_by_write_quorum,
    write_overlap,
};
