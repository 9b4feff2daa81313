//! Inactive copies of a PostgreSQL volume: what the volume stores, and how its workers are held (`daemon` D160, and D163).
//!
//! Reading order: `stored` (the mark and the stamp), `gate` (the file that holds workers), `libraries` (which of them
//! start workers). The writer's part is in [`crate::writer`], and a replica's in [`crate::replica`].

pub(crate) mod gate;
mod libraries;
mod limits;
pub(crate) mod stored;

pub use libraries::{find_library, library_directory, may_start_workers};
pub(crate) use limits::zero_limit;
pub use stored::{is_inactive, is_overtaken};

pub use crate::server::copy_mark::{marked, unmarked};
