//! The primary region's side: reads a volume from its storage nodes and serves it to each secondary.
//!
//! Reading order: [`feed`] (the durable records, in order), [`backlog`] (those that a secondary has not confirmed),
//! `hold` (the thread that fills it), [`stamps`] (what is known to be older than what), `serve` (connections).

pub mod backlog;
pub mod feed;
mod hold;
mod serve;
pub mod stamps;

pub(crate) use serve::{Source, Surroundings, serve};
