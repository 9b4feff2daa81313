//! The daemon's life: one role after another, as the control plane decides.

use std::fs;
use std::sync::Arc;

use anyhow::{Context as _, bail};
use compute::ComputeConfig;
use compute::daemon::metrics::DriverMetrics;
use compute::daemon::rewind;
use compute::daemon::role::{self, Duty, End};
use compute::daemon::signals::{self, asked_to_stop};
use registry::{Client, InstanceRole, ProblemCode, VolumeInfo};
use telemetry::Metrics;
use volume::{find_volume_for, patiently};

use crate::host::{Host, Options};
use crate::settings::Settings;
use crate::{replica, writer};

/// Holds the id of the volume that the instance has served.
const SERVED: &str = "volume";

/// Runs the daemon until it is asked to stop (SIGTERM, SIGINT) or cannot go on. Call it on the main thread: the server
/// dies with the thread that started it.
///
/// # Errors
/// Why it ended, when it was not asked to.
pub fn run(config: &ComputeConfig, options: &Options) -> anyhow::Result<()> {
    signals::install();
    telemetry::raise_open_files();
    options.account.check()?;
    let _lock = compute::run::lock(&config.dir)?;
    let metrics = Metrics::new("compute", config.name.as_str());
    let http = telemetry::serve_http(&config.http, &metrics, axum::Router::new())?;
    let lag = "Time from a commit on the writer until it is visible on this replica; -1 if unknown";
    let host = Host {
        config,
        options,
        settings: Settings::new(&config.settings)?,
        control: Client::new(&config.control),
        http: http.address().to_string(),
        metrics: DriverMetrics::new(&metrics),
        lag: metrics.gauge("replay_lag_milliseconds", lag),
        stats: Arc::default(),
    };
    rewind::check_in_use(&config.volume)?;
    check_not_deleted(&host)?;
    loop {
        let volume = find_volume(&host)?;
        fs::write(config.dir.join(SERVED), volume.id.to_string())
            .with_context(|| format!("cannot write to {}", config.dir.display()))?;
        match serve(&host, &volume) {
            Err(error) if asked_to_stop() => {
                tracing::info!(interrupted = format!("{error:#}"), "stopped");
                return Ok(());
            }
            Err(error) if rewind::is_cause(&error, &host.control, volume.id) => {
                tracing::warn!("the volume was rewound; discarding the cache");
            }
            ended => return ended,
        }
    }
}

fn serve(host: &Host<'_>, volume: &VolumeInfo) -> anyhow::Result<()> {
    let mut duty = begin(host, volume)?;
    loop {
        let ended = match &duty {
            Duty::Write(volume) => writer::run(host, volume),
            Duty::Follow => replica::run(host, volume.id),
        };
        duty = match ended {
            Ok(End::Asked) => return Ok(()),
            Ok(End::Free { state, epoch }) => role::next(host, volume.id, state, epoch)?,
            Err(error) if compute::run::is_succeeded(&error) => {
                tracing::warn!(error = format!("{error:#}"), "this writer has been replaced");
                begin(host, &role::read(host, volume.id)?)?
            }
            Err(error) => return Err(error),
        };
    }
}

fn begin(host: &Host<'_>, volume: &VolumeInfo) -> anyhow::Result<Duty> {
    rewind::check_in_use(&volume.name)?;
    role::first(host, volume).map_or_else(|| role::next(host, volume.id, "idle", 0), Ok)
}

/// The volume; only a writer creates one.
fn find_volume(host: &Host<'_>) -> anyhow::Result<VolumeInfo> {
    let (config, control, name) = (host.config, &host.control, &host.config.volume);
    if config.role == InstanceRole::Replica {
        let volumes = patiently("look for the volume", &asked_to_stop, || control.volumes())?;
        if !volumes.iter().any(|volume| volume.name == *name) {
            bail!(
                "there is no volume `{name}` to replicate; `sixfold volume list` shows those there are"
            );
        }
    }
    find_volume_for(&crate::engine(), control, name, config.group_bytes, &asked_to_stop)
}

/// Restarting an instance does not replace its deleted volume with an empty one.
fn check_not_deleted(host: &Host<'_>) -> anyhow::Result<()> {
    let dir = &host.config.dir;
    let served = fs::read_to_string(dir.join(SERVED)).ok().and_then(|id| id.parse().ok());
    let Some(volume) = served else { return Ok(()) };
    let deleted =
        patiently("look for the volume", &asked_to_stop, || match host.control.volume(volume) {
            Err(error) if error.code() == Some(ProblemCode::Deleted) => {
                Ok(Some(anyhow::Error::from(error)))
            }
            Err(error) if error.code() == Some(ProblemCode::NotFound) => Ok(None),
            other => other.map(|_| None),
        })?;
    match deleted.filter(|deleted| !rewind::is_cause(deleted, &host.control, volume)) {
        Some(deleted) => bail!(
            "{deleted}; {} is its cache: remove the directory to start with a new volume",
            dir.display()
        ),
        None => Ok(()),
    }
}
