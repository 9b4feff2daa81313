//! Appending: the [`log`], its [`limits`], the low-water mark, the pace of bulk writes, and the detection of [`slow_nodes`].

pub mod limits;
pub mod log;
mod low_water;
mod pace;
pub mod slow_nodes;
