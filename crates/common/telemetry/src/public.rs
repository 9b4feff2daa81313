//! An HTTP server for clients outside the cluster, such as browsers. Its routes authenticate their own callers.

use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;

use anyhow::Context as _;
use axum::Router;
use axum::extract::{ConnectInfo, Request};
use axum::middleware::map_request;
use tokio_rustls::rustls::ServerConfig;
use tokio_rustls::rustls::pki_types::pem::PemObject as _;
use tokio_rustls::rustls::pki_types::{CertificateDer, PrivateKeyDer};

use crate::http::{HttpServer, start};
use crate::listener::{Remote, Security};

/// Where a request came from; in its extensions.
#[derive(Clone, Copy, Debug)]
pub struct ClientAddress(pub SocketAddr);

/// Serves only these routes. With `https` it uses `tls.crt` and `tls.key` in that directory, and reads them for each
/// connection, so that a renewal needs no restart.
///
/// # Errors
/// When the address cannot be bound, or the certificate cannot be used now.
pub fn serve_public(
    address: &str,
    routes: Router,
    https: Option<&Path>,
) -> anyhow::Result<HttpServer> {
    https.map(https_config).transpose()?;
    let security = https.map_or(Security::Members(None), |dir| Security::Https(dir.into()));
    start(address, routes.layer(map_request(note_address)), security, None)
}

async fn note_address(ConnectInfo(remote): ConnectInfo<Remote>, mut request: Request) -> Request {
    request.extensions_mut().insert(ClientAddress(remote.address));
    request
}

pub(crate) fn https_config(dir: &Path) -> anyhow::Result<Arc<ServerConfig>> {
    let (chain_file, key_file) = (dir.join("tls.crt"), dir.join("tls.key"));
    let chain = CertificateDer::pem_file_iter(&chain_file)
        .and_then(Iterator::collect::<Result<Vec<_>, _>>)
        .with_context(|| format!("cannot read a PEM certificate from {}", chain_file.display()))?;
    let key = PrivateKeyDer::from_pem_file(&key_file)
        .with_context(|| format!("cannot read a PEM key from {}", key_file.display()))?;
    #[expect(
        deprecated,
        reason = "ring has no post-quantum key exchange, but builds without CMake"
    )]
    let provider = tokio_rustls::rustls::crypto::ring::default_provider();
    let config = ServerConfig::builder_with_provider(Arc::new(provider))
        .with_safe_default_protocol_versions()?
        .with_no_client_auth()
        .with_single_cert(chain, key)
        .with_context(|| format!("cannot use the certificate and key in {}", dir.display()))?;
    Ok(Arc::new(config))
}
