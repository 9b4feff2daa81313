//! Which role an instance has: `region` (in a global database), `rewind` (which volume it serves), `role` (writer or
//! replica).

pub mod region;
pub mod rewind;
pub mod role;
