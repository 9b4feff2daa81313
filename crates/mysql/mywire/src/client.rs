//! A blocking client without TLS. It logs in with `mysql_native_password` or `caching_sha2_password` or, on a Unix socket,
//! as its system user.

use std::io::{BufReader, Read, Write};

use ring::digest::{SHA1_FOR_LEGACY_USE_ONLY, SHA256, digest};

use crate::packet::{self, PAYLOAD_BYTES_MAX, ServerError};
use crate::server::Reply;

/// Long passwords, protocol 4.1, transactions, secure login, several statements and results, login plugins.
pub(crate) const CAPABILITIES: u32 = 0x1 | 0x200 | 0x2000 | 0x8000 | 0x1_0000 | 0x2_0000 | 0x8_0000;
pub(crate) const UTF8MB4: u8 = 45;
const QUERY: u8 = 3;
pub(crate) const OK: u8 = 0;
/// Ends a list, or asks for another login method.
pub(crate) const END: u8 = 0xfe;
pub(crate) const MORE_RESULTS: u8 = 8;
/// With `caching_sha2_password`, the server either knows the proof, or asks for the password itself.
pub(crate) const PROOF_IS_KNOWN: &[u8] = &[1, 3];
const SEND_PASSWORD: &[u8] = &[1, 4];

/// Why a request failed.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The server refused it.
    #[error(transparent)]
    Server(#[from] ServerError),
    /// The connection failed.
    #[error(transparent)]
    Io(#[from] std::io::Error),
    /// The server's answer makes no sense.
    #[error("unexpected packet from the server")]
    Protocol,
}

impl Error {
    /// The server's error number, if it sent one.
    #[must_use]
    pub fn code(&self) -> Option<u16> {
        if let Error::Server(error) = self { Some(error.code) } else { None }
    }
}

/// A result set.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Rows {
    /// The names of the columns.
    pub columns: Vec<String>,
    /// The values as text; `None` is NULL.
    pub rows: Vec<Vec<Option<String>>>,
}

impl Rows {
    /// This column of the first row.
    #[must_use]
    pub fn get(&self, column: &str) -> Option<&str> {
        let index = self.columns.iter().position(|name| name == column)?;
        self.rows.first()?.get(index)?.as_deref()
    }

    /// The first value of the first row.
    #[must_use]
    pub fn value(&self) -> Option<&str> {
        self.rows.first()?.first()?.as_deref()
    }
}

/// A session. After an error other than [`Error::Server`] it must be dropped.
#[derive(Debug)]
pub struct Client<S> {
    stream: BufReader<S>,
    sequence: u8,
}

impl<S: Read + Write> Client<S> {
    /// Logs in on a new connection.
    ///
    /// # Errors
    /// When the server refuses, or the connection fails.
    pub fn login(stream: S, user: &str, password: &str) -> Result<Client<S>, Error> {
        Client::login_with(stream, user, password, false)
    }

    /// The same on a connection that no third party can read, such as a Unix socket. MySQL asks for the password itself
    /// at an account's first login after a start.
    #[doc(hidden)]
    pub fn login_privately(stream: S, user: &str, password: &str) -> Result<Client<S>, Error> {
        Client::login_with(stream, user, password, true)
    }

    fn login_with(
        stream: S,
        user: &str,
        password: &str,
        is_private: bool,
    ) -> Result<Client<S>, Error> {
        let mut client = Client { stream: BufReader::new(stream), sequence: 0 };
        let challenge = packet::challenge(&client.receive()?).ok_or(Error::Protocol)?;
        let proof = prove(password, &challenge);
        let sizes = [CAPABILITIES, 1 << 30].map(u32::to_le_bytes).concat();
        let (charset, name, length) = ([UTF8MB4], user.as_bytes(), [0, proof.len() as u8]);
        let method = b"mysql_native_password\0";
        client.send(&[&sizes[..], &charset, &[0; 23], name, &length, &proof, method].concat())?;
        loop {
            match &client.receive()?[..] {
                [OK, ..] => return Ok(client),
                [END, request @ ..] => {
                    let challenge = |method: &[u8]| request.strip_prefix(method)?.get(..20);
                    client.send(
                        &match (challenge(method), challenge(b"caching_sha2_password\0")) {
                            (Some(challenge), _) => prove(password, challenge),
                            (_, Some(challenge)) => prove_with_sha2(password, challenge),
                            (None, None) => return Err(Error::Protocol),
                        },
                    )?;
                }
                PROOF_IS_KNOWN => {}
                SEND_PASSWORD if is_private => {
                    client.send(&[password.as_bytes(), &[0]].concat())?
                }
                SEND_PASSWORD => {
                    let why =
                        "the server wants the password itself, which needs TLS or its Unix socket";
                    return Err(std::io::Error::new(std::io::ErrorKind::Unsupported, why).into());
                }
                _ => return Err(Error::Protocol),
            }
        }
    }

    /// Runs statements that are separated by semicolons, and returns the last result set.
    ///
    /// # Errors
    /// The first statement's that fails, or the connection's.
    pub fn query(&mut self, sql: &str) -> Result<Rows, Error> {
        self.sequence = 0;
        self.send(&[&[QUERY], sql.as_bytes()].concat())?;
        let mut last = Rows::default();
        loop {
            let first = self.receive()?;
            let status = match first.strip_prefix(&[OK]) {
                Some(mut rest) => {
                    packet::take_number(&mut rest).and_then(|_| packet::take_number(&mut rest));
                    rest.first().copied()
                }
                None => {
                    let (columns, _) = self.list()?;
                    let (rows, status) = self.list()?;
                    // A column's description begins like a row: catalog, database, two table names, then its name.
                    let columns = columns.iter().map(|column| name_of(column));
                    let rows = rows.iter().map(|row| packet::row(row));
                    last.columns = columns.collect::<Option<_>>().ok_or(Error::Protocol)?;
                    last.rows = rows.collect::<Option<_>>().ok_or(Error::Protocol)?;
                    status
                }
            };
            if status.ok_or(Error::Protocol)? & MORE_RESULTS == 0 {
                return Ok(last);
            }
        }
    }

    /// Sends a command of any kind that has one reply. Values stay bytes, and columns are not described.
    ///
    /// # Errors
    /// The connection's. The server's own error is a reply.
    #[doc(hidden)]
    pub fn request(&mut self, command: &[u8]) -> Result<Reply, Error> {
        self.sequence = 0;
        self.send(command)?;
        let first = match self.receive() {
            Err(Error::Server(error)) => return Ok(Reply::Error(error)),
            first => first?,
        };
        if let Some(mut rest) = first.strip_prefix(&[OK]) {
            return packet::take_number(&mut rest).map(Reply::Done).ok_or(Error::Protocol);
        }
        self.list()?;
        let (rows, _) = self.list()?;
        let rows = rows.iter().map(|row| packet::values(row, <[u8]>::to_vec));
        Ok(Reply::Rows(Vec::new(), rows.collect::<Option<_>>().ok_or(Error::Protocol)?))
    }

    /// The payloads up to an end marker, and the low byte of the status in that.
    fn list(&mut self) -> Result<(Vec<Vec<u8>>, Option<u8>), Error> {
        let mut payloads = Vec::new();
        loop {
            let payload = self.receive()?;
            if payload.len() < 9 && payload.first() == Some(&END) {
                return Ok((payloads, payload.get(3).copied()));
            }
            payloads.push(payload);
        }
    }

    fn send(&mut self, payload: &[u8]) -> Result<(), Error> {
        Ok(self.stream.get_mut().write_all(&packet::encode(self.sequence, payload))?)
    }

    fn receive(&mut self) -> Result<Vec<u8>, Error> {
        let mut payload = Vec::new();
        loop {
            let mut header = [0; packet::HEADER_BYTES];
            self.stream.read_exact(&mut header)?;
            self.sequence = header[3].wrapping_add(1);
            let (start, length) = (payload.len(), packet::length(header));
            payload.resize(start + length, 0);
            self.stream.read_exact(&mut payload[start..])?;
            if length < PAYLOAD_BYTES_MAX {
                return ServerError::parse(&payload).map_or(Ok(payload), |error| Err(error.into()));
            }
        }
    }
}

fn name_of(mut column: &[u8]) -> Option<String> {
    let mut text = || {
        let length = usize::try_from(packet::take_number(&mut column)?).ok()?;
        let (text, rest) = column.split_at_checked(length)?;
        column = rest;
        Some(text)
    };
    std::iter::from_fn(&mut text).nth(4).map(|name| String::from_utf8_lossy(name).into_owned())
}

fn sha1(bytes: &[u8]) -> Vec<u8> {
    digest(&SHA1_FOR_LEGACY_USE_ONLY, bytes).as_ref().to_vec()
}

/// The answer to a `mysql_native_password` challenge.
pub(crate) fn prove(password: &str, challenge: &[u8]) -> Vec<u8> {
    if password.is_empty() {
        return Vec::new();
    }
    let once = sha1(password.as_bytes());
    let mask = sha1(&[challenge, &sha1(&once)].concat());
    once.iter().zip(mask).map(|(byte, mask)| byte ^ mask).collect()
}

/// The answer to a `caching_sha2_password` challenge.
pub(crate) fn prove_with_sha2(password: &str, challenge: &[u8]) -> Vec<u8> {
    if password.is_empty() {
        return Vec::new();
    }
    let once = digest(&SHA256, password.as_bytes());
    let mask = digest(&SHA256, &[digest(&SHA256, once.as_ref()).as_ref(), challenge].concat());
    once.as_ref().iter().zip(mask.as_ref()).map(|(byte, mask)| byte ^ mask).collect()
}

/// What `PASSWORD()` returns for this password.
#[must_use]
pub fn password_hash(password: &str) -> String {
    let digits = sha1(&sha1(password.as_bytes())).into_iter().map(|byte| format!("{byte:02X}"));
    std::iter::once("*".to_owned()).chain(digits).collect()
}

/// A string literal, for a session whose `sql_mode` does not have `NO_BACKSLASH_ESCAPES`.
#[must_use]
pub fn quote(text: &str) -> String {
    let escaped = text.replace('\\', r"\\").replace('\'', "''");
    format!("'{}'", escaped.replace('\n', r"\n").replace('\r', r"\r").replace('\0', r"\0"))
}

/// A name in backquotes.
#[must_use]
pub fn identifier(name: &str) -> String {
    format!("`{}`", name.replace('`', "``"))
}
