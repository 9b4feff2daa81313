//! The daemon beside MariaDB: it ships InnoDB's redo and the server's other files to a volume, serves page misses and
//! supervises the server. The README has the numbered rules (M1 and on) that comments cite.
//!
//! Reading order, each part using only those before it: [`settings`], [`programs`], `catalog`, `translate` (events to
//! records), `storage` (reads), `commits` and `ship` (the commit path), `layout` and `create` (data directories), `host`,
//! `server`, `relay`, [`verify`], `writer`, `replica` and `run`. The `daemon` crate has what does not depend on the engine.

mod catalog;
mod commits;
mod create;
mod host;
mod layout;
pub mod programs;
mod relay;
mod replica;
mod run;
mod server;
pub mod settings;
mod ship;
mod storage;
mod translate;
pub mod verify;
mod writer;

pub use catalog::marked;
pub use create::FirstAccount;
pub use host::Options;
pub use run::run;
pub use server::connect;

/// How the control plane records a volume of this engine.
#[must_use]
pub fn engine() -> registry::EngineVersion {
    registry::EngineVersion::new("mysql", "10.11")
}
