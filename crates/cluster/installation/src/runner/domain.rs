//! The agent's background work for certificates and a domain. It looks for a domain anew each time, so one that is added later needs no restart.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::thread::sleep;
use std::time::Duration;

use anyhow::Context as _;
use registry::Client;

use super::machine::Host;
use crate::host::domain::publish;

const CHECK_EVERY: Duration = Duration::from_secs(1);
const PUBLISH_EVERY: Duration = Duration::from_secs(10);

/// Starts the threads. They are two, so that certificates are renewed while the control plane is silent. Only a host with
/// a `tls` directory can get a domain.
pub(crate) fn start(
    host: Arc<Host>,
    files: agent::Files,
    control: Client,
    tls: Option<PathBuf>,
) -> anyhow::Result<()> {
    for agent::Started { instance, .. } in files.all_started() {
        if let Err(error) = host.reclaim_identity(&instance) {
            let (instance, error) = (instance.record.process, format!("{error:#}"));
            tracing::warn!(instance, error, "cannot check who owns its identity; reboot it");
        }
    }
    let thread = |name: &str| std::thread::Builder::new().name(name.to_owned());
    let publish = |tls: PathBuf| thread("domain").spawn(move || keep_published(&control, &tls));
    thread("certificates")
        .spawn(move || renew_certificates(&host, &files))
        .and_then(|_| tls.map(publish).transpose())
        .map(drop)
        .context("cannot start a thread")
}

fn renew_certificates(host: &Host, files: &agent::Files) {
    let mut errors = BTreeMap::new();
    loop {
        let before = std::mem::take(&mut errors);
        // The other thread reports a CA that cannot be read.
        let ca = host.server_ca().ok().flatten();
        for agent::Started { instance, .. } in files.all_started() {
            let Err(error) = host.renew_certificate(ca.as_ref(), &instance) else { continue };
            let (instance, error) = (instance.record.process, format!("{error:#}"));
            if before.get(&instance) != Some(&error) {
                tracing::warn!(
                    instance,
                    error,
                    "cannot renew the certificate for clients; retrying"
                );
            }
            errors.insert(instance, error);
        }
        sleep(CHECK_EVERY);
    }
}

fn keep_published(control: &Client, tls: &Path) {
    let mut last_error = None;
    loop {
        let outcome = publish(control, tls);
        let is_silent = |error: &anyhow::Error| error.is::<registry::Error>();
        let pause =
            if outcome.as_ref().is_err_and(is_silent) { CHECK_EVERY } else { PUBLISH_EVERY };
        let error =
            outcome.err().filter(|error| !is_silent(error)).map(|error| format!("{error:#}"));
        if let Some(error) = error.as_ref().filter(|_| error != last_error) {
            tracing::warn!(
                error,
                "this host's instances have no certificates for the installation's names"
            );
        }
        last_error = error;
        sleep(pause);
    }
}
