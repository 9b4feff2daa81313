//! The control plane's decisions. Pure: the records and a request in, the changes and the answer out (rule C2).
//! The caller stores the changes before it answers or acts on them.
//!
//! Reading order: [`registration`] (nodes), [`volumes`], [`groups`], [`placement`], `families` (clones),
//! [`engines`], [`views`] (answers),
//! [`replace`] (members), [`dependency`], [`holds`], [`fitness`], [`failover`], [`replicas`], [`endpoints`], [`idle_repair`], [`rewind`], [`names`], [`staleness`].

mod actions;
pub(crate) mod backup;
mod backup_mail;
pub(crate) mod balance;
pub(crate) mod clusters;
pub(crate) mod dependency;
pub(crate) mod differences;
pub(crate) mod documents;
pub(crate) mod encryption;
pub(crate) mod endpoints;
pub(crate) mod engines;
pub(crate) mod failover;
mod families;
pub(crate) mod fitness;
pub(crate) mod global;
pub(crate) mod groups;
pub(crate) mod holds;
pub(crate) mod idle_repair;
mod instance_names;
pub(crate) mod low_water;
pub(crate) mod names;
mod placement;
pub(crate) mod pool;
pub(crate) mod registration;
pub(crate) mod releases;
pub(crate) mod replace;
pub(crate) mod replicas;
pub(crate) mod rewind;
pub mod roles;
pub(crate) mod seed;
pub(crate) mod staleness;
pub(crate) mod stalls;
mod standbys;
pub(crate) mod uploads;
pub(crate) mod views;
pub(crate) mod volumes;
