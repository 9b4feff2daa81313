//! `sixfold dev serve`: one more instance in a running development cluster, on another volume.

use std::net::TcpListener;
use std::time::{Duration, Instant};

use anyhow::{Context as _, bail, ensure};
use registry::Client;
use serde_json::json;

use super::args::ServeArgs;
use super::layout::{Layout, MAIN_VOLUME, Served};
use super::member::{self, log_tail};
use super::request::{Request, ask};
use crate::output::{print_result, say};

/// Longest wait for the instance.
const READY_WITHIN: Duration = Duration::from_secs(300);
const POLL_EVERY: Duration = Duration::from_millis(50);
const REPORT_EVERY: Duration = Duration::from_secs(5);

/// Starts the instance and waits until it accepts connections, or stops it.
pub(super) fn run(args: &ServeArgs) -> anyhow::Result<()> {
    let (layout, volume) = (Layout::new(&args.dir.dir)?, &args.volume);
    let saved = layout.require()?;
    ensure!(volume != MAIN_VOLUME, "`dev up` serves volume {volume}, on {}", saved.endpoint());
    let known = saved.served.iter().find(|(_, served)| served.volume == *volume);
    let Some(port) = args.port else {
        let (name, _) = known.with_context(|| format!("volume {volume} is not being served"))?;
        ask(&layout, &Request::Remove(name.clone()))?;
        return print_result(&match args.json {
            true => format!("{:#}", json!({ "volume": volume, "stopped": name })),
            false => format!("stopped serving {volume}"),
        });
    };
    let name = start(&layout, volume, port)?;
    let engine = layout.require()?.served.get(&name).map(|served| served.engine);
    let url = engine.unwrap_or(saved.engine).url(&format!("127.0.0.1:{port}"));
    print_result(&match args.json {
        true => format!("{:#}", json!({ "volume": volume, "instance": name, "url": url })),
        false => format!("ready: {url}"),
    })
}

/// Starts an instance on a volume and waits until it accepts connections; returns its name.
pub(crate) fn start(layout: &Layout, volume: &str, port: u16) -> anyhow::Result<String> {
    let saved = layout.require()?;
    if let Some(Served { port, .. }) = saved.served.values().find(|served| served.volume == volume)
    {
        bail!("volume {volume} is already served on port {port}; stop that with --stop");
    }
    let found = Client::new(saved.control()).volumes()?.into_iter().find(|of| of.name == volume);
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
    Ok(name)
}

fn wait_until_ready(layout: &Layout, name: &str, port: u16) -> anyhow::Result<()> {
    let saved = layout.require()?;
    let (member, control) = (member::find(&saved, name)?, Client::new(saved.control()));
    let (begun, log) = (Instant::now(), layout.log(name));
    let mut told = begun;
    loop {
        let is_ready = control.status()?.instances.iter().any(|instance| {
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
