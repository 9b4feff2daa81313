//! Segment copy: a node rebuilds a segment from a peer's page files.
//!
//! Reading order: `export` (the source), `install` (the target), `changes` (what a target with older files needs).

mod changes;
mod export;
mod install;

pub use export::Export;
pub use install::{Hold, Install, Want};
