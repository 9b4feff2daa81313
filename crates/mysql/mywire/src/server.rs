//! The server's side of a connection, without TLS: a login, commands, and replies in the text protocol.

use std::io::{self, BufReader, ErrorKind, Read, Write};

use crate::client::{
    CAPABILITIES, END, MORE_RESULTS, OK, PROOF_IS_KNOWN, UTF8MB4, prove, prove_with_sha2,
};
use crate::packet::{self, PAYLOAD_BYTES_MAX, ServerError};

const AUTOCOMMIT: u8 = 2;
const NULL: u8 = 0xfb;
const VARCHAR: u8 = 0xfd;
/// The size of the fixed part of a login, which the user's name follows.
const LOGIN_HEAD_BYTES: usize = 32;

/// A column of a result set.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Column {
    /// Its name.
    pub name: Vec<u8>,
    /// The protocol's number for its type.
    pub kind: u8,
    /// The number of its collation.
    pub collation: u16,
    /// The protocol's column flags.
    pub flags: u16,
}

impl Column {
    /// A column of text.
    #[must_use]
    pub fn new(name: &[u8]) -> Column {
        Column { name: name.to_vec(), kind: VARCHAR, collation: UTF8MB4.into(), flags: 0 }
    }
}

/// The outcome of a statement.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub enum Reply {
    /// It has changed so many rows.
    Done(u64),
    /// A result set; `None` is NULL.
    Rows(Vec<Column>, Vec<Vec<Option<Vec<u8>>>>),
    /// It has failed.
    Error(ServerError),
}

/// A client that has logged in. Replies are buffered until the next command is awaited.
#[derive(Debug)]
pub struct Connection<S> {
    stream: BufReader<S>,
    sequence: u8,
    unsent: Vec<u8>,
}

impl<S: Read + Write> Connection<S> {
    /// Greets a client as a server of this version. Without a password, everybody is admitted.
    ///
    /// # Errors
    /// When the password is wrong, or the connection fails.
    pub fn accept(
        stream: S,
        version: &str,
        challenge: &[u8; 20],
        password: Option<&str>,
    ) -> io::Result<Connection<S>> {
        let expected = password.map(|password| prove(password, challenge));
        let mut client =
            Connection::admit(stream, version, challenge, b"mysql_native_password", expected)?;
        client.reply(&Reply::Done(0), false);
        Ok(client)
    }

    /// The same with `caching_sha2_password`, which is all that MySQL 9.7 has built in.
    #[doc(hidden)]
    pub fn accept_with_sha2(
        stream: S,
        version: &str,
        challenge: &[u8; 20],
        password: Option<&str>,
    ) -> io::Result<Connection<S>> {
        let expected = password.map(|password| prove_with_sha2(password, challenge));
        let mut client =
            Connection::admit(stream, version, challenge, b"caching_sha2_password", expected)?;
        client.send(PROOF_IS_KNOWN);
        client.reply(&Reply::Done(0), false);
        Ok(client)
    }

    /// Greets a client, and refuses it unless its login has the expected proof.
    fn admit(
        stream: S,
        version: &str,
        challenge: &[u8; 20],
        method: &[u8],
        expected: Option<Vec<u8>>,
    ) -> io::Result<Connection<S>> {
        let mut client =
            Connection { stream: BufReader::new(stream), sequence: 0, unsent: Vec::new() };
        let flags = CAPABILITIES.to_le_bytes();
        let fixed = [0, flags[0], flags[1], UTF8MB4, AUTOCOMMIT, 0, flags[2], flags[3], 21];
        let (first, second) = challenge.split_at(8);
        client.send(
            &[
                &[10],
                version.as_bytes(),
                &[0; 5],
                first,
                &fixed,
                &[0; 10],
                second,
                &[0],
                method,
                &[0],
            ]
            .concat(),
        );
        let login = client.command()?;
        let proof = packet::plain_login(&login)
            .and_then(|user| login.get(LOGIN_HEAD_BYTES + user.len() + 2..));
        if expected.is_some_and(|expected| !proof.is_some_and(|proof| proof.starts_with(&expected)))
        {
            let error = ServerError { code: 1045, message: "Access denied".to_owned() };
            client.reply(&Reply::Error(error), false);
            return client.flush().and(Err(ErrorKind::PermissionDenied.into()));
        }
        Ok(client)
    }

    /// Waits for the next command. Its first byte is its kind.
    ///
    /// # Errors
    /// When it has 16 MiB or more, or the connection fails.
    pub fn command(&mut self) -> io::Result<Vec<u8>> {
        self.flush()?;
        let mut header = [0; packet::HEADER_BYTES];
        self.stream.read_exact(&mut header)?;
        self.sequence = header[3].wrapping_add(1);
        if packet::length(header) == PAYLOAD_BYTES_MAX {
            let error =
                ServerError { code: 1153, message: "A command must be below 16 MiB".to_owned() };
            self.reply(&Reply::Error(error), false);
            return self.flush().and(Err(ErrorKind::InvalidData.into()));
        }
        let mut payload = vec![0; packet::length(header)];
        self.stream.read_exact(&mut payload).map(|()| payload)
    }

    /// Adds a reply. `has_more` announces another to the same command.
    pub fn reply(&mut self, reply: &Reply, has_more: bool) {
        let status = AUTOCOMMIT | if has_more { MORE_RESULTS } else { 0 };
        match reply {
            Reply::Done(rows) => {
                self.send(&[&[OK][..], &number(*rows), &[0, status, 0, 0, 0]].concat())
            }
            Reply::Error(ServerError { code, message }) => {
                self.send(
                    &[&[0xff][..], &code.to_le_bytes(), b"#HY000", message.as_bytes()].concat(),
                );
            }
            Reply::Rows(columns, rows) => {
                self.send(&number(columns.len() as u64));
                columns.iter().for_each(|column| self.send(&describe(column)));
                self.send(&[END, 0, 0, status, 0]);
                for row in rows {
                    let values = row.iter().map(|value| value.as_deref().map_or(vec![NULL], text));
                    self.send(&values.collect::<Vec<_>>().concat());
                }
                self.send(&[END, 0, 0, status, 0]);
            }
        }
    }

    /// Adds a payload of any kind.
    pub fn send(&mut self, payload: &[u8]) {
        self.unsent.extend(packet::encode(self.sequence, payload));
        self.sequence = self.sequence.wrapping_add((payload.len() / PAYLOAD_BYTES_MAX + 1) as u8);
    }

    /// Sends what was added.
    ///
    /// # Errors
    /// The connection's.
    pub fn flush(&mut self) -> io::Result<()> {
        self.stream.get_mut().write_all(&std::mem::take(&mut self.unsent))
    }
}

fn number(value: u64) -> Vec<u8> {
    let digits = value.to_le_bytes();
    match value {
        ..=0xfa => vec![digits[0]],
        0xfb..=0xff_ffff => [&[0xfd], &digits[..3]].concat(),
        _ => [&[0xfe], &digits[..]].concat(),
    }
}

fn text(bytes: &[u8]) -> Vec<u8> {
    [&number(bytes.len() as u64), bytes].concat()
}

fn describe(Column { name, kind, collation, flags }: &Column) -> Vec<u8> {
    let names = [&b"def"[..], b"", b"", b"", name, b""].map(text).concat();
    let (collation, flags) = (collation.to_le_bytes(), flags.to_le_bytes());
    [&names[..], &[12], &collation, &[0xff, 0xff, 0, 0, *kind], &flags, &[0; 3]].concat()
}

#[cfg(test)]
mod tests {
    use std::os::unix::net::UnixStream;

    use super::*;
    use crate::Client;

    #[test]
    fn only_a_client_with_the_password_gets_its_rows() {
        let ask = |password: &str| {
            let (near, far) = UnixStream::pair().expect("a pair");
            std::thread::spawn(|| {
                let mut client = Connection::accept(far, "1.0", &[b'c'; 20], Some("right"))?;
                let rows = vec![vec![Some(client.command()?[1..].repeat(200))], vec![None]];
                client.reply(&Reply::Done(300), true);
                client.reply(&Reply::Rows(vec![Column::new(b"echo")], rows), false);
                client.flush()
            });
            Client::login(near, "ann", password)?.query("ab")
        };
        assert_eq!(ask("right").expect("admitted").rows, [[Some("ab".repeat(200))], [None]]);
        for wrong in ["", "wrong"] {
            assert_eq!(ask(wrong).expect_err("refused").code(), Some(1045));
        }
    }
}
