//! Clients that load a cluster: a ledger of acknowledged commits, and PostgreSQL's own programs.

pub mod ledger;
pub mod tools;
