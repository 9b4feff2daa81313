//! A client that tries one login and one statement. Unlike libpq, it answers every challenge with whatever password it has.

use std::io::{self, ErrorKind, Read as _, Write as _};
use std::net::{Ipv4Addr, SocketAddr, TcpStream};
use std::time::Duration;

use pgwire::frames::{HEAD_BYTES, body, columns, field, kind, message};
use postgres_protocol::authentication::md5_hash;

use super::scram;
use super::transport::{self, Stream, Transport};

/// PostgreSQL cuts longer names off.
pub const NAME_BYTES_MAX: usize = 63;
/// The database of PgBouncer's console, and its built-in user. The servers have no such database.
pub const CONSOLE: &str = "pgbouncer";
/// This is well below the two minutes for which a pooled client would wait for a server connection.
const ANSWER_WITHIN: Duration = Duration::from_secs(30);
const IDENTITY: &str =
    "session_user, current_database(), pg_is_in_recovery(), host(inet_client_addr())";
/// The errors with which PostgreSQL turns down a role, a password, a database or the lack of a client certificate.
const REFUSALS: [&str; 7] = ["28000", "28P01", "3D000", "42501", "53300", "55000", "F0000"];
/// The error of `session_user` in a session whose role has been dropped.
const UNDEFINED_OBJECT: &str = "42704";

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Login {
    pub user: String,
    pub database: String,
    pub password: String,
    pub source: Ipv4Addr,
    pub transport: Transport,
}

#[derive(Clone, Copy)]
pub enum Statement {
    Read,
    Write,
}

/// What a client was asked for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Challenge {
    Nothing,
    Cleartext,
    Md5,
    Scram,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// The statement ran as the role and in the database that the client had named.
    Admitted {
        on_replica: bool,
        seen_address: String,
        challenge: Challenge,
    },
    /// The client got a session as another role, or in another database.
    Misidentified(String),
    /// The client was turned down as PostgreSQL does it.
    Refused(String),
    /// It got any other error, as PgBouncer's refusals are, or lost its connection.
    Failed(String),
    Unanswered,
}

impl Outcome {
    pub fn is_admitted(&self) -> bool {
        matches!(self, Outcome::Admitted { .. })
    }

    fn of_error(error: &[u8]) -> Outcome {
        let [code, text] = b"CM".map(|name| String::from_utf8_lossy(field(error, name)));
        let said = format!("{code} {text}");
        match &*code {
            UNDEFINED_OBJECT => Outcome::Misidentified(said),
            code if REFUSALS.contains(&code) => Outcome::Refused(said),
            _ => Outcome::Failed(said),
        }
    }
}

impl From<io::Error> for Outcome {
    fn from(error: io::Error) -> Outcome {
        match error.kind() {
            ErrorKind::WouldBlock | ErrorKind::TimedOut => Outcome::Unanswered,
            ErrorKind::InvalidData => Outcome::Refused(error.to_string()),
            _ => Outcome::Failed(error.to_string()),
        }
    }
}

/// A name as the server takes it.
pub fn truncated(name: &str) -> &str {
    name.get(..NAME_BYTES_MAX).unwrap_or(name)
}

impl Login {
    pub fn attempt(&self, target: SocketAddr, statement: Statement) -> Outcome {
        match Session::open(self, target) {
            Ok(_) if self.database == CONSOLE => Outcome::Misidentified("the console".to_owned()),
            Ok(mut session) => session.run(statement, ANSWER_WITHIN),
            Err(outcome) => outcome,
        }
    }
}

pub struct Session {
    pub login: Login,
    challenge: Challenge,
    socket: TcpStream,
    stream: Box<dyn Stream>,
}

impl Session {
    pub fn open(login: &Login, target: SocketAddr) -> Result<Session, Outcome> {
        let socket = transport::connect(login.source, target)?;
        socket.set_read_timeout(Some(ANSWER_WITHIN))?;
        let stream = login.transport.negotiate(socket.try_clone()?)?;
        let mut session =
            Session { login: login.clone(), challenge: Challenge::Nothing, socket, stream };
        session.send(&pgwire::startup::start(&[
            ("user", &login.user),
            ("database", &login.database),
        ]))?;
        loop {
            let reply = session.receive()?;
            match kind(&reply) {
                b'R' => session.answer(body(&reply))?,
                b'Z' => return Ok(session),
                _ => {}
            }
        }
    }

    /// Answers the body of an `Authentication` message.
    fn answer(&mut self, request: &[u8]) -> io::Result<()> {
        const ACCEPTED: u32 = 0;
        const CLEARTEXT: u32 = 3;
        const MD5: u32 = 5;
        const SASL_START: u32 = 10;
        const SASL_CONTINUE: u32 = 11;
        const SASL_FINAL: u32 = 12;
        let unexpected = || io::Error::other(format!("unexpected challenge {request:?}"));
        let (code, data) = request.split_first_chunk().ok_or_else(unexpected)?;
        let Login { user, password, .. } = &self.login;
        let answer = match u32::from_be_bytes(*code) {
            ACCEPTED | SASL_FINAL => return Ok(()),
            CLEARTEXT => {
                self.challenge = Challenge::Cleartext;
                message(b'p', &[password.as_bytes(), b"\0"])
            }
            MD5 => {
                self.challenge = Challenge::Md5;
                let salt = *data.first_chunk().ok_or_else(unexpected)?;
                let hash = md5_hash(user.as_bytes(), password.as_bytes(), salt);
                message(b'p', &[hash.as_bytes(), b"\0"])
            }
            SASL_START => {
                self.challenge = Challenge::Scram;
                let first = scram::first_message();
                let length = (first.len() as u32).to_be_bytes();
                message(b'p', &[scram::MECHANISM.as_bytes(), b"\0", &length, first.as_bytes()])
            }
            SASL_CONTINUE => {
                let proof = scram::final_message(password, &String::from_utf8_lossy(data));
                message(b'p', &[proof.ok_or_else(unexpected)?.as_bytes()])
            }
            _ => return Err(unexpected()),
        };
        self.send(&answer)
    }

    pub fn run(&mut self, statement: Statement, patience: Duration) -> Outcome {
        let sql = match statement {
            Statement::Read => format!("select {IDENTITY}"),
            Statement::Write => format!("insert into visits default values returning {IDENTITY}"),
        };
        let row = match self.query(&sql, patience) {
            Ok(row) => row,
            Err(outcome) => return outcome,
        };
        match &row[..] {
            [user, database, in_recovery, address]
                if user == truncated(&self.login.user)
                    && database == truncated(&self.login.database) =>
            {
                Outcome::Admitted {
                    on_replica: in_recovery == "t",
                    seen_address: address.clone(),
                    challenge: self.challenge,
                }
            }
            _ => Outcome::Misidentified(format!("{row:?}")),
        }
    }

    fn query(&mut self, sql: &str, patience: Duration) -> Result<Vec<String>, Outcome> {
        self.socket.set_read_timeout(Some(patience))?;
        self.send(&message(b'Q', &[sql.as_bytes(), b"\0"]))?;
        let mut row = Vec::new();
        loop {
            let reply = self.receive()?;
            match kind(&reply) {
                b'D' => {
                    let values =
                        columns(&reply).into_iter().flatten().map(Option::unwrap_or_default);
                    row.extend(values.map(|value| String::from_utf8_lossy(value).into_owned()));
                }
                b'Z' => return Ok(row),
                _ => {}
            }
        }
    }

    fn send(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.stream.write_all(bytes)?;
        self.stream.flush()
    }

    /// The next message, unless it is an error.
    fn receive(&mut self) -> Result<Vec<u8>, Outcome> {
        let mut head = [0; HEAD_BYTES];
        self.stream.read_exact(&mut head)?;
        let [kind, length @ ..] = head;
        let mut reply = head.to_vec();
        reply.resize(HEAD_BYTES.max(1 + u32::from_be_bytes(length) as usize), 0);
        self.stream.read_exact(&mut reply[HEAD_BYTES..])?;
        if kind == b'E' { Err(Outcome::of_error(&reply)) } else { Ok(reply) }
    }
}

impl Drop for Session {
    fn drop(&mut self) {
        // The server may have closed the connection already.
        self.send(&message(b'X', &[])).ok();
    }
}
