//! The certificate and key that clients are shown: the replica's own (F1).

use std::io;
use std::path::Path;
use std::sync::{Arc, Mutex};

use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::sign::CertifiedKey;
use zeroize::Zeroizing;

use super::tls::PROVIDER;
use super::{Cluster, lock};

/// It follows the certificate that the replica presents, not the files, because channel binding needs both to be the
/// same and PostgreSQL reads its files only at a reload.
#[derive(Default)]
pub(super) struct ServerCertificate(Mutex<Option<Arc<CertifiedKey>>>);

impl ServerCertificate {
    /// Reads the files at first, and again if the replica has `presented` another certificate. Logs a failure.
    pub fn get(
        &self,
        cluster: &dyn Cluster,
        presented: Option<&[u8]>,
    ) -> io::Result<Arc<CertifiedKey>> {
        let is_current =
            |own: &CertifiedKey| presented.is_none_or(|leaf| own.cert[0].as_ref() == leaf);
        let mut cached = lock(&self.0);
        if let Some(own) = cached.as_ref().filter(|own| is_current(own)) {
            return Ok(Arc::clone(own));
        }
        *cached = None;
        let (chain_file, key_file) = cluster.certificate_files();
        let own = load(cluster, &chain_file, &key_file).inspect_err(|error| {
            tracing::error!(%error, "write forwarding cannot accept TLS connections");
        })?;
        if !is_current(&own) {
            let file = chain_file.display();
            tracing::warn!(%file, "PostgreSQL uses another certificate; reload it, or channel binding fails");
        }
        Ok(Arc::clone(cached.insert(Arc::new(own))))
    }
}

/// The result's chain is never empty.
fn load(cluster: &dyn Cluster, chain_file: &Path, key_file: &Path) -> io::Result<CertifiedKey> {
    let chain: Vec<_> = CertificateDer::pem_file_iter(chain_file)
        .and_then(Iterator::collect)
        .map_err(|error| unusable(chain_file, &error))?;
    if chain.is_empty() {
        return Err(unusable(chain_file, &"no certificate"));
    }
    let pem = Zeroizing::new(cluster.read_key(key_file)?);
    let key = PrivateKeyDer::from_pem_slice(&pem).map_err(|error| unusable(key_file, &error))?;
    let key = PROVIDER.key_provider.load_private_key(key);
    Ok(CertifiedKey::new(chain, key.map_err(|error| unusable(key_file, &error))?))
}

pub(super) fn unusable(file: &Path, why: &dyn std::fmt::Display) -> io::Error {
    io::Error::other(format!("cannot use {}: {why}", file.display()))
}
