//! Appending: the [`log`], its [`limits`], the pace of bulk writes, and the detection of [`slow_nodes`].

pub mod limits;
pub mod log;
mod pace;
pub mod slow_nodes;
