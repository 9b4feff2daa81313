//! MariaDB's daemon, as an edition of `daemon::lifecycle`.

use std::fs;
use std::sync::Arc;
use std::time::Instant;

use anyhow::Context as _;
use daemon::lifecycle::{self, Edition};
use daemon::role::{Candidate, End};
use daemon::signals::{self, asked_to_stop};
use daemon::{ComputeConfig, DaemonMetrics, replay_lag};
use registry::{Client, VolumeInfo, WithEngine};
use telemetry::Metrics;
use types::VolumeId;

use crate::host::{Host, Options, SERVED, served_volume};
use crate::relay::{Relay, Tunnel};
use crate::settings::Settings;
use crate::{replica, writer};

struct Daemon<'a> {
    host: Host<'a>,
    tunnel: Tunnel,
}

/// Runs the daemon until it is asked to stop (SIGTERM, SIGINT) or cannot go on. Call it on the main thread: the server
/// dies with the thread that started it.
///
/// # Errors
/// Why it ended, when it was not asked to.
pub fn run(config: &ComputeConfig, options: &Options) -> anyhow::Result<()> {
    let begun = Instant::now();
    signals::install();
    telemetry::raise_open_files();
    options.account.check()?;
    let _lock = daemon::directory::lock(&config.dir)?;
    let metrics = Metrics::new("compute", config.name.as_str());
    let http = telemetry::serve_http(&config.http, &metrics, axum::Router::new())?;
    let control = Client::new(&config.control);
    let relay = Relay { dir: config.dir.clone(), control: control.clone() };
    let host = Host {
        config,
        options,
        settings: Settings::new(&config.settings)?,
        control,
        http: http.address().to_string(),
        relay: config.reached(daemon::relay::listen(&config.relay, relay)?),
        metrics: DaemonMetrics::new(&metrics),
        lag: replay_lag(&metrics),
        stats: Arc::default(),
    };
    let tunnel = Tunnel::start().context("cannot listen on 127.0.0.1")?;
    match lifecycle::run(&mut Daemon { host, tunnel }, begun) {
        Err(error) if asked_to_stop() => {
            tracing::info!(interrupted = format!("{error:#}"), "stopped");
            Ok(())
        }
        ended => ended,
    }
}

impl Edition for Daemon<'_> {
    fn host(&self) -> &impl Candidate {
        &self.host
    }

    fn last_volume(&self) -> Option<VolumeId> {
        served_volume(&self.host.config.dir)
    }

    fn find_volume(&mut self) -> anyhow::Result<VolumeInfo> {
        let (ours, dir) = (crate::engine(), &self.host.config.dir);
        let WithEngine { volume, engine } = lifecycle::look_up(&self.host, &ours)?;
        ours.check_volume(&volume.name, &engine).map_err(anyhow::Error::msg)?;
        // Not again: the disk may be full until the old data directory is deleted.
        if served_volume(dir) != Some(volume.id) {
            fs::write(dir.join(SERVED), volume.id.to_string())
                .with_context(|| format!("cannot write to {}", dir.display()))?;
        }
        Ok(volume)
    }

    fn write(&self, volume: &VolumeInfo, begun: Instant) -> anyhow::Result<End> {
        self.host.options.programs.check_again()?;
        writer::run(&self.host, volume, begun)
    }

    fn follow(&self, volume: VolumeId) -> anyhow::Result<End> {
        replica::run(&self.host, volume, &self.tunnel)
    }
}
