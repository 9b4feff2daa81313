//! Metrics of the process's TLS credentials.

use std::path::PathBuf;
use std::sync::Arc;

use tls::{Certificate, Credentials, Mode};

use crate::Metrics;

/// Registers them. Without credentials there is only `tls_mode`, which is then 0.
pub(crate) fn register(metrics: &Metrics, credentials: Option<Arc<Credentials>>) {
    let mode = metrics.gauge("tls_mode", "0 no TLS, 1 accept, 2 connect, 3 require");
    let Some(credentials) = credentials else { return };
    let gauges = [
        ("tls_certificate_expiry_timestamp_seconds", "When this process's certificate expires"),
        ("tls_ca_expiry_timestamp_seconds", "When the first of the trusted CAs expires"),
        ("tls_trusted_cas", "CAs in ca.crt"),
        ("tls_revoked_certificates", "Certificates that this process refuses"),
        ("tls_reload_failing", "1 while the TLS files hold a change that cannot be loaded"),
    ]
    .map(|(name, help)| metrics.gauge(name, help));
    let refusals = metrics.counter("access_refusals", "Connections and requests that were denied");
    metrics.look_before_render(move || {
        let now = credentials.snapshot();
        mode.set(match now.mode() {
            Mode::Accept => 1,
            Mode::Connect => 2,
            _ => 3,
        });
        let values = [
            now.certificate().not_after,
            now.trusted().iter().map(|ca| ca.not_after).min().unwrap_or(0),
            now.trusted().len() as u64,
            now.revoked().count() as u64,
            credentials.is_stale().into(),
        ];
        for (gauge, value) in gauges.iter().zip(values) {
            gauge.set(i64::try_from(value).unwrap_or(i64::MAX));
        }
        refusals.inc_by(tls::audit::refusals().saturating_sub(refusals.get()));
    });
}

/// Adds a gauge with the time at which the first of the certificates in a PEM file expires; 0 while it is unreadable.
pub fn report_expiry(metrics: &Metrics, name: &str, help: &str, file: PathBuf) {
    let gauge = metrics.gauge(name, help);
    metrics.look_before_render(move || {
        let all = Certificate::read_all(&file).unwrap_or_default();
        let first = all.iter().map(|certificate| certificate.not_after).min().unwrap_or(0);
        gauge.set(i64::try_from(first).unwrap_or(i64::MAX));
    });
}
