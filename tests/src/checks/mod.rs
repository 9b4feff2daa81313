//! What tests wait for and check: complete copies, replica lag, metrics, cache size, old sessions, contents after a crash, equal dumps,
//! the reason of a refusal.

pub mod dumps;
pub mod following;
pub mod hard;
pub mod metrics;
pub mod old_sessions;
pub mod refusal;
pub mod resident;
pub mod whole;
