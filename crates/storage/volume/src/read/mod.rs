//! Reading: [`pages`] by key, a [`scan`] of a key range, and records of the [`log`], recent or [`held`]. A reader that is not the
//! writer learns which members to ask from [`completeness`].

pub mod completeness;
mod hedging;
pub mod held;
pub mod log;
pub mod pages;
mod pool;
pub mod scan;
