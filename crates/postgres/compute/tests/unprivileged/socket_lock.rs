//! The lock file of the server's socket, which outlives a killed server.

use std::process::Command;
use std::time::Duration;

use compute::supervise::Server;
use registry::InstanceRole;

use crate::common::leave_root;
use crate::relay::server;

#[test]
fn a_lock_whose_pid_is_a_zombie_does_not_keep_the_server_from_starting() {
    leave_root();
    let instance = tempfile::tempdir().expect("a directory");
    let (mut first, config) = server(instance.path());
    let lock = config.socket().with_added_extension("lock");
    let text = std::fs::read_to_string(&lock).expect("a lock");
    first.stop_fast().expect("signalled");
    assert!(first.ended_within(Duration::from_secs(60)), "it stops");
    let mut zombie = Command::new("true").spawn().expect("runs");
    let (_, rest) = text.split_once('\n').expect("a pid");
    std::fs::write(&lock, format!("{}\n{rest}", zombie.id())).expect("written");

    let mut second = Server::start(&config, InstanceRole::Writer).expect("starts");
    second.wait_ready(Duration::from_secs(60), &mut |_| Ok(())).expect("ready");
    second.stop_fast().expect("signalled");
    assert!(second.ended_within(Duration::from_secs(60)), "it stops");
    zombie.wait().expect("reaped");
}
