//! Work that yields to reads and appends, one unit at a time for each segment.
//!
//! Reading order: [`backlog`], `merge`, `flush`, `retention` and `spares` (the log's files), `scheduler`.

pub(crate) mod backlog;
mod flush;
mod merge;
mod retention;
mod scheduler;
mod spares;
