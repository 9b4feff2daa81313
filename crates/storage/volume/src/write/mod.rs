//! Appending: the [`log`], its [`limits`], and the detection of [`slow_nodes`].

pub mod limits;
pub mod log;
pub mod slow_nodes;
