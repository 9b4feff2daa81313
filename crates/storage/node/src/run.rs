//! The `sixfold node` process: the engines, the real disk, signals.

use std::fs::File;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::thread;

use anyhow::Context as _;
use env::RealDisk;
use registry::Client;
use signal_hook::consts::{SIGINT, SIGTERM};
use signal_hook::iterator::Signals;

use crate::config::NodeConfig;
use crate::engines::ByKey;
use crate::heartbeat::report_failure;
use crate::node::{Node, Stopper};

/// Runs a node until SIGTERM or SIGINT.
///
/// # Errors
/// When it cannot start, or must end because its disk failed (it no longer acknowledges then).
pub fn run(config: &NodeConfig) -> anyhow::Result<()> {
    run_with(config, |_| Ok(()))
}

/// The same; `beside` starts whatever else runs in the node's process, once the node serves.
///
/// # Errors
/// Those of [`run`] and of `beside`.
pub fn run_with(
    config: &NodeConfig,
    beside: impl FnOnce(&Node) -> anyhow::Result<()>,
) -> anyhow::Result<()> {
    telemetry::init_logging("node", config.name.as_str())?;
    telemetry::stop_on_panic();
    telemetry::raise_open_files();
    serve(config, beside).inspect_err(|error| {
        report_failure(&Client::new(&config.control), config.name, format!("{error:#}"));
    })
}

fn serve(
    config: &NodeConfig,
    beside: impl FnOnce(&Node) -> anyhow::Result<()>,
) -> anyhow::Result<()> {
    let _lock = lock(&config.data_dir)?;
    #[cfg(target_env = "gnu")]
    crate::allocator::keep_within(config.store.memory_bytes())
        .context("cannot start the memory thread")?;
    let mut signals = Signals::new([SIGTERM, SIGINT]).context("cannot handle signals")?;
    let order = Arc::new(StopOrder::default());
    let ordered = Arc::clone(&order);
    thread::Builder::new()
        .name("signals".to_owned())
        .spawn(move || signals.forever().for_each(|signal| ordered.give(signal)))
        .context("cannot start the signals thread")?;
    let stopping = || order.given.load(Ordering::Acquire);
    let started = Node::start_unless(config, Arc::new(RealDisk), Arc::new(ByKey), &stopping);
    match started {
        Ok(node) => {
            order.hand_to(node.stopper());
            beside(&node)?;
            node.wait()
        }
        Err(_) if stopping() => Ok(()),
        Err(error) => Err(error),
    }
}

/// One node a directory: two would write into the same log, each over what the other has acknowledged.
fn lock(dir: &Path) -> anyhow::Result<File> {
    let name = dir.display();
    let created = durable::create_dir_all(dir).map_err(std::io::Error::from);
    let directory = created.and_then(|()| File::open(dir));
    let directory = directory.with_context(|| format!("cannot open {name}"))?;
    directory.try_lock().with_context(|| {
        format!("cannot lock {name}: another node may be running on it; stop that one first")
    })?;
    Ok(directory)
}

/// A signal's order to stop, which may come before there is a node to be stopped.
#[derive(Default)]
struct StopOrder {
    given: AtomicBool,
    to: Mutex<Option<Stopper>>,
}

impl StopOrder {
    fn give(&self, signal: i32) {
        tracing::info!(signal, "stopping");
        let to = env::lock(&self.to);
        self.given.store(true, Ordering::Release);
        to.iter().for_each(Stopper::stop);
    }

    fn hand_to(&self, stopper: Stopper) {
        let mut to = env::lock(&self.to);
        if self.given.load(Ordering::Acquire) {
            stopper.stop();
        }
        *to = Some(stopper);
    }
}
