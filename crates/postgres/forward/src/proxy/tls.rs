//! TLS towards the client, with the replica's own certificate, and towards both servers (F1).
//!
//! The servers' certificates are usually self-signed, so no chain is checked. The replica is reached through a
//! private socket, and the writer is verified by SCRAM channel binding (F2).

use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, LazyLock, Mutex, PoisonError};

use pgwire::startup::{ALPN, TLS_REQUEST};
use ring::digest;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::{self, CryptoProvider};
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{
    CertificateError, ClientConfig, ClientConnection, DigitallySignedStruct, ServerConfig,
    SignatureScheme,
};

use super::stream::{Patience, Stream};

#[expect(deprecated, reason = "ring has no post-quantum key exchange, but builds without CMake")]
static PROVIDER: LazyLock<Arc<CryptoProvider>> =
    LazyLock::new(|| Arc::new(crypto::ring::default_provider()));

/// Asks a server for TLS and shakes hands. Returns its certificate, or none if it has TLS turned off.
pub(super) fn request(server: &mut Stream, patience: Patience<'_>) -> io::Result<Option<Vec<u8>>> {
    server.send(&TLS_REQUEST);
    match server.until(patience, |server| Ok(server.input.take(1).first().copied()))? {
        b'S' => {}
        b'N' => return Ok(None),
        _ => return Err(io::Error::other("the server refused the connection")),
    }
    let config = ClientConfig::builder_with_provider(Arc::clone(&PROVIDER))
        .with_safe_default_protocol_versions()
        .map_err(io::Error::other)?
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(AnyCertificate))
        .with_no_client_auth();
    // An address as the name sends no server name indication.
    let name = ServerName::from(std::net::IpAddr::from([127, 0, 0, 1]));
    server.start_tls(ClientConnection::new(Arc::new(config), name).map_err(io::Error::other)?)?;
    let certificate = server.until(patience, |server| {
        let done = server.tls.as_ref().filter(|tls| !tls.is_handshaking());
        Ok(done.and_then(|tls| Some(tls.peer_certificates()?.first()?.to_vec())))
    });
    certificate.map(Some)
}

/// The `tls-server-end-point` data of a certificate: its hash by the algorithm of its signature, at least SHA-256.
pub(super) fn end_point(certificate: &[u8]) -> Vec<u8> {
    let parsed = x509_parser::parse_x509_certificate(certificate);
    let signature = parsed.map(|(_, parsed)| parsed.signature_algorithm.algorithm.to_id_string());
    let algorithm = match signature.as_deref() {
        // With RSA, and with ECDSA.
        Ok("1.2.840.113549.1.1.12" | "1.2.840.10045.4.3.3") => &digest::SHA384,
        Ok("1.2.840.113549.1.1.13" | "1.2.840.10045.4.3.4") => &digest::SHA512,
        _ => &digest::SHA256,
    };
    digest::digest(algorithm, certificate).as_ref().to_vec()
}

/// The configuration for clients. It follows the certificate that the replica presents, not the files, because
/// channel binding needs both to be the same and PostgreSQL reads its files only at a reload.
#[derive(Default)]
pub(super) struct ServerCertificate(Mutex<Option<(Vec<u8>, Arc<ServerConfig>)>>);

impl ServerCertificate {
    pub fn config(
        &self,
        presented: &[u8],
        files: impl FnOnce() -> (PathBuf, PathBuf),
    ) -> io::Result<Arc<ServerConfig>> {
        let mut cached = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some((_, config)) = cached.as_ref().filter(|(leaf, _)| leaf == presented) {
            return Ok(Arc::clone(config));
        }
        let (chain_file, key_file) = files();
        let chain: Vec<_> = CertificateDer::pem_file_iter(&chain_file)
            .and_then(Iterator::collect)
            .map_err(|error| unreadable(&chain_file, &error))?;
        let leaf =
            chain.first().ok_or_else(|| unreadable(&chain_file, &"no certificate"))?.to_vec();
        let key = PrivateKeyDer::from_pem_file(&key_file)
            .map_err(|error| unreadable(&key_file, &error))?;
        let key = PROVIDER.key_provider.load_private_key(key);
        let key = key.map_err(|error| unreadable(&key_file, &error))?;
        let mut config = ServerConfig::builder_with_provider(Arc::clone(&PROVIDER))
            .with_safe_default_protocol_versions()
            .map_err(io::Error::other)?
            .with_no_client_auth()
            .with_cert_resolver(Arc::new(SingleCertAndKey::from(CertifiedKey::new(chain, key))));
        config.alpn_protocols = vec![ALPN.to_vec()];
        // Like PostgreSQL: no session resumption.
        config.send_tls13_tickets = 0;
        config.session_storage = Arc::new(rustls::server::NoServerSessionStorage {});
        if leaf != presented {
            let file = chain_file.display();
            tracing::warn!(%file, "PostgreSQL uses another certificate; reload it, or channel binding fails");
        }
        Ok(Arc::clone(&cached.insert((leaf, Arc::new(config))).1))
    }
}

fn unreadable(file: &Path, why: &dyn std::fmt::Display) -> io::Error {
    io::Error::other(format!("cannot use {}: {why}", file.display()))
}

/// Checks only that the server has its certificate's key.
#[derive(Debug)]
struct AnyCertificate;

impl ServerCertVerifier for AnyCertificate {
    fn verify_server_cert(
        &self,
        _: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        let algorithms = &PROVIDER.signature_verification_algorithms;
        crypto::verify_tls12_signature(message, certificate, signature, algorithms)
    }

    /// By the bare key, since rustls reads no version 1 certificates and PostgreSQL does.
    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        let (_, parsed) = x509_parser::parse_x509_certificate(certificate)
            .map_err(|_| CertificateError::BadEncoding)?;
        let (key, algorithms) =
            (parsed.public_key().raw.into(), &PROVIDER.signature_verification_algorithms);
        crypto::verify_tls13_signature_with_raw_key(message, &key, signature, algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        PROVIDER.signature_verification_algorithms.supported_schemes()
    }
}
