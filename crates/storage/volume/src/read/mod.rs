//! Reading: [`pages`] by key, a [`scan`] of a key range, and records of the [`log`], recent or [`held`]. A reader that is not the
//! writer learns which members to ask from their `reports`, which [`completeness`] collects and caches.

mod clients;
pub mod completeness;
#[cfg(test)]
mod fixtures;
mod hedging;
pub mod held;
mod late_nodes;
pub mod log;
pub mod pages;
mod pool;
mod race;
mod reports;
pub mod scan;

pub use clients::NodeClients;
pub use reports::Reports;
