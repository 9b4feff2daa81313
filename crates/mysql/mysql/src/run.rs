//! The daemon, as an edition of `daemon::lifecycle`.

use std::sync::{Arc, Mutex};
use std::time::Instant;

use anyhow::Context as _;
use daemon::lifecycle::{self, Edition};
use daemon::role::{Candidate, End};
use daemon::signals::{self, asked_to_stop};
use daemon::{ComputeConfig, DaemonMetrics, fitness, replay_lag};
use registry::{Client, VolumeInfo, WithEngine};
use telemetry::Metrics;
use types::VolumeId;

use crate::catalog::lock;
use crate::host::{AuditCounters, Host, Options, SERVED, served_volume};
use crate::needs::ServerProbe;
use crate::relay::Relay;
use crate::settings::Settings;
use crate::{layout, programs, replica, sessions, status, writer};

struct Daemon<'a> {
    host: Host<'a>,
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
    options.account.check_for(options.programs.series())?;
    let _lock = daemon::directory::lock(&config.dir)?;
    let metrics = Metrics::new("compute", config.name.as_str());
    let shared = Arc::default();
    let routes = sessions::start(&config.dir, &metrics, Arc::clone(&shared))?;
    let http = telemetry::serve_http_with(&config.http, &metrics, routes, &[insight::CPU_RULE])?;
    let control = Client::new(&config.control);
    daemon::directory::make_directory(&config.dir.join(layout::RUN))?;
    status::start(&config.dir, config.name, control.clone(), Arc::clone(&shared))
        .context("cannot listen in the instance's run folder")?;
    let relay =
        Relay { dir: config.dir.clone(), control: control.clone(), shared: Arc::clone(&shared) };
    let host = Host {
        config,
        account: &options.account,
        programs: options.programs.clone(),
        settings: Settings::new(options.programs.dialect(), &config.settings)?,
        control,
        http: http.address().to_string(),
        relay: config.reached(daemon::relay::listen(&config.relay, relay)?),
        metrics: DaemonMetrics::new(&metrics),
        lag: replay_lag(&metrics),
        audit: AuditCounters::new(&metrics),
        stats: Arc::default(),
        shared,
        repair: Mutex::default(),
        servers_started: 0.into(),
    };
    match lifecycle::run(&mut Daemon { host }, begun) {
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
        let (ours, dir) = (self.host.programs.engine(), &self.host.config.dir);
        let WithEngine { volume, engine } = lifecycle::look_up(&self.host, &ours)?;
        if engine.name == ours.name && engine != ours {
            let found = programs::of_series(&engine.version);
            self.host.programs =
                found.with_context(|| format!("volume {} holds {engine}", volume.name))?;
        }
        let dialect = self.host.programs.dialect();
        self.host.settings = Settings::new(dialect, &self.host.config.settings)?;
        *lock(&self.host.shared.flavor) = dialect.flavor;
        self.host.repair = Mutex::default();
        self.host
            .programs
            .engine()
            .check_volume(&volume.name, &engine)
            .map_err(anyhow::Error::msg)?;
        // Not again: the disk may be full until the old data directory is deleted.
        if served_volume(dir) != Some(volume.id) {
            durable::replace(&dir.join(SERVED), volume.id.to_string())?;
        }
        let probe = ServerProbe::new(dir, self.host.programs.clone());
        fitness::start((&self.host.control, self.host.config.name.as_str()), volume.id, probe)
            .context("cannot start a thread")?;
        Ok(volume)
    }

    fn write(&self, volume: &VolumeInfo, begun: Instant) -> anyhow::Result<End> {
        self.host.programs.check_again()?;
        let end = writer::run(&self.host, volume, begun);
        *lock(&self.host.shared.replica_password) = None;
        end
    }

    fn follow(&self, volume: VolumeId) -> anyhow::Result<End> {
        replica::run(&self.host, volume)
    }
}
