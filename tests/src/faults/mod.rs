//! Faults that tests inject: in clocks, disks, threads and the network.

pub mod clocks;
pub mod failing;
pub mod hold;
pub mod moments;
pub mod namespaces;
pub mod network;
pub mod node_disk;
pub mod small_disk;
pub mod waiting;
pub mod wan;
