//! Clients that load a cluster: a ledger of acknowledged commits, and the servers' own programs.

pub mod ledger;
pub mod mysql_client;
pub mod tools;
