//! `sixfold api`: serves the RDS API and the console.

pub(crate) mod args;

use std::sync::Arc;
use std::time::Duration;

use anyhow::Context as _;
use rds::{Api, Config, StandardBackend};
use registry::Client;
use telemetry::Metrics;

use super::service::{begin, follow};
use args::ApiArgs;
use system::signals;

/// Runs a server until it is asked to stop. Work that is under way then is taken up by the next one.
pub(crate) fn run(args: ApiArgs) -> anyhow::Result<()> {
    begin("api", "api", &args.file)?;
    tracing::debug!(?args, "effective options");
    args.security.install("admin")?;
    args.master_key.install();
    signals::install()?;
    follow(&args.supervised, Duration::ZERO)?;
    let host = rustix::system::uname().nodename().to_string_lossy().into_owned();
    let config = Config {
        name: format!("{host} {}", args.listen),
        region: args.region,
        advertised_control: args.advertise_control.unwrap_or_else(|| args.control.clone()),
        peers: args.peer.into_iter().collect(),
    };
    let (control, metrics) = (Client::new(&args.control), Metrics::new("api", "api"));
    let backend = Arc::new(StandardBackend::new(control.clone()));
    let api = Api::new(config, control, backend, &metrics);
    let server = telemetry::serve_public(
        &args.listen,
        console::routes(Arc::clone(&api)),
        args.https.as_deref(),
    )?;
    if let Some(dir) = &args.https {
        let name = "tls_https_certificate_expiry_timestamp_seconds";
        let help = "When the certificate of --https expires";
        telemetry::report_expiry(&metrics, name, help, dir.join("tls.crt"));
    }
    let _metrics = telemetry::serve_http(&args.http, &metrics, Default::default())?;
    api.start().context("cannot start the reconciler")?;
    if args.https.is_none() && !server.address().ip().is_loopback() {
        tracing::warn!(
            "passwords and console sign-ins travel in the clear; use --https or a TLS proxy"
        );
    }
    tracing::info!(address = %server.address(), "serving the RDS API and the console");
    signals::wait();
    Ok(())
}
