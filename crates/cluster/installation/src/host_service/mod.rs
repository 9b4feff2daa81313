//! The host service: the one root process of a host that administrators' commands can ask to look at the host, change
//! its files and restart its services. It is on no data path, and keeps no state of its own.
//!
//! Reading order: `server`, `context`, `inspect` (the report), `renewal`; each other file has the routes of one subject.

mod certificates;
mod context;
mod domain;
mod inspect;
mod renewal;
mod secrets;
mod server;

pub use server::run_host_service;
