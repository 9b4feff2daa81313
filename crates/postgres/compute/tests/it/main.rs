//! Integration tests of the daemon: the page cache, volume recovery, and the splitting and shipping of WAL.

mod cache;
mod recover;
mod router;
mod shipping;
