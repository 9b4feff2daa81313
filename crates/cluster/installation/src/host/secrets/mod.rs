//! An installation's backup settings and master key. They are in the join file and in files on every host, and never in
//! the control store.
//!
//! Reading order: [`values`], [`backup_options`] and [`key_source`] (where they come from), [`files`] (where a host keeps
//! them), [`config`] (edits of a service's configuration), [`task`] (work with them, as the services' user).

pub(crate) mod backup_options;
mod config;
pub(crate) mod files;
pub(crate) mod key_source;
pub(crate) mod task;
pub(crate) mod values;
