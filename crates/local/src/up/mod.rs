//! `dev up`. [`run`] goes through the steps, [`ready`] waits between them, and each other file applies some of the
//! [`options`].

mod agent;
mod api;
mod backup;
mod cluster;
mod free_space;
mod locale;
mod master_key;
mod merge;
pub(crate) mod options;
mod ready;
mod regions;
pub(crate) mod run;
mod tls;
