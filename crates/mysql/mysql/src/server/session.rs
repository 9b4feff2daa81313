//! The daemon's sessions in a server, on the socket that the preload library serves (rule M14).

use std::fs::{self, File};
use std::os::fd::AsRawFd as _;
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::{Path, PathBuf};
use std::time::Duration;

use crate::layout::RUN;

/// The server's own socket, the library's, and client options for that.
pub const SOCKET: &str = "mysqld.sock";
pub const ADMIN_SOCKET: &str = mysql_seam::ADMIN_SOCKET;
pub const LOGIN: &str = "client.cnf";
/// The server frees the memory of such a session's statements only when the session ends.
const QUERIES_MAX: u32 = 200;

pub type Session = mywire::Client<UnixStream>;

/// The name of a file in `run` for the replica's server with this number. The plain name leads to the current server.
pub fn numbered(name: &str, number: Option<u64>) -> String {
    number.map_or(name.to_owned(), |number| format!("{name}.{number}"))
}

/// Calls `open` with a short path to `name` in the `run` folder of an instance: a socket's path has at most 107 bytes.
pub fn in_run<T>(
    dir: &Path,
    name: &str,
    open: impl FnOnce(PathBuf) -> std::io::Result<T>,
) -> std::io::Result<T> {
    let run = File::open(dir.join(RUN))?;
    open(format!("/proc/self/fd/{}/{name}", run.as_raw_fd()).into())
}

pub fn listen_in_run(dir: &Path, name: &str) -> std::io::Result<UnixListener> {
    in_run(dir, name, fs::remove_file).ok(); // binding fails if this did
    in_run(dir, name, UnixListener::bind)
}

/// A session with all privileges on the server of the instance in `dir`.
///
/// # Errors
/// When the server is not running, or this user cannot read the directory.
pub fn connect(dir: &Path) -> Result<mywire::Client<UnixStream>, mywire::Error> {
    let login = in_run(dir, LOGIN, fs::read_to_string)?;
    let Some(password) = login.lines().find_map(|line| line.strip_prefix("password=")) else {
        return Reconnecting::new(dir, None).open();
    };
    // A daemon of release 0.2.0 has an account.
    let mut session =
        Session::login(in_run(dir, SOCKET, UnixStream::connect)?, "sixfold", password)?;
    session.query(mysql_seam::SESSION_SETTINGS)?;
    Ok(session)
}

/// A session that is opened when it is needed, and again after an error and from time to time.
pub struct Reconnecting {
    dir: PathBuf,
    socket: String,
    timeout: Option<Duration>,
    /// With the number of its queries.
    session: Option<(Session, u32)>,
}

impl Reconnecting {
    pub fn new(dir: &Path, server: Option<u64>) -> Reconnecting {
        Reconnecting {
            dir: dir.to_owned(),
            socket: numbered(ADMIN_SOCKET, server),
            timeout: None,
            session: None,
        }
    }

    /// Limits the wait for each answer.
    pub fn within(self, timeout: Duration) -> Reconnecting {
        Reconnecting { timeout: Some(timeout), ..self }
    }

    /// A session that lasts, for a transaction. Waits while the server starts.
    pub fn open(&self) -> Result<Session, mywire::Error> {
        let socket = in_run(&self.dir, &self.socket, UnixStream::connect)?;
        socket.set_read_timeout(self.timeout)?;
        Session::login(socket, "sixfold", "")
    }

    pub fn query(&mut self, sql: &str) -> Result<mywire::Rows, mywire::Error> {
        let (mut session, queries) = match self.session.take() {
            Some((session, queries)) if queries < QUERIES_MAX => (session, queries),
            _ => (self.open()?, 0),
        };
        let rows = session.query(sql)?;
        self.session = Some((session, queries + 1));
        Ok(rows)
    }
}
