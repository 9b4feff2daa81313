//! The agent's background work for a domain. It looks for one anew each time, so one that is added later needs no restart.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::thread::sleep;
use std::time::Duration;

use anyhow::{Context as _, bail, ensure};
use registry::{Client, DOMAIN_DOCUMENT, DocumentWrite, ProblemCode};

use super::host::Host;
use crate::commands::dns::authority::ServerCa;

const CHECK_EVERY: Duration = Duration::from_secs(1);
const PUBLISH_EVERY: Duration = Duration::from_secs(10);

/// Starts the threads. They are two, so that certificates are renewed while the control plane is silent.
pub(super) fn start(
    host: Arc<Host>,
    files: agent::Files,
    control: Client,
    tls: PathBuf,
) -> anyhow::Result<()> {
    let thread = |name: &str| std::thread::Builder::new().name(name.to_owned());
    thread("certificates")
        .spawn(move || renew_certificates(&host, &files))
        .and_then(|_| thread("domain").spawn(move || keep_published(&control, &tls)))
        .map(drop)
        .context("cannot start a thread")
}

fn renew_certificates(host: &Host, files: &agent::Files) {
    let mut errors = BTreeMap::new();
    loop {
        let before = std::mem::take(&mut errors);
        // The other thread reports a CA that cannot be read.
        if let Ok(Some(ca)) = host.server_ca() {
            for agent::Started { instance, .. } in files.all_started() {
                let Err(error) = host.renew_certificate(&ca, &instance) else { continue };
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

/// Tells the control plane this host's domain if it has none: at first, and after its store was lost.
pub(crate) fn publish(control: &Client, tls: &Path) -> anyhow::Result<()> {
    let own = ServerCa::load(tls)?.map(|ca| ca.domain.to_string());
    let published = control.document(DOMAIN_DOCUMENT)?.map(|document| document.value);
    match (own, published) {
        (None, None) => {}
        (None, Some(domain)) => {
            bail!("this host lacks the domain; run `sixfold dns enable {domain}` on another host")
        }
        (Some(own), Some(domain)) => {
            ensure!(
                domain == own,
                "this host has the domain {own}, but the installation has {domain}"
            );
        }
        (Some(own), None) => {
            let (key, value) = (DOMAIN_DOCUMENT.to_owned(), Some(own.into()));
            match control.write_documents(vec![DocumentWrite { key, expected: Some(0), value }]) {
                // Another host was first.
                Err(error) if error.code() == Some(ProblemCode::Changed) => publish(control, tls)?,
                written => written.map(drop)?,
            }
        }
    }
    Ok(())
}
