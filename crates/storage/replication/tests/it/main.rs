//! Tests of replication without a cluster.

mod backlog;
mod messages;
mod simulation;
#[expect(dead_code, reason = "backup's tests use more of it")]
#[path = "../../../backup/tests/it/stores.rs"]
mod stores;
#[expect(dead_code, reason = "backup's tests use more of it")]
#[path = "../../../backup/tests/it/world/mod.rs"]
mod world;
