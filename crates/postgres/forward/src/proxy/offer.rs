//! What a client offers in its TLS handshake. The proxy offers the servers no more than that, so their own settings
//! decide about the client, and the proxy needs no copy of them (F16).

use std::io;
use std::sync::{Arc, OnceLock};

use rustls::crypto::CryptoProvider;
use rustls::server::{ClientHello, ResolvesServerCert};
use rustls::sign::CertifiedKey;
use rustls::{
    AlertDescription, CipherSuite, NamedGroup, ProtocolVersion, ServerConfig, ServerConnection,
};

use super::stream::{LOGIN_BYTES_MAX, Patience, Stream, poll};
use super::tls::{self, PROVIDER};

/// The cipher suites and key exchange groups that both a client and the proxy support, in the client's order.
/// Each suite belongs to one version of TLS, so they imply the versions.
pub(super) struct Offer(pub Arc<CryptoProvider>);

impl Offer {
    /// Waits for the `ClientHello`, and leaves it unread. The replica's `authentication_timeout` ends the wait.
    pub fn read(
        client: &mut Stream,
        replica: &mut Stream,
        patience: Patience<'_>,
    ) -> io::Result<Offer> {
        let mut trial = Trial::new()?;
        while trial.needs_more(client.input.unread()) {
            if client.is_ended || replica.is_ended {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
            poll(&mut [(&mut *client, true), (&mut *replica, true)], Some(patience.slice()?))?;
        }
        trial.offer().ok_or_else(|| {
            client.send(&tls::alert(AlertDescription::HandshakeFailure));
            io::Error::other("the client offers no supported TLS version, cipher suite or group")
        })
    }
}

/// A handshake whose answers are never sent, and which ends for lack of a certificate. Unlike rustls's `Acceptor`,
/// it tells the client's highest version. The suites do not, since some clients list those of disabled versions.
struct Trial {
    connection: ServerConnection,
    recorder: Arc<Recorder>,
    fed_bytes: usize,
}

impl Trial {
    fn new() -> io::Result<Trial> {
        let recorder = Arc::new(Recorder::default());
        let config = ServerConfig::builder_with_provider(Arc::clone(&PROVIDER))
            .with_safe_default_protocol_versions()
            .map_err(io::Error::other)?
            .with_no_client_auth()
            .with_cert_resolver(recorder.clone());
        let connection = ServerConnection::new(Arc::new(config)).map_err(io::Error::other)?;
        Ok(Trial { connection, recorder, fed_bytes: 0 })
    }

    /// Takes all that the client has sent so far.
    fn needs_more(&mut self, received: &[u8]) -> bool {
        let mut fresh = &received[self.fed_bytes..];
        self.fed_bytes = received.len();
        while !fresh.is_empty() {
            let is_taken = matches!(self.connection.read_tls(&mut fresh), Ok(1..));
            if !is_taken || self.connection.process_new_packets().is_err() {
                return false;
            }
        }
        received.len() <= LOGIN_BYTES_MAX
    }

    fn offer(&self) -> Option<Offer> {
        let listed = self.recorder.0.get()?;
        let has_tls13 = self.connection.protocol_version()? == ProtocolVersion::TLSv1_3;
        let suite_rank = |name| listed.suites.iter().position(|suite| *suite == name);
        let group_rank = |name| listed.groups.iter().position(|group| *group == name);
        let mut common = CryptoProvider::clone(&PROVIDER);
        common.cipher_suites.retain(|suite| has_tls13 || suite.tls13().is_none());
        common.cipher_suites.retain(|suite| suite_rank(suite.suite()).is_some());
        common.cipher_suites.sort_by_key(|suite| suite_rank(suite.suite()));
        common.kx_groups.retain(|group| group_rank(group.name()).is_some());
        common.kx_groups.sort_by_key(|group| group_rank(group.name()));
        let is_usable = !common.cipher_suites.is_empty() && !common.kx_groups.is_empty();
        is_usable.then(|| Offer(Arc::new(common)))
    }
}

/// The lists in a `ClientHello`.
#[derive(Debug)]
struct Listed {
    suites: Vec<CipherSuite>,
    groups: Vec<NamedGroup>,
}

/// Keeps those lists when it is asked for a certificate.
#[derive(Debug, Default)]
struct Recorder(OnceLock<Listed>);

impl ResolvesServerCert for Recorder {
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        self.0.get_or_init(|| Listed {
            suites: hello.cipher_suites().to_vec(),
            groups: hello.named_groups().unwrap_or_default().to_vec(),
        });
        None
    }
}
