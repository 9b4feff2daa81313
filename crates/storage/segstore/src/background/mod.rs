//! Work that yields to reads and appends, one unit at a time.
//!
//! Reading order: [`backlog`], `flush`, `retention` and `spares` (the log's files), `merge`, `scheduler`.

pub(crate) mod backlog;
mod flush;
mod merge;
mod retention;
mod scheduler;
mod spares;
