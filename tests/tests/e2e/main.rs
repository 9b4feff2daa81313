//! End-to-end tests: the real binary and real PostgreSQL. One module a subject; see `docs/internals/testing.md`.
//!
//! `make test` compiles only the journeys. Every other test, or its module, has `#[cfg(feature = "suites")]`.
#![cfg_attr(
    not(feature = "suites"),
    allow(dead_code, unused_imports, reason = "the suites use them")
)]

mod access;
mod agent;
#[cfg(feature = "suites")]
mod archivers;
mod audit;
mod backup;
#[cfg(feature = "suites")]
mod backup_losses;
#[cfg(feature = "suites")]
mod backup_names;
#[cfg(feature = "suites")]
mod backups;
#[cfg(feature = "suites")]
mod behind;
#[cfg(feature = "suites")]
mod buckets;
mod cache_damage;
#[cfg(feature = "suites")]
mod client_address;
mod clients;
#[cfg(feature = "suites")]
mod clocks;
mod clones;
mod cold_pages;
mod commits;
#[cfg(feature = "suites")]
mod conflicts;
mod control_plane;
mod control_recovery;
#[cfg(feature = "suites")]
mod copies;
mod corruption;
mod crashes;
mod declarations;
mod dns;
mod encryption;
#[cfg(feature = "suites")]
mod etcd_faults;
mod failover;
mod fencing;
#[cfg(feature = "suites")]
mod fleet;
mod forwarding;
#[cfg(feature = "suites")]
mod free_space;
mod functions;
#[cfg(feature = "suites")]
mod generic_wal;
mod global;
#[cfg(feature = "suites")]
mod grey;
#[cfg(feature = "suites")]
mod groups;
#[cfg(feature = "suites")]
mod hard_catalog;
#[cfg(feature = "suites")]
mod hard_decoding;
#[cfg(feature = "suites")]
mod hard_indexes;
#[cfg(feature = "suites")]
mod hard_pages;
#[cfg(feature = "suites")]
mod hard_transactions;
#[cfg(feature = "suites")]
mod hard_values;
#[cfg(feature = "suites")]
mod hard_wal;
#[cfg(feature = "suites")]
mod hard_wraparound;
#[cfg(feature = "suites")]
mod health;
mod history;
mod holes;
#[cfg(feature = "suites")]
mod hosts;
#[cfg(feature = "suites")]
mod input;
mod insight;
#[cfg(feature = "suites")]
mod install;
mod installation;
mod kubernetes;
#[cfg(feature = "suites")]
mod large;
#[cfg(feature = "suites")]
mod lazy_restores;
mod lifecycle;
mod limited_keys;
mod manual;
mod members;
mod memory_cache;
mod migrate;
mod moves;
mod mysql;
#[cfg(feature = "suites")]
mod node_addresses;
mod nodes;
mod operations;
#[cfg(feature = "suites")]
mod pacing;
#[cfg(feature = "suites")]
mod placement;
mod pooler;
#[cfg(feature = "suites")]
mod power;
mod prewarm;
mod rds_api;
mod refusals;
#[cfg(feature = "suites")]
mod replicas;
#[cfg(feature = "suites")]
mod reports;
#[cfg(feature = "suites")]
mod restart;
mod restore_all;
mod restored_pages;
mod rewind;
mod router;
#[cfg(feature = "suites")]
mod secrets;
mod security;
mod settings;
#[cfg(feature = "suites")]
mod shared_files;
mod slots;
#[cfg(feature = "suites")]
mod small_cache;
#[cfg(feature = "suites")]
mod standby;
#[cfg(feature = "suites")]
mod status;
#[cfg(feature = "suites")]
mod supervision;
#[cfg(feature = "suites")]
mod systemd;
mod tour;
#[cfg(feature = "suites")]
mod unbuildable_pages;
mod upgrade;
mod verify_volume;
mod versions;
mod volume_client;
#[cfg(feature = "suites")]
mod volumes;
