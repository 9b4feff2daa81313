//! InnoDB's redo log as MariaDB 10.11 writes it, and the layout of a MariaDB data directory in a volume. Pure.
//! The README has the numbered rules (I1 and on) that comments cite.
//!
//! Reading order: [`log`] (mini-transactions and the ring that holds them), [`page`] (what a record does to a page),
//! [`keys`] and [`body`] (what a volume stores), and [`InnoDb`], the engine that storage nodes run.

pub mod body;
mod engine;
mod error;
mod flavor;
pub mod keys;
pub mod log;
#[doc(hidden)]
pub mod mysql;
pub mod page;

pub use engine::InnoDb;
pub use error::Error;
#[doc(hidden)]
pub use flavor::Flavor;
