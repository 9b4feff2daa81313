//! Integration tests of the daemon: the page cache, volume recovery and the splitting of WAL.

mod cache;
mod recover;
mod router;
