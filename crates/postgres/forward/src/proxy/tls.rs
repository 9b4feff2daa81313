//! TLS handshakes: with both servers on the client's terms, and with the client on the replica's (F1, F16).
//!
//! The servers' certificates are usually self-signed, so no chain is checked. The replica is reached through a
//! private socket, and the writer is verified by SCRAM channel binding (F2).

use std::io;
use std::sync::{Arc, LazyLock};

use pgwire::startup::{ALPN, TLS_REQUEST};
use ring::digest;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::{self, CryptoProvider};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{
    AlertDescription, CertificateError, ClientConfig, ClientConnection, DigitallySignedStruct,
    ServerConfig, ServerConnection, SignatureScheme,
};

use super::offer::Offer;
use super::stream::{Patience, Stream};

#[expect(deprecated, reason = "ring has no post-quantum key exchange, but builds without CMake")]
pub(super) static PROVIDER: LazyLock<Arc<CryptoProvider>> =
    LazyLock::new(|| Arc::new(crypto::ring::default_provider()));

/// What a server has chosen in its handshake.
pub(super) struct Agreed {
    pub certificate: Vec<u8>,
    suite: rustls::SupportedCipherSuite,
    group: &'static dyn crypto::SupportedKxGroup,
}

/// Asks a server for TLS. Returns whether it has that turned on, and so awaits a handshake.
pub(super) fn request(server: &mut Stream, patience: Patience<'_>) -> io::Result<bool> {
    server.send(&TLS_REQUEST);
    match server.until(patience, |server| Ok(server.input.take(1).first().copied()))? {
        b'S' => Ok(true),
        b'N' => Ok(false),
        _ => Err(io::Error::other("the server refused the connection")),
    }
}

/// Shakes hands with a server, offering only what the client has offered.
pub(super) fn connect(
    server: &mut Stream,
    offer: &Offer,
    patience: Patience<'_>,
) -> io::Result<Agreed> {
    let config = ClientConfig::builder_with_provider(Arc::clone(&offer.0))
        .with_safe_default_protocol_versions()
        .map_err(io::Error::other)?
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(AnyCertificate))
        .with_no_client_auth();
    // An address as the name sends no server name indication.
    let name = ServerName::from(std::net::IpAddr::from([127, 0, 0, 1]));
    server.start_tls(ClientConnection::new(Arc::new(config), name).map_err(io::Error::other)?)?;
    server.until(patience, |server| {
        let done = server.tls.as_ref().filter(|tls| !tls.is_handshaking());
        Ok(done.and_then(|tls| {
            Some(Agreed {
                certificate: tls.peer_certificates()?.first()?.to_vec(),
                suite: tls.negotiated_cipher_suite()?,
                group: tls.negotiated_key_exchange_group()?,
            })
        }))
    })
}

/// The state for a client's handshake, which can end only with what the replica has chosen.
pub(super) fn accept(agreed: &Agreed, key: Arc<CertifiedKey>) -> io::Result<ServerConnection> {
    let chosen = CryptoProvider {
        cipher_suites: vec![agreed.suite],
        kx_groups: vec![agreed.group],
        ..CryptoProvider::clone(&PROVIDER)
    };
    let mut config = ServerConfig::builder_with_provider(Arc::new(chosen))
        .with_protocol_versions(&[agreed.suite.version()])
        .map_err(io::Error::other)?
        .with_no_client_auth()
        .with_cert_resolver(Arc::new(SingleCertAndKey::from(key)));
    config.alpn_protocols = vec![ALPN.to_vec()];
    // Like PostgreSQL: no session resumption.
    config.send_tls13_tickets = 0;
    config.session_storage = Arc::new(rustls::server::NoServerSessionStorage {});
    ServerConnection::new(Arc::new(config)).map_err(io::Error::other)
}

/// The record that refuses a `ClientHello`.
pub(super) fn alert(description: AlertDescription) -> [u8; 7] {
    // The record's type, version and length, and the level "fatal".
    [21, 3, 3, 0, 2, 2, description.into()]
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

/// Checks only that the server has its certificate's key. It uses the bare key, since rustls reads no version 1
/// certificates and PostgreSQL does.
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
        let (_, parsed) = x509_parser::parse_x509_certificate(certificate)
            .map_err(|_| CertificateError::BadEncoding)?;
        let key = &parsed.public_key().subject_public_key.data;
        // In this version a scheme does not name the curve, so it has several algorithms.
        let schemes = PROVIDER.signature_verification_algorithms.mapping.iter();
        let is_valid = schemes
            .filter(|(scheme, _)| *scheme == signature.scheme)
            .flat_map(|(_, algorithms)| *algorithms)
            .any(|algorithm| {
                algorithm.verify_signature(key, message, signature.signature()).is_ok()
            });
        if !is_valid {
            return Err(CertificateError::BadSignature.into());
        }
        Ok(HandshakeSignatureValid::assertion())
    }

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
