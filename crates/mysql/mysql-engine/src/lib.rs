//! MariaDB behind the engine interface.
//!
//! `interface` implements the trait, and leaves anything longer to `programs`, `managed`, `check_table` and `verify`.

mod check_table;
mod interface;
mod managed;
mod programs;
mod verify;

pub use interface::Mariadb;
