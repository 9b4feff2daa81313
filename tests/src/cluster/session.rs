//! Sessions with either engine, for tests that ask the same of both.

use std::io::ErrorKind;
use std::net::{SocketAddr, TcpStream};
use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

use anyhow::{Result, anyhow, ensure};
use postgres::{NoTls, SimpleQueryMessage};

/// A machine without power closes no connection.
const SILENT_FOR: Duration = Duration::from_secs(3);
const ANSWERS_WITHIN: Duration = Duration::from_secs(20);

/// A database server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Engine {
    /// The default.
    PostgreSql,
    /// That of the MySQL edition.
    MariaDb,
}

/// Where a database is reached.
#[derive(Clone)]
pub struct Endpoint {
    /// Whose protocol it speaks.
    pub engine: Engine,
    /// They all lead to the same server.
    pub addresses: Vec<SocketAddr>,
    /// The administrator's.
    pub password: &'static str,
}

/// A connection as the administrator.
pub enum Session {
    /// To PostgreSQL.
    PostgreSql(Box<postgres::Client>),
    /// To MariaDB.
    MariaDb(mywire::Client<TcpStream>),
}

impl Endpoint {
    /// Through the first address that answers.
    ///
    /// # Errors
    /// The last address's.
    pub fn connect(&self) -> Result<Session> {
        let mut outcome = Err(anyhow!("the endpoint has no address"));
        for address in &self.addresses {
            outcome = outcome.or_else(|_| self.connect_to(*address));
        }
        outcome
    }

    fn connect_to(&self, address: SocketAddr) -> Result<Session> {
        if self.engine == Engine::MariaDb {
            let login =
                || anyhow::Ok(mywire::Client::login(keep_alive(address)?, "root", self.password));
            return Ok(Session::MariaDb(match login()? {
                Err(mywire::Error::Io(error)) if error.kind() == ErrorKind::Unsupported => {
                    self.log_in_with_stock_client(address)?;
                    login()??
                }
                outcome => outcome?,
            }));
        }
        let mut config = postgres::Config::new();
        config.hostaddr(address.ip()).port(address.port()).user("postgres").password(self.password);
        config.connect_timeout(SILENT_FOR).tcp_user_timeout(SILENT_FOR);
        config.keepalives_idle(SILENT_FOR / 3).keepalives_interval(SILENT_FOR / 3);
        Ok(Session::PostgreSql(Box::new(config.connect(NoTls)?)))
    }

    /// MySQL wants the password itself at an account's first login after a start, which our client sends only on a Unix socket.
    fn log_in_with_stock_client(&self, address: SocketAddr) -> Result<()> {
        let server = PathBuf::from(std::env::var("SIXFOLD_MYSQLD_8_4")?);
        let output = Command::new("timeout")
            .arg(ANSWERS_WITHIN.as_secs().to_string())
            .arg(server.with_file_name("../bin/mysql"))
            .args(["--no-defaults", "--get-server-public-key", "--user=root", "--execute=DO 0"])
            .args([format!("--host={}", address.ip()), format!("--port={}", address.port())])
            .env("MYSQL_PWD", self.password)
            .output()?;
        ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        Ok(())
    }
}

fn keep_alive(address: SocketAddr) -> Result<TcpStream> {
    let stream = TcpStream::connect_timeout(&address, SILENT_FOR)?;
    rustix::net::sockopt::set_socket_keepalive(&stream, true)?;
    rustix::net::sockopt::set_tcp_keepidle(&stream, SILENT_FOR / 3)?;
    rustix::net::sockopt::set_tcp_keepintvl(&stream, SILENT_FOR / 3)?;
    stream.set_read_timeout(Some(ANSWERS_WITHIN))?;
    Ok(stream)
}

impl Session {
    /// The first column of the result.
    ///
    /// # Errors
    /// The server's, or the connection's.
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
}
