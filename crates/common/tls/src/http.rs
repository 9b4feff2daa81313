//! Blocking HTTP clients over TLS: to Sixfold's own processes, and to other servers such as etcd.
//!
//! The handshake runs with the first request and under its timeout, not under the short one for connecting: it
//! needs the server's thread, which may be busy.

use std::io::{self, Read as _, Write as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use rustls::pki_types::ServerName;
use rustls::{ClientConfig, ClientConnection, StreamOwned};
use ureq::config::Config;
use ureq::unversioned::transport::{
    Buffers, ConnectionDetails, Connector, Either, LazyBuffers, NextTimeout, TcpConnector,
    Transport, TransportAdapter, time,
};
use ureq::{Agent, Error};

use crate::credentials::{Credentials, Snapshot};
use crate::error::{TlsError, denied};
use crate::files::{self, CERTIFICATE, KEY, Mode, TRUSTED};
use crate::identity::Expect;
use crate::resolver::CachingResolver;
use crate::trust;

/// The limit of a handshake when the request has none.
const HANDSHAKE_WITHIN: Duration = Duration::from_secs(3);

/// A client of Sixfold's processes. URLs begin with `http://`; the credentials' mode decides, for each new
/// connection, whether it is encrypted.
#[must_use]
pub fn agent(credentials: Option<Arc<Credentials>>, expect: Expect, config: Config) -> Agent {
    match credentials {
        Some(credentials) => with(config, Wrap::Member(credentials, expect)),
        None => Agent::new_with_config(config),
    }
}

/// A client of other servers. For `https://` it verifies the host name against `ca.crt` in `dir`, and presents
/// `tls.crt` and `tls.key` if they are there. The files are read for each new connection.
///
/// # Errors
/// When the files cannot be used now.
pub fn external_agent(dir: &Path, config: Config) -> Result<Agent, TlsError> {
    external_config(dir)?;
    Ok(with(config, Wrap::External(dir.to_owned())))
}

fn with(config: Config, wrap: Wrap) -> Agent {
    let connector = Connector::<()>::chain(TcpConnector::default(), wrap);
    Agent::with_parts(config, connector, <CachingResolver>::default())
}

fn external_config(dir: &Path) -> Result<ClientConfig, TlsError> {
    let [trusted, certificate, key] = [TRUSTED, CERTIFICATE, KEY].map(|name| dir.join(name));
    let wrong = |why| TlsError::content(dir, why);
    let roots = trust::roots(&files::certificates(&trusted, &files::read(&trusted)?)?);
    let provider = trust::provider();
    let builder = ClientConfig::builder_with_provider(Arc::clone(&provider));
    let builder = builder.with_safe_default_protocol_versions().map_err(wrong)?;
    let builder = builder.with_root_certificates(roots.map_err(wrong)?);
    let Some(pem) = files::read_optional(&certificate)? else {
        return Ok(builder.with_no_client_auth());
    };
    let chain = files::certificates(&certificate, &pem)?;
    let key = files::matching_key(&provider, &chain, (&key, &files::read(&key)?))?;
    builder.with_client_auth_cert(chain, key).map_err(wrong)
}

#[derive(Debug)]
enum Wrap {
    Member(Arc<Credentials>, Expect),
    External(PathBuf),
}

/// What a connection to one of Sixfold's processes was made with.
struct Member {
    credentials: Arc<Credentials>,
    snapshot: Arc<Snapshot>,
    expect: Expect,
}

impl Member {
    /// A pooled connection is dropped once the credentials change, so that the next one shows the new certificate.
    fn is_current(&self) -> bool {
        self.snapshot.generation() == self.credentials.generation()
    }
}

impl<In: Transport> Connector<In> for Wrap {
    type Out = Either<Plain<In>, Encrypted>;

    fn connect(
        &self,
        details: &ConnectionDetails<'_>,
        chained: Option<In>,
    ) -> Result<Option<Self::Out>, Error> {
        let Some(socket) = chained else { return Ok(None) };
        let (tls, member) = match self {
            Wrap::Member(credentials, expect) => {
                let (credentials, expect) = (Arc::clone(credentials), expect.clone());
                let member = Member { snapshot: credentials.snapshot(), credentials, expect };
                let is_plain = member.snapshot.mode() == Mode::Accept;
                ((!is_plain).then(|| member.snapshot.connect()).transpose()?, Some(member))
            }
            Wrap::External(dir) if details.needs_tls() => {
                let host = details.uri.host().unwrap_or_default().trim_matches(['[', ']']);
                let host = ServerName::try_from(host.to_owned()).map_err(io::Error::other)?;
                let config = Arc::new(external_config(dir).map_err(io::Error::other)?);
                (Some(ClientConnection::new(config, host).map_err(io::Error::other)?), None)
            }
            Wrap::External(_) => (None, None),
        };
        let Some(tls) = tls else { return Ok(Some(Either::A(Plain { socket, member }))) };
        let socket = TransportAdapter::new(socket.boxed(), Arc::clone(&details.current_time));
        let config = details.config;
        let buffers = LazyBuffers::new(config.input_buffer_size(), config.output_buffer_size());
        Ok(Some(Either::B(Encrypted { stream: StreamOwned::new(tls, socket), buffers, member })))
    }
}

struct Plain<T> {
    socket: T,
    member: Option<Member>,
}

impl<T> std::fmt::Debug for Plain<T> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Plain")
    }
}

impl<T: Transport> Transport for Plain<T> {
    fn buffers(&mut self) -> &mut dyn Buffers {
        self.socket.buffers()
    }

    fn transmit_output(&mut self, amount: usize, timeout: NextTimeout) -> Result<(), Error> {
        self.socket.transmit_output(amount, timeout)
    }

    fn await_input(&mut self, timeout: NextTimeout) -> Result<bool, Error> {
        self.socket.await_input(timeout)
    }

    fn is_open(&mut self) -> bool {
        self.member.as_ref().is_none_or(Member::is_current) && self.socket.is_open()
    }
}

struct Encrypted {
    stream: StreamOwned<ClientConnection, TransportAdapter>,
    buffers: LazyBuffers,
    member: Option<Member>,
}

impl std::fmt::Debug for Encrypted {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Encrypted")
    }
}

impl Encrypted {
    fn shake_hands(&mut self, mut timeout: NextTimeout) -> io::Result<()> {
        if matches!(timeout.after, time::Duration::NotHappening) {
            timeout.after = HANDSHAKE_WITHIN.into();
        }
        let StreamOwned { conn, sock } = &mut self.stream;
        sock.set_timeout(timeout);
        while conn.is_handshaking() {
            conn.complete_io(sock).map_err(explain)?;
        }
        let Some(member) = &self.member else { return Ok(()) };
        member.expect.check(member.snapshot.peer(conn, false)?.identity()).map_err(denied)
    }
}

fn explain(error: io::Error) -> io::Error {
    match error.get_ref().and_then(|inner| inner.downcast_ref()) {
        Some(why) => denied(trust::explain(why)),
        None => error,
    }
}

impl Transport for Encrypted {
    fn buffers(&mut self) -> &mut dyn Buffers {
        &mut self.buffers
    }

    fn transmit_output(&mut self, amount: usize, timeout: NextTimeout) -> Result<(), Error> {
        if self.stream.conn.is_handshaking() {
            self.shake_hands(timeout)?;
        }
        self.stream.sock.set_timeout(timeout);
        self.stream.write_all(&self.buffers.output()[..amount])?;
        Ok(self.stream.flush()?)
    }

    fn await_input(&mut self, timeout: NextTimeout) -> Result<bool, Error> {
        self.stream.sock.set_timeout(timeout);
        let count = self.stream.read(self.buffers.input_append_buf()).map_err(explain)?;
        self.buffers.input_appended(count);
        Ok(count > 0)
    }

    fn is_open(&mut self) -> bool {
        self.member.as_ref().is_none_or(Member::is_current) && self.stream.sock.get_mut().is_open()
    }

    fn is_tls(&self) -> bool {
        true
    }
}
