//! Code that the daemon runs inside the server, so that supervision needs no SQL session (rules L15, L16).
//!
//! Reading order: [`abi`] (PostgreSQL's functions and structures), [`process`] (the background worker),
//! [`checks`], [`commands`], [`locks`], [`buffers`] (prewarming), [`sample`] (insight), [`rds`] (RDS's parameters) and [`login`].

mod abi;
mod buffers;
mod checks;
mod commands;
mod locks;
mod login;
mod process;
mod rds;
mod sample;

pub use abi::{Address, BackgroundWorker, Port, Tuple, server, symbol};
pub use locks::{CONSTANTS, each_maintained_relation, replay_waits_for_a_reader};
pub use process::{keep_library_open, register};
