//! The LD_PRELOAD library for MariaDB and MySQL. The numbered rules (M1 and on) are in the README of the `mysql` crate.
//!
//! In a process that the daemon did not start, and outside the data directory, every call passes through.
//!
//! Reading order: `support`, `shim` (the process's state), `dialect` (what differs between the servers), `stream` (events and
//! durability), `log` (InnoDB's redo), `requests` (to the daemon), `space`, `cache` and `pages` (tablespace files), `checked` (the
//! other files), `inspection` and `admin_socket` (the daemon's requests), `paths` and `descriptors` (what a call refers to),
//! `host_status`, `peers` and `drain` (a replica's clients), `server`, `aurora` and `sessions` (inside MariaDB), `mysql` (inside MySQL), `handoff` (a router's clients), and then the
//! exported names: `names`, `io`, `lengths`, `temporary`, `clients` and `rare_calls`.

#![expect(unsafe_code, reason = "exports of the C library's names, with its signatures")]

mod admin_socket;
mod aurora;
mod cache;
mod checked;
mod clients;
mod descriptors;
mod dialect;
mod drain;
mod handoff;
mod host_status;
mod inspection;
mod io;
mod lengths;
mod log;
mod missing;
mod mysql;
mod names;
mod pages;
mod paths;
mod peers;
mod rare_calls;
mod requests;
mod server;
mod sessions;
mod shim;
mod space;
mod stream;
mod support;
mod temporary;
