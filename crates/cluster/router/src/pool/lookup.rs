//! Answers PgBouncer's `auth_query` in a server's place (rule `logins-need-current-rules`).
//!
//! PgBouncer has no list of roles, and asks at every login, before it applies its rules. The answer waits until those rules and the
//! roles are known to be current. It always has a row: without one, PgBouncer 1.24 goes on with an empty secret for a user that
//! it has seen before.
//!
//! PgBouncer passes on to this connection what a trusted client has sent together with its startup packet. So the query's text is a
//! secret, and anything but that query and [`CHECK_QUERY`] ends the connection.

use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use pgwire::frames::{Frames, columns, kind, message};
use pgwire::messages::fatal;
use pgwire::replies;
use pgwire::startup::{Asked, PACKET_BYTES_MAX, Packet, parse};
use ring::hmac;
use tokio::net::TcpStream;
use tokio::sync::watch;
use tokio::time::{sleep_until, timeout};

use super::accounts::{Accounts, decoy};
use super::names::{NAME_BYTES_MAX, PoolName, REFUSED_USER, is_representable};
use crate::relay::{read_more, write_all};

/// A login is judged by what was in force on the server at most this long before it.
pub(super) const AGE_MAX: Duration = Duration::from_secs(2);
/// With this, PgBouncer tests a connection that has been idle.
pub(super) const CHECK_QUERY: &str = "select 1 as pooler_check";
/// How long a login waits while there is a server whose rules cannot be read or loaded.
const BLOCKED_WAIT: Duration = Duration::from_secs(10);
/// Anybody can make up databases, and PgBouncer would keep a connection to each for a minute.
const UNKNOWN_DATABASE_IDLE: Duration = Duration::from_secs(1);

/// What the supervisor tells the lookups.
#[derive(Clone, Default)]
pub(super) struct Directory {
    pub accounts: Arc<Accounts>,
    /// Those of the writer to which writes are forwarded. It may be far ahead.
    pub writers_accounts: Option<Arc<Accounts>>,
    /// The accounts and PgBouncer's rules have every change that was in force at this time.
    pub current_at: Option<Instant>,
    /// The pools that must get no new client, although their role may log in.
    pub barred: BTreeSet<PoolName>,
    /// The same for all pools of these roles.
    pub reused: BTreeSet<String>,
    /// When PgBouncer last took other TLS restrictions. A client that was here before has shaken hands under the old ones.
    pub tls_changed_at: Option<Instant>,
    pub is_blocked: bool,
    /// How long a login waits while there is no server.
    pub wait: Duration,
}

impl Directory {
    /// The user that the client becomes, and its secret.
    ///
    /// Unless its pool is barred, a client for a database that it may not use gets the server's own error.
    fn row(&self, key: &hmac::Key, pool: &PoolName) -> Vec<String> {
        let is_open = is_representable(&pool.database)
            && self
                .writers_accounts
                .as_ref()
                .is_none_or(|writers| writers.confirms(&self.accounts, pool))
            && !self.barred.contains(pool)
            && !self.reused.contains(&pool.role);
        let account = self.accounts.role(&pool.role).filter(|_| is_open);
        let verifier = account.and_then(|account| account.verifier.clone());
        let user = if account.is_some() { &pool.role } else { REFUSED_USER };
        vec![user.to_owned(), verifier.unwrap_or_else(|| decoy(key, &pool.role))]
    }
}

/// One of PgBouncer's connections for lookups, of which each database has its own.
pub(super) struct Lookups<'a> {
    pub stream: TcpStream,
    pub database: String,
    pub directory: watch::Receiver<Directory>,
    pub decoy_key: &'a hmac::Key,
    pub query: &'a str,
    /// Tells the supervisor that a client is logging in.
    pub note_login: &'a (dyn Fn() + Sync),
}

impl Lookups<'_> {
    pub async fn serve(mut self) -> io::Result<()> {
        let mut input = Frames::default();
        read_startup(&self.stream).await?;
        write_all(&self.stream, &replies::welcome()).await?;
        let lookup = message(b'P', &[b"\0", self.query.as_bytes(), b"\0\0\0"]);
        let check = message(b'Q', &[CHECK_QUERY.as_bytes(), b"\0"]);
        loop {
            let first = self.next_message(&mut input).await?;
            if first == lookup {
                let role = bound_name(&self.next_message(&mut input).await?);
                while kind(&self.next_message(&mut input).await?) != b'S' {}
                self.answer(role.ok_or(io::ErrorKind::InvalidData)?).await?;
            } else if first == check {
                write_all(&self.stream, &replies::result(&[])).await?;
            } else {
                let why =
                    "a pooled client must wait for the end of its login before it sends a query";
                return write_all(&self.stream, &fatal("08P01", why, "")).await;
            }
        }
    }

    async fn next_message(&self, input: &mut Frames) -> io::Result<Vec<u8>> {
        loop {
            match input.message(PACKET_BYTES_MAX).map_err(|_| io::ErrorKind::InvalidData)? {
                Some(message) => return Ok(message.to_vec()),
                None => self.receive(input).await?,
            }
        }
    }

    async fn receive(&self, input: &mut Frames) -> io::Result<()> {
        let is_unknown = self.directory.borrow().accounts.lacks_database(&self.database);
        let limit = if is_unknown { UNKNOWN_DATABASE_IDLE } else { Duration::MAX };
        let mut bytes = Vec::new();
        if timeout(limit, read_more(&self.stream, &mut bytes)).await?? == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        input.push(&bytes);
        Ok(())
    }

    async fn answer(&mut self, role: String) -> io::Result<()> {
        let reply = match self.look_up(&PoolName { database: self.database.clone(), role }).await {
            Ok(row) => [message(b'1', &[]), message(b'2', &[]), replies::result(&[row])].concat(),
            Err(why) => fatal("57P03", why, ""),
        };
        write_all(&self.stream, &reply).await
    }

    async fn look_up(&mut self, pool: &PoolName) -> Result<Vec<String>, &'static str> {
        let arrived = Instant::now();
        (self.note_login)();
        loop {
            let wait = {
                let directory = self.directory.borrow_and_update();
                if directory.tls_changed_at > Some(arrived) {
                    return Err("the TLS settings have changed during this login");
                }
                if directory.current_at.is_some_and(|at| at + AGE_MAX >= arrived) {
                    return Ok(directory.row(self.decoy_key, pool));
                }
                if directory.is_blocked { directory.wait.min(BLOCKED_WAIT) } else { directory.wait }
            };
            tokio::select! {
                changed = self.directory.changed() => changed.map_err(|_| "the pooler is stopping")?,
                () = sleep_until((arrived + wait).into()) => {
                    return Err("the server's authentication rules are not available; see `sixfold cluster show`");
                }
            }
        }
    }
}

/// Declines encryption, and reads PgBouncer's startup packet.
pub(super) async fn read_startup(stream: &TcpStream) -> io::Result<()> {
    let (mut asked, mut bytes) = (Asked::default(), Vec::new());
    loop {
        match parse(&bytes, &mut asked).map_err(io::Error::other)? {
            Some((Packet::Start, _)) => return Ok(()),
            Some((_, length)) => {
                bytes.drain(..length);
                write_all(stream, b"N").await?;
            }
            None => {
                if read_more(stream, &mut bytes).await? == 0 {
                    return Err(io::ErrorKind::UnexpectedEof.into());
                }
            }
        }
    }
}

/// The parameter of a `Bind`, cut as the server would. It follows two empty names and no formats, in the form of a row.
fn bound_name(bind: &[u8]) -> Option<String> {
    let name = (*columns(bind.get(4..)?)?.first()?)?;
    Some(String::from_utf8_lossy(&name[..name.len().min(NAME_BYTES_MAX)]).into_owned())
}

#[cfg(test)]
mod tests {
    use registry::pool_access::Access;

    use super::*;

    #[test]
    fn a_lagging_replica_admits_no_role_that_has_changed_on_the_writer() {
        let accounts = |name: &str, digit: &str| {
            let roles = vec![(name.to_owned(), format!("md5{}", digit.repeat(32)))];
            Arc::new(Accounts::new(&Access { roles, ..Access::default() }, &mut Vec::new()))
        };
        let user = |writers| {
            let directory = Directory {
                accounts: accounts("ann", "1"),
                writers_accounts: Some(writers),
                ..Directory::default()
            };
            let pool = PoolName { database: "shop".to_owned(), role: "ann".to_owned() };
            directory.row(&hmac::Key::new(hmac::HMAC_SHA256, b"key"), &pool).remove(0)
        };
        let writers = [accounts("ann", "1"), accounts("ann", "2"), accounts("bob", "1")];
        assert_eq!(writers.map(user), ["ann", REFUSED_USER, REFUSED_USER]);
    }
}
