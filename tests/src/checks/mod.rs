//! What tests wait for and check: complete copies, replica lag, metrics, cache size, contents after a crash.

pub mod following;
pub mod hard;
pub mod metrics;
pub mod resident;
pub mod whole;
