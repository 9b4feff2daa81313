//! Adds and removes read replicas while a development cluster runs.

use anyhow::{Context as _, bail};
use registry::Client;

use super::start::wait_until_ready;
use crate::directory::layout::Layout;
use crate::supervisor::request::{Request, ask};

/// Adds a replica of this name, or of the first unused one. Returns a line that says so.
pub fn add_replica(layout: &Layout, name: Option<String>, waits: bool) -> anyhow::Result<String> {
    layout.require()?;
    let (name, pid) = ask(layout, &Request::Add(name))?;
    if waits {
        wait_until_ready(layout, &name)?;
    }
    let port = layout.require()?.instance_port(&name);
    Ok(format!("added {name} (process {}) on port {port}", pid.unwrap_or(0)))
}

/// Stops a replica and deletes its cache.
pub fn remove_replica(layout: &Layout, name: &str) -> anyhow::Result<()> {
    check_it_only_reads(layout.require()?.control(), name)?;
    ask(layout, &Request::Remove(name.to_owned())).map(drop)
}

/// A replica that has taken over is no replica now: its clients are not to lose it by this.
fn check_it_only_reads(control: &str, name: &str) -> anyhow::Result<()> {
    let volumes = Client::new(control).volumes();
    let volumes = volumes.with_context(|| format!("cannot check whether {name} is the writer"))?;
    let written = volumes.iter().find(|volume| volume.writer.as_deref() == Some(name));
    written.map_or(Ok(()), |volume| {
        bail!(
            "{name} is the writer of volume {}; promote another instance first with `sixfold failover`",
            volume.name
        )
    })
}
