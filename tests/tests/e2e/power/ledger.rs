//! A client of either engine that keeps committing, and remembers which transactions were acknowledged.

use std::collections::BTreeSet;
use std::net::{SocketAddr, TcpStream};
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use anyhow::{Context as _, Result, anyhow, ensure};
use postgres::{NoTls, SimpleQueryMessage};

use super::site::Engine;

/// A machine without power closes no connection.
const SILENT_FOR: Duration = Duration::from_secs(3);
const ANSWERS_WITHIN: Duration = Duration::from_secs(20);
const REST: Duration = Duration::from_millis(20);

/// Where a database is reached.
#[derive(Clone)]
pub struct Endpoint {
    pub engine: Engine,
    pub addresses: Vec<SocketAddr>,
    pub password: &'static str,
}

pub enum Session {
    PostgreSql(Box<postgres::Client>),
    MariaDb(mywire::Client<TcpStream>),
}

impl Endpoint {
    /// Through the first address that answers.
    pub fn connect(&self) -> Result<Session> {
        let mut outcome = Err(anyhow!("the endpoint has no address"));
        for address in &self.addresses {
            outcome = outcome.or_else(|_| self.connect_to(*address));
        }
        outcome
    }

    fn connect_to(&self, address: SocketAddr) -> Result<Session> {
        if self.engine == Engine::MariaDb {
            let stream = TcpStream::connect_timeout(&address, SILENT_FOR)?;
            rustix::net::sockopt::set_socket_keepalive(&stream, true)?;
            rustix::net::sockopt::set_tcp_keepidle(&stream, SILENT_FOR / 3)?;
            rustix::net::sockopt::set_tcp_keepintvl(&stream, SILENT_FOR / 3)?;
            stream.set_read_timeout(Some(ANSWERS_WITHIN))?;
            return Ok(Session::MariaDb(mywire::Client::login(stream, "root", self.password)?));
        }
        let mut config = postgres::Config::new();
        config.hostaddr(address.ip()).port(address.port()).user("postgres").password(self.password);
        config.connect_timeout(SILENT_FOR).tcp_user_timeout(SILENT_FOR);
        config.keepalives_idle(SILENT_FOR / 3).keepalives_interval(SILENT_FOR / 3);
        Ok(Session::PostgreSql(Box::new(config.connect(NoTls)?)))
    }
}

impl Session {
    /// The first column of the result.
    pub fn query(&mut self, sql: &str) -> Result<Vec<String>> {
        Ok(match self {
            Session::MariaDb(client) => {
                client.query(sql)?.rows.into_iter().filter_map(|mut row| row.remove(0)).collect()
            }
            Session::PostgreSql(client) => {
                let first = |message| match message {
                    SimpleQueryMessage::Row(row) => row.get(0).map(str::to_owned),
                    _ => None,
                };
                client.simple_query(sql)?.into_iter().filter_map(first).collect()
            }
        })
    }

    /// Checks that it has these transactions, and none by half.
    pub fn check(&mut self, acknowledged: &BTreeSet<u64>) -> Result<()> {
        let found = self.query("select id from bank.entries")?;
        let found: BTreeSet<u64> = found.iter().map(|id| id.parse()).collect::<Result<_, _>>()?;
        let lost: Vec<_> = acknowledged.difference(&found).collect();
        assert!(lost.is_empty(), "acknowledged commits are lost: {lost:?}");
        let balance =
            "select sum(amount) - (select coalesce(sum(id), 0) from bank.entries) from bank.totals";
        assert_eq!(self.query(balance)?, ["0"], "a transaction is there by half");
        Ok(())
    }
}

/// The client stops when this is dropped.
pub struct Ledger {
    pub endpoint: Endpoint,
    acknowledged: Arc<Mutex<BTreeSet<u64>>>,
}

impl Ledger {
    pub fn start(endpoint: Endpoint) -> Result<Ledger> {
        let mut session = endpoint.connect()?;
        for statement in [
            "create schema if not exists bank",
            "create table if not exists bank.entries (id bigint primary key, note text)",
            "create table if not exists bank.totals (amount bigint)",
            "insert into bank.totals values (0)",
        ] {
            session.query(statement).context(statement)?;
        }
        let ledger = Ledger { endpoint: endpoint.clone(), acknowledged: Arc::default() };
        let acknowledged = Arc::downgrade(&ledger.acknowledged);
        std::thread::spawn(move || write(&endpoint, &acknowledged));
        Ok(ledger)
    }

    pub fn acknowledged(&self) -> BTreeSet<u64> {
        self.acknowledged.lock().expect("no panic").clone()
    }

    /// Fails unless more than `count` transactions have been acknowledged.
    pub fn is_beyond(&self, count: usize) -> Result<()> {
        ensure!(self.acknowledged().len() > count, "commits do not resume");
        Ok(())
    }
}

fn write(endpoint: &Endpoint, acknowledged: &Weak<Mutex<BTreeSet<u64>>>) {
    let mut session = None;
    for id in 1.. {
        let sql = format!(
            "begin; insert into bank.entries values ({id}, repeat(md5('{id}'), {}));
             update bank.totals set amount = amount + {id}; commit",
            id % 60
        );
        let open = session.take().map_or_else(|| endpoint.connect(), Ok);
        session = open.and_then(|mut open| open.query(&sql).map(|_| open)).ok();
        let Some(acknowledged) = acknowledged.upgrade() else { return };
        if session.is_some() {
            acknowledged.lock().expect("no panic").insert(id);
        }
        std::thread::sleep(if session.is_some() { REST } else { REST * 5 });
    }
}
