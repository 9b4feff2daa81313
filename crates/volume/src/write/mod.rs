//! Appending: the [`log`] and its [`limits`], the writer's [`lease`], and the detection of [`slow_nodes`].

pub mod lease;
pub mod limits;
pub mod log;
pub mod slow_nodes;
