//! `sixfold dev serve`: one more instance in a running development cluster, on another volume.

use std::net::TcpListener;
use std::time::{Duration, Instant};

use anyhow::{Context as _, bail, ensure};
use registry::Client;
use system::say;

use crate::directory::layout::Layout;
use crate::directory::names::MAIN_VOLUME;
use crate::directory::saved::Served;
use crate::members::member::{self, log_tail};
use crate::supervisor::request::{Request, ask};

/// Longest wait for the instance.
const READY_WITHIN: Duration = Duration::from_secs(300);
const POLL_EVERY: Duration = Duration::from_millis(50);
const REPORT_EVERY: Duration = Duration::from_secs(5);

/// An instance on another volume that accepts connections.
#[derive(Debug)]
#[non_exhaustive]
pub struct Serving {
    /// Its name.
    pub instance: String,
    /// Where its administrator connects.
    pub url: String,
}

/// Refuses the cluster's own volume, which is always served.
pub fn check_servable(layout: &Layout, volume: &str) -> anyhow::Result<()> {
    let endpoint = layout.require()?.endpoint();
    ensure!(volume != MAIN_VOLUME, "`dev up` serves volume {volume}, on {endpoint}");
    Ok(())
}

/// Stops a volume's instance and deletes its cache; returns its name.
pub fn stop_serving(layout: &Layout, volume: &str) -> anyhow::Result<String> {
    let known = layout.require()?.served.into_iter().find(|(_, served)| served.volume == volume);
    let (name, _) = known.with_context(|| format!("volume {volume} is not being served"))?;
    ask(layout, &Request::Remove(name)).map(|(name, _)| name)
}

/// Starts an instance on a volume and waits until it accepts connections. See also [`check_servable`].
pub fn serve(layout: &Layout, volume: &str, port: u16) -> anyhow::Result<Serving> {
    let saved = layout.require()?;
    if let Some(Served { port, .. }) = saved.served.values().find(|served| served.volume == volume)
    {
        bail!("volume {volume} is already served on port {port}; stop that with --stop");
    }
    let found = Client::new(saved.control()).volume_named(volume)?;
    let found = found
        .with_context(|| format!("volume {volume} does not exist; see `sixfold volume list`"))?;
    let instead = "restore it under another name, or undo the rewind";
    ensure!(
        !registry::is_set_aside(volume),
        "volume {volume} was set aside by a rewind; {instead}"
    );
    TcpListener::bind(("127.0.0.1", port))
        .with_context(|| format!("cannot listen on port {port}; choose another --port"))?;
    // Always the same name for a volume, so that the instance knows itself as the last writer.
    let name = format!("serve-{:08x}", found.id.0 >> 96);
    let engine =
        admin::engines::of(&Client::new(saved.control()).volume_with_engine(found.id)?.engine);
    ask(layout, &Request::Serve(name.clone(), Served { volume: volume.to_owned(), port, engine }))?;
    if let Err(error) = wait_until_ready(layout, &name, port) {
        ask(layout, &Request::Remove(name))?;
        return Err(error);
    }
    let url = engine.url_of(&saved.instance(&name), &format!("127.0.0.1:{port}"));
    Ok(Serving { instance: name, url })
}

fn wait_until_ready(layout: &Layout, name: &str, port: u16) -> anyhow::Result<()> {
    let saved = layout.require()?;
    let (member, control) = (member::find(&saved, name)?, Client::new(saved.control()));
    let (begun, log) = (Instant::now(), layout.log(name));
    let mut told = begun;
    loop {
        let is_ready = control.status_in_brief()?.instances.iter().any(|instance| {
            let beat = &instance.heartbeat;
            beat.name == name && beat.state == "ready"
        });
        if is_ready && std::net::TcpStream::connect(("127.0.0.1", port)).is_ok() {
            return Ok(());
        }
        if member.process(layout).is_none() || begun.elapsed() > READY_WITHIN {
            let tail = log_tail(&log, 15);
            bail!("the instance did not start; last lines of {}:\n{tail}", log.display());
        }
        if told.elapsed() >= REPORT_EVERY {
            say(&format!("still waiting for the instance ({} s)", begun.elapsed().as_secs()));
            told = Instant::now();
        }
        std::thread::sleep(POLL_EVERY);
    }
}
