//! Integration tests of storage nodes, over loopback.

mod cluster;
mod common;
mod disks;
mod limits;
mod pacing;
mod scan_holds;
