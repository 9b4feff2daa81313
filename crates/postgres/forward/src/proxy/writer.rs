//! One attempt to log in at the writer in a client's name (F2): with the client's role, options and address, and
//! with TLS exactly if the client uses it. The writer's `pg_hba.conf` then decides as it would about the client.

use std::io::{self, ErrorKind};
use std::net::{SocketAddr, TcpStream, ToSocketAddrs as _};
use std::time::Duration;

use pgwire::frames::{body, field, kind, message};
use pgwire::report::REPORT;
use pgwire::startup::options;
use rustix::net::sockopt;
use rustls::AlertDescription::{HandshakeFailure, InsufficientSecurity, ProtocolVersion};

use super::login::{AUTHENTICATED, Login, SASL_CONTINUE, SASL_FINAL, SASL_START, authentication};
use super::offer::Offer;
use super::scram::{self, Exchange};
use super::stream::{Patience, Stream};
use super::{Cluster, Writer, tls};

pub(super) const CONNECT_WITHIN: Duration = Duration::from_secs(2);
/// A writer whose host has vanished is noticed after about twice this time.
const KEEPALIVE: Duration = Duration::from_secs(10);
const PROTOCOL_3_0: &[u8] = &[0, 3, 0, 0];

/// Where a client is.
#[derive(Clone, Copy)]
pub(super) struct Origin {
    pub address: SocketAddr,
    /// It came through this host's loopback interface.
    pub is_on_this_host: bool,
}

/// A session on the writer that is ready for a query.
pub(super) struct Link {
    pub stream: Stream,
    pub writer: Writer,
    pub resolved: SocketAddr,
    pub cancel_key: Vec<u8>,
    /// The term in which it began.
    pub term: u64,
    /// What the preload library has reported at login.
    pub reports: Vec<Vec<u8>>,
}

pub(super) enum Failure {
    /// Worth another attempt.
    Unavailable(String),
    Refused {
        sqlstate: String,
        text: String,
        hint: &'static str,
    },
}

impl From<io::Error> for Failure {
    fn from(error: io::Error) -> Failure {
        match error.kind() {
            ErrorKind::PermissionDenied => refused(&error.to_string(), ""),
            _ => Failure::Unavailable(error.to_string()),
        }
    }
}

fn refused(text: &str, hint: &'static str) -> Failure {
    Failure::Refused { sqlstate: "28000".to_owned(), text: text.to_owned(), hint }
}

pub(super) fn connect(
    cluster: &dyn Cluster,
    (writer, term): (Writer, u64),
    (login, origin): (&Login, Origin),
    settings: &[(Vec<u8>, Vec<u8>)],
    patience: Patience<'_>,
) -> Result<Link, Failure> {
    let mut attempts =
        writer.address.to_socket_addrs()?.map(|at| TcpStream::connect_timeout(&at, CONNECT_WITHIN));
    let first = attempts.next().unwrap_or_else(|| Err(ErrorKind::NotFound.into()));
    let socket = first.or_else(|error| attempts.find_map(Result::ok).ok_or(error))?;
    let (resolved, own) = (socket.peer_addr()?, socket.local_addr()?.ip().to_canonical());
    configure(&socket)?;
    // A client of this host would reach a remote writer from this host's address too, not from the writer's loopback.
    if origin.address.ip() != own && (own.is_loopback() || !origin.is_on_this_host) {
        cluster.state_address(&socket, origin.address)?;
    }
    let mut stream = Stream::new(socket.into());
    let offer = login.tls_offer.as_ref();
    let binding = offer.map(|offer| encrypt(&mut stream, offer, patience)).transpose()?;
    stream.send(&startup(&login.startup, settings));
    let (cancel_key, reports) = authenticate(&mut stream, login, binding.as_deref(), patience)?;
    Ok(Link { stream, writer, resolved, cancel_key, term, reports })
}

/// Shakes hands as the client would (F16), and returns the data for channel binding.
fn encrypt(stream: &mut Stream, offer: &Offer, patience: Patience<'_>) -> Result<Vec<u8>, Failure> {
    if !tls::request(stream, patience)? {
        return Err(refused("this session uses TLS, and the writer has ssl = off", ""));
    }
    let agreed = tls::connect(stream, offer, patience).map_err(|error| match stream.alert {
        Some(HandshakeFailure | InsufficientSecurity | ProtocolVersion) => refused(
            "it accepts none of the client's TLS versions, cipher suites or groups",
            "Reconnect with TLS options that the writer's settings allow.",
        ),
        _ => error.into(),
    })?;
    Ok(tls::end_point(&agreed.certificate))
}

fn configure(socket: &TcpStream) -> io::Result<()> {
    socket.set_nodelay(true)?;
    sockopt::set_socket_keepalive(socket, true)?;
    sockopt::set_tcp_keepidle(socket, KEEPALIVE)?;
    sockopt::set_tcp_keepintvl(socket, KEEPALIVE / 5)?;
    Ok(sockopt::set_tcp_keepcnt(socket, 5)?)
}

/// The client's startup packet without protocol extensions, and with these settings last.
fn startup(packet: &[u8], settings: &[(Vec<u8>, Vec<u8>)]) -> Vec<u8> {
    let given = options(packet).filter(|(name, _)| !name.starts_with(b"_pq_."));
    let added = settings.iter().map(|(name, value)| (&name[..], &value[..]));
    let mut parts: Vec<&[u8]> = vec![PROTOCOL_3_0];
    given.chain(added).for_each(|(name, value)| parts.extend([name, b"\0", value, b"\0"]));
    parts.push(b"\0");
    // A startup packet is a message without a type.
    message(0, &parts).split_off(1)
}

/// Answers the writer until it is ready; returns the session's cancel key and its reports.
fn authenticate(
    stream: &mut Stream,
    login: &Login,
    binding: Option<&[u8]>,
    patience: Patience<'_>,
) -> Result<(Vec<u8>, Vec<Vec<u8>>), Failure> {
    let unverified = || {
        refused(
            "the server has not proved that it knows this role's password",
            "Use scram-sha-256 in pg_hba.conf on every instance.",
        )
    };
    let must_bind = login.keys.as_ref().is_some_and(|keys| keys.is_bound);
    let (mut exchange, mut is_verified) = (None, false);
    let (mut is_accepted, mut cancel_key, mut reports) = (false, Vec::new(), Vec::new());
    loop {
        let reply = stream.until(patience, Stream::login_message)?;
        match (authentication(&reply), &login.keys, &mut exchange) {
            (Some((SASL_START, offered)), Some(keys), None) => {
                let offers_binding =
                    offered.split(|byte| *byte == 0).any(|name| name == scram::BOUND.as_bytes());
                let binding = binding.filter(|_| offers_binding);
                if must_bind && binding.is_none() {
                    return Err(unverified());
                }
                let mechanism = if binding.is_some() { scram::BOUND } else { scram::PLAIN };
                let started = Exchange::new(keys, binding)
                    .ok_or_else(|| io::Error::other("no random numbers"))?;
                let first = exchange.insert(started).first();
                let length = u32::try_from(first.len()).unwrap_or(0).to_be_bytes();
                stream.send(&message(
                    b'p',
                    &[mechanism.as_bytes(), b"\0", &length, first.as_bytes()],
                ));
            }
            (Some((SASL_CONTINUE, data)), _, Some(exchange)) => {
                let proof =
                    exchange.prove(&String::from_utf8_lossy(data)).ok_or_else(unverified)?;
                stream.send(&message(b'p', &[proof.as_bytes()]));
            }
            (Some((SASL_FINAL, data)), _, Some(exchange)) => {
                is_verified = exchange.verify(&String::from_utf8_lossy(data));
            }
            (Some((AUTHENTICATED, _)), _, exchange) => {
                is_accepted = is_verified || exchange.is_none() && !must_bind;
                if !is_accepted {
                    return Err(unverified());
                }
            }
            (Some(_), ..) => {
                let text = "it asks for credentials that this session cannot give";
                return Err(refused(
                    text,
                    "Write forwarding needs scram-sha-256 on both instances, or trust on the writer.",
                ));
            }
            (None, ..) => match kind(&reply) {
                b'K' => cancel_key = body(&reply).to_vec(),
                REPORT => reports.push(reply),
                b'Z' if is_accepted => return Ok((cancel_key, reports)),
                b'Z' => return Err(unverified()),
                b'E' => return Err(failure(&reply)),
                _ => {}
            },
        }
    }
}

fn failure(error: &[u8]) -> Failure {
    let [sqlstate, text] =
        b"CM".map(|code| String::from_utf8_lossy(field(error, code)).into_owned());
    match sqlstate.as_str() {
        // Starting, stopping, or unable to fork.
        "57P01" | "57P02" | "57P03" | "" => Failure::Unavailable(text),
        "28P01" => {
            Failure::Refused { sqlstate, text, hint: "If the password has changed, reconnect." }
        }
        "42501" => {
            let hint = "If the role's rights or default settings have changed, reconnect.";
            Failure::Refused { sqlstate, text, hint }
        }
        _ => Failure::Refused { sqlstate, text, hint: "" },
    }
}
