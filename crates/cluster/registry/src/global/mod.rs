//! Global databases: one volume replicated into other regions, each a cluster of its own.
//!
//! Reading order: `config` (what the regions agree on), `status` (what each reports), `requests` (operators and
//! control planes), `replication` (storage nodes), `database` (operations across all regions).

mod config;
mod database;
mod replication;
mod requests;
mod status;

pub use config::*;
pub use database::*;
pub use replication::*;
pub use requests::*;
pub use status::*;
