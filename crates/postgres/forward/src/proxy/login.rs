//! A client's login at the replica (F1). The replica decides; the proxy passes the messages on and watches.

use std::io;
use std::time::Duration;

use pgwire::frames::{body, kind, message, string};
use pgwire::messages::fatal;
use pgwire::report::{REPORT, REQUEST};
use pgwire::startup::{ALPN, Asked, Packet, cancel, cancel_request, is_direct_tls, options, parse};
use rustls::AlertDescription;
use zeroize::Zeroizing;

use super::catch_up::Account;
use super::offer::Offer;
use super::scram::{Keys, Transcript};
use super::stream::{LOGIN_BYTES_MAX, Patience, Stream, poll};
use super::{Proxy, Verifier, tls};

/// The largest `authentication_timeout`. The replica's own ends a login earlier.
const LOGIN_WITHIN: Duration = Duration::from_secs(600);

/// Codes of `Authentication` messages.
pub(super) const AUTHENTICATED: u32 = 0;
pub(super) const SASL_START: u32 = 10;
pub(super) const SASL_CONTINUE: u32 = 11;
pub(super) const SASL_FINAL: u32 = 12;

/// What a connection has turned out to be.
pub(super) enum Opened {
    Session(Box<Login>),
    /// A replication connection, which stays on the replica. Its startup packet has been sent there.
    Replication,
    /// A cancel request, or a login that failed.
    Finished,
}

/// A client that the replica has accepted. It has been sent everything except `BackendKeyData` and `ReadyForQuery`.
#[derive(Default)]
pub(super) struct Login {
    pub startup: Vec<u8>,
    /// None unless it uses TLS.
    pub tls_offer: Option<Offer>,
    /// None unless it authenticated with SCRAM.
    pub keys: Option<Keys>,
    pub cancel_key: Vec<u8>,
    /// The replica's `ParameterStatus` messages and reports.
    pub messages: Vec<Vec<u8>>,
}

/// The code and the data of an `Authentication` message.
pub(super) fn authentication(message: &[u8]) -> Option<(u32, &[u8])> {
    let (code, data) = body(message).split_first_chunk().filter(|_| kind(message) == b'R')?;
    Some((u32::from_be_bytes(*code), data))
}

pub(super) fn open(
    proxy: &Proxy,
    client: &mut Stream,
    replica: &mut Stream,
    verifier: Verifier,
) -> io::Result<Opened> {
    let (patience, mut asked) = (Patience::of(LOGIN_WITHIN), Asked::default());
    while client.input.unread().is_empty() && !client.is_ended && !replica.is_ended {
        poll(&mut [(&mut *client, true), (&mut *replica, true)], Some(patience.slice()?))?;
    }
    let mut tls_offer = None;
    if is_direct_tls(client.input.unread()) {
        tls_offer = Some(encrypt_directly(proxy, client, replica, patience)?);
    }
    loop {
        if let Some((key, _)) = cancel_request(client.input.unread()) {
            let session = proxy.sessions.find(key);
            // The replica logs a wrong key.
            replica.send(&cancel(session.as_ref().map_or(key, |session| &session.replica_key)));
            if let Some(session) = session {
                session.cancel();
            }
            // The client waits for the end of this connection, so that the request cannot hit a later statement.
            replica.until(patience, |replica| Ok(replica.is_ended.then_some(())))?;
            return Ok(Opened::Finished);
        }
        let (packet, bytes) = match parse(client.input.unread(), &mut asked) {
            Ok(Some((packet, length))) => (packet, client.input.take(length).to_vec()),
            Ok(None) if client.is_ended || replica.is_ended => return Ok(Opened::Finished),
            Ok(None) => {
                poll(&mut [(&mut *client, true), (&mut *replica, true)], Some(patience.slice()?))?;
                continue;
            }
            Err(malformed) => {
                client.send(&fatal(malformed.sqlstate(), &malformed.to_string(), ""));
                return Ok(Opened::Finished);
            }
        };
        match packet {
            Packet::Tls if client.tls.is_none() => {
                tls_offer = encrypt(proxy, client, replica, patience)?;
            }
            Packet::Tls | Packet::Gss => client.send(b"N"),
            _ if is_replication(&bytes) => {
                replica.send(&bytes);
                return Ok(Opened::Replication);
            }
            _ => {
                let account = Account::of(&bytes);
                proxy.catch_up.wait(&*proxy.cluster, proxy.timeouts, &account);
                replica.send(&with_request(&bytes));
                let login = Login { startup: bytes, tls_offer, ..Login::default() };
                let opened = authenticate(client, replica, login, verifier, patience);
                proxy.catch_up.note(account, matches!(opened, Ok(Opened::Session(_))));
                return opened;
            }
        }
    }
}

/// Encrypts the replica's connection, which awaits a handshake, and then the client's in the same way (F16).
/// Both are encrypted or neither, so that `hostssl` rules and channel binding see the truth.
fn encrypt_both(
    proxy: &Proxy,
    client: &mut Stream,
    replica: &mut Stream,
    patience: Patience<'_>,
) -> io::Result<Offer> {
    let offer = Offer::read(client, replica, patience)?;
    let connection = tls::connect(replica, &offer, patience).and_then(|agreed| {
        tls::accept(&agreed, proxy.certificate.get(&*proxy.cluster, Some(&agreed.certificate))?)
    });
    let connection = connection.inspect_err(|_| {
        client.send(&tls::alert(replica.alert.unwrap_or(AlertDescription::InternalError)));
    })?;
    client.continue_tls(connection).map(|()| offer)
}

/// Answers a request for TLS. Returns none if the replica has TLS off.
fn encrypt(
    proxy: &Proxy,
    client: &mut Stream,
    replica: &mut Stream,
    patience: Patience<'_>,
) -> io::Result<Option<Offer>> {
    if !tls::request(replica, patience)? {
        client.send(b"N");
        return Ok(None);
    }
    // Once the handshake has begun, the client can no longer be told why it fails.
    if let Err(error) = proxy.certificate.get(&*proxy.cluster, None) {
        let text = "write forwarding cannot use the server's certificate; see the instance's log";
        client.send(&fatal("F0000", text, ""));
        return Err(error);
    }
    client.send(b"S");
    encrypt_both(proxy, client, replica, patience).map(Some)
}

/// Shakes hands with a client that has not asked first. Like PostgreSQL, this requires the protocol's name.
fn encrypt_directly(
    proxy: &Proxy,
    client: &mut Stream,
    replica: &mut Stream,
    patience: Patience<'_>,
) -> io::Result<Offer> {
    if !tls::request(replica, patience)? {
        return Err(io::Error::other("direct TLS with ssl = off"));
    }
    let offer = encrypt_both(proxy, client, replica, patience)?;
    let is_named = |client: &Stream| {
        let done = client.tls.as_ref().filter(|tls| !tls.is_handshaking());
        done.map(|tls| tls.alpn_protocol() == Some(ALPN))
    };
    loop {
        match is_named(client) {
            Some(true) => return Ok(offer),
            Some(false) => return Err(io::Error::other("direct TLS without ALPN")),
            None if client.is_ended || replica.is_ended => {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
            None => {
                poll(&mut [(&mut *client, true), (&mut *replica, true)], Some(patience.slice()?))?;
            }
        }
    }
}

/// The startup packet, with the request for reports as its last option.
fn with_request(startup: &[u8]) -> Vec<u8> {
    let (name, value) = REQUEST;
    let given = startup.get(4..startup.len() - 1).unwrap_or_default();
    // A startup packet is a message without a type.
    message(0, &[given, name.as_bytes(), b"\0", value.as_bytes(), b"\0\0"]).split_off(1)
}

fn is_replication(startup: &[u8]) -> bool {
    let is_off = |value: &[u8]| {
        let value = value.to_ascii_lowercase();
        let abbreviates = |word: &[u8]| !value.is_empty() && word.starts_with(&value);
        abbreviates(b"false") || abbreviates(b"no") || matches!(&value[..], b"0" | b"of" | b"off")
    };
    options(startup).filter(|(name, _)| *name == b"replication").any(|(_, value)| !is_off(value))
}

fn authenticate(
    client: &mut Stream,
    replica: &mut Stream,
    mut login: Login,
    verifier: Verifier,
    patience: Patience<'_>,
) -> io::Result<Opened> {
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    let (mut transcript, mut step) = (Transcript::default(), None);
    let mut replies = Vec::new();
    loop {
        while let Some(message) = replica.login_message()? {
            if let Some((code, data)) = authentication(&message) {
                step = Some(code);
                if code == SASL_CONTINUE {
                    transcript.server_first = text(data);
                }
            }
            match kind(&message) {
                b'K' => {
                    login.cancel_key = body(&message).to_vec();
                    continue;
                }
                REPORT => {
                    login.messages.push(message);
                    continue;
                }
                b'S' => login.messages.push(message.clone()),
                b'Z' => {
                    client.send(&replies);
                    if !transcript.client_final.is_empty() {
                        let user =
                            options(&login.startup).filter(|(name, _)| *name == b"user").last();
                        let stored =
                            user.and_then(|(_, user)| verifier(&text(user))).map(Zeroizing::new);
                        login.keys = stored.and_then(|stored| Keys::recover(&transcript, &stored));
                    }
                    return Ok(Opened::Session(Box::new(login)));
                }
                _ => {}
            }
            replies.extend(message);
        }
        client.send(&std::mem::take(&mut replies));
        // Anything but an answer to the replica stays for the session.
        while step.is_some_and(|step| step != AUTHENTICATED)
            && client.input.unread().first() == Some(&b'p')
            && let Some(message) = client.message(LOGIN_BYTES_MAX)?
        {
            let body = body(&message);
            match step {
                // The mechanism's name and a length come first.
                Some(SASL_START) => {
                    transcript.client_first =
                        text(body.get(string(body, 0).len() + 5..).unwrap_or_default());
                }
                Some(SASL_CONTINUE) => transcript.client_final = text(body),
                _ => {}
            }
            replica.send(&message);
        }
        if client.is_ended || replica.is_ended {
            return Ok(Opened::Finished);
        }
        let reads_client =
            client.input.unread().len() <= 2 * LOGIN_BYTES_MAX && !replica.is_congested();
        poll(&mut [(&mut *client, reads_client), (&mut *replica, true)], Some(patience.slice()?))?;
    }
}
