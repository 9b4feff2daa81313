//! Global databases: their status, adding a region, and moving the primary.

mod operations;
mod report;

pub use operations::{Promoted, fail_over, is_seeded, switch_over, wait_until_seeded};
pub use report::{Region, Report, Unreplicated, Writer, format_ms, loss};
