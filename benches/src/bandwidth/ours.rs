//! Sixfold on two hosts: the writer on one, the nodes and the control plane on the other. Like stock's standbys, they
//! use no TLS.

use std::path::Path;
use std::process::Child;
use std::time::Instant;

use anyhow::Result;

use super::hosts::{Hosts, STORAGE_HOST};
use crate::sixfold::{free_port_pair, open_to_everyone};
use crate::storage::nodes::Nodes;
use crate::system::until_it_works;

/// Stopped when dropped.
pub(super) struct Ours {
    pub port: u16,
    pub writer: Child,
    _nodes: Nodes,
}

impl Ours {
    pub fn up(hosts: &Hosts, binary: Option<&Path>) -> Result<Ours> {
        let nodes = hosts.on_storage_host(|| Nodes::at(STORAGE_HOST, binary))?;
        open_to_everyone(nodes.dir())?;
        let rules = nodes.dir().join("pg_hba.conf");
        std::fs::write(&rules, "local all all trust\nhost all all 127.0.0.1/32 trust\n")?;
        let port = free_port_pair()?;
        let writer = nodes
            .command("writer", &["compute", "--name", "writer", "--port", &port.to_string()])?
            .args(["--control", nodes.control_address()])
            .args(["--set", "shared_buffers=1GB", "--set", "max_wal_size=8GB", "--hba"])
            .arg(rules)
            .spawn()?;
        let ours = Ours { port, writer, _nodes: nodes };
        until_it_works(port, "select 1", Instant::now())?;
        Ok(ours)
    }
}

impl Drop for Ours {
    fn drop(&mut self) {
        // SAFETY: kill(2) touches no memory of ours.
        unsafe { libc::kill(self.writer.id().cast_signed(), libc::SIGTERM) };
        if let Err(error) = self.writer.wait() {
            eprintln!("stopping the writer: {error}");
        }
    }
}
