//! Harness of the end-to-end tests: a real cluster of real processes on this machine, driven through
//! an operator's commands, and clients that remember which commits were acknowledged.
//!
//! A test starts a [`cluster`], runs [`workloads`], injects [`faults`] and ends with [`checks`].
//! [`history`] checks isolation levels; [`suites`] runs PostgreSQL's own tests. [`installed`] skips a test
//! that lacks a program.

pub mod checks;
pub mod cluster;
pub mod faults;
pub mod history;
pub mod installed;
pub mod suites;
pub mod workloads;

pub use checks::{following, hard, metrics, resident, whole};
pub use cluster::{aged, deployment, etcd, hosts, instance, shared, stock};
pub use faults::{
    clocks, failing, hold, moments, namespaces, network, node_disk, small_disk, waiting,
};
pub use workloads::{ledger, tools};

pub use clocks::Clocks;
pub use cluster::pgbouncer::{PgBouncer, pgbouncers};
pub use cluster::{Cluster, Options, rounds};
pub use deployment::Deployment;
pub use etcd::Etcd;
pub use hosts::Hosts;
pub use instance::Instance;
pub use ledger::Ledger;
pub use moments::Moments;
pub use namespaces::Namespaces;
pub use network::Network;
pub use node_disk::NodeDisk;
pub use shared::Shared;
pub use small_disk::SmallDisk;
pub use stock::Stock;
