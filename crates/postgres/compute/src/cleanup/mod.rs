//! What a writer puts right in the background after a crash or a promotion, through a worker in the server (`shim` L152).
//!
//! Reading order: [`session`], [`orphans`], [`free_space`], [`thread`].

mod free_space;
mod orphans;
mod session;
mod thread;

pub(crate) use thread::Cleanup;
