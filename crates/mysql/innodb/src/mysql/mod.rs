//! InnoDB's redo log as MySQL 8.4 and 9.7 write it. It has only the layout of pages in common with MariaDB's.
//!
//! Reading order: [`log`] (records, and the files that hold them), [`page`] (what a record does to a page),
//! [`Unlogged`] (the page writes that have no redo), [`Counters`] (the values that exist only in redo), and [`body`]
//! (how a volume stores a mini-transaction).

pub mod body;
mod counters;
pub mod log;
pub mod page;
mod unlogged;

pub use counters::Counters;
pub use unlogged::Unlogged;
