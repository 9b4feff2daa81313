//! The daemon beside MariaDB or MySQL: it ships InnoDB's redo and the server's other files to a volume, serves page misses and
//! supervises the server. The README has the numbered rules (M1 and on) that comments cite.
//!
//! Reading order, each part using only those before it: `dialect`, `replica_settings`, [`settings`], `events`, `compare`, `imports` and [`programs`], `catalog`, `activity`,
//! `translate` (events to records), `storage` (reads), `commits` and `ship` (the commit path), `layout` and `create` (data
//! directories), `rebuilt`, `progress`, `host`, `server`, `administration`, `needs`, [`export`], `status`, [`verify`], `relay`, `writer`, `replica` and `run`. The `daemon`
//! crate has what does not depend on the engine.

mod activity;
#[doc(hidden)]
pub mod administration;
mod catalog;
mod commits;
#[doc(hidden)]
pub mod compare;
mod create;
mod dialect;
mod events;
pub mod export;
mod host;
mod imports;
mod layout;
#[doc(hidden)]
pub mod needs;
pub mod programs;
mod progress;
#[doc(hidden)]
pub mod rebuilt;
mod relay;
mod replica;
mod replica_settings;
mod run;
mod server;
mod sessions;
pub mod settings;
mod ship;
mod status;
mod storage;
mod translate;
pub mod verify;
mod writer;

pub use catalog::{imported, marked, upgraded};
pub use create::{FirstAccount, random_password};
pub use dialect::define_account;
pub use host::Options;
pub use run::run;
pub use server::connect;
#[doc(hidden)]
pub use server::pass_options;

/// How the control plane records a volume of the oldest series; see [`programs::Programs::engine`].
#[must_use]
pub fn engine() -> registry::EngineVersion {
    registry::EngineVersion::new("mysql", "10.11")
}
