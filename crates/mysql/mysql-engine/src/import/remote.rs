//! The source server's address, and the stock clients for it. They know its TLS and its login methods.

use std::io::{self, BufRead as _, BufReader, ErrorKind, Read as _, Write as _};
use std::net::{TcpStream, ToSocketAddrs as _};
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::os::unix::process::CommandExt as _;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use anyhow::{Context as _, Result, bail, ensure};
use mysql::compare::{Sql, TableName, fields, quoted};
use mysql::programs::Programs;
use mywire::quote;
use percent_encoding::percent_decode_str;
use serde::{Deserialize, Serialize};
use url::Url;

use super::checks;
use super::dialect::{self, Dialect};
use super::tables::{Session, listed};

const FORM: &str = "give it as mysql://USER@HOST:PORT, with the password in MYSQL_PWD";
pub(super) const STILL_WRITTEN: &str = "the source is still being written to; stop its clients, set read_only = 1 and \
    event_scheduler = OFF there (on RDS and Aurora, in its parameter group), and cut over again";
const RUNNING_EVENTS: &str = "SELECT CONCAT(event_schema, '.', event_name) FROM information_schema.events \
    WHERE status = 'ENABLED' AND @@GLOBAL.event_scheduler = 'ON' ORDER BY 1";
const CONNECT_WITHIN: Duration = Duration::from_secs(10);
const WAKE_EVERY: Duration = Duration::from_millis(200);
/// Follows each answer. A number looks the same in every character set.
const END: &str = "-3900000000000000000000000000000000000039";

/// It has no `Debug`, and no error quotes the URL, because of the password.
pub(super) struct Address {
    pub host: String,
    pub port: u16,
    user: String,
    password: String,
    /// The certificate against which the server's is verified.
    authority: Option<String>,
}

impl Address {
    pub fn parse(text: &str) -> Result<Address> {
        let url =
            Url::parse(text).with_context(|| format!("the source is not a valid URL; {FORM}"))?;
        let decode =
            |part| Ok::<_, anyhow::Error>(percent_decode_str(part).decode_utf8()?.into_owned());
        let host = url.host_str().unwrap_or_default().trim_matches(['[', ']']).to_owned();
        ensure!(
            !host.is_empty() && !url.username().is_empty(),
            "the source's URL lacks a user or a host; {FORM}"
        );
        ensure!(
            matches!(url.path(), "" | "/"),
            "an import copies the whole server; remove the database from the source's URL"
        );
        let mut authority = None;
        for (name, value) in url.query_pairs() {
            ensure!(
                matches!(&*name, "ssl-ca" | "ssl_ca"),
                "the source's URL has the parameter {name}; only ssl-ca is known"
            );
            authority = Some(std::path::absolute(&*value)?.display().to_string());
        }
        let password = url.password().map(decode).transpose()?.or(std::env::var("MYSQL_PWD").ok());
        let (port, user) = (url.port().unwrap_or(3306), decode(url.username())?);
        Ok(Address { host, port, user, password: password.unwrap_or_default(), authority })
    }

    /// The release that the server names in its greeting; `None` if it does not greet, which a client then explains.
    pub fn release(&self) -> Option<String> {
        const PROTOCOL: u8 = 10;
        let mut addresses = (&*self.host, self.port).to_socket_addrs().ok()?;
        let stream =
            addresses.find_map(|at| TcpStream::connect_timeout(&at, CONNECT_WITHIN).ok())?;
        stream.set_read_timeout(Some(CONNECT_WITHIN)).ok()?;
        let (mut greeting, mut head, mut release) =
            (BufReader::new(stream.take(256)), [0; 5], Vec::new());
        greeting.read_exact(&mut head).ok().filter(|()| head[4] == PROTOCOL)?;
        greeting.read_until(0, &mut release).ok()?;
        Some(release.strip_suffix(&[0])?.escape_ascii().to_string())
    }

    pub fn password_bytes(&self) -> usize {
        self.password.len()
    }

    /// The program that runs SQL.
    fn sql_client(&self, programs: &Programs) -> Result<Command> {
        let mut command =
            self.client(programs, dialect::of_version(programs.series()).clients.sql)?;
        command.args(["--default-character-set=utf8mb4", "--connect-timeout=10"]);
        Ok(command)
    }

    /// It uses TLS if the server offers that.
    pub fn client(&self, programs: &Programs, tool: &str) -> Result<Command> {
        let (mut command, dialect) = (programs.tool(tool)?, dialect::of_version(programs.series()));
        command.arg("--no-defaults");
        command.args((dialect.clients.remote)(programs, self.authority.is_some()));
        command.arg("--protocol=tcp");
        command.args([
            format!("--host={}", self.host),
            format!("--port={}", self.port),
            format!("--user={}", self.user),
        ]);
        command.args(self.authority.iter().map(|file| format!("--ssl-ca={file}")));
        command.env("MYSQL_PWD", &self.password);
        Ok(command)
    }

    /// The copy's replication and the program that fetches the log keep the source's settings in their sessions. Those cannot change the
    /// log, but can break the questions that come first, which would show only after the copy.
    pub fn check_plain_session(&self, programs: &Programs) -> Result<()> {
        let mut command = self.sql_client(programs)?;
        command.arg("--execute=SHOW VARIABLES LIKE 'server_id'");
        let output = command.stdin(Stdio::null()).output().context("cannot run the client")?;
        let said = String::from_utf8_lossy(&output.stderr);
        ensure!(
            output.status.success() && !output.stdout.is_empty(),
            "no replica can follow the source, because SHOW VARIABLES gives this account no answer; raise limits such as \
             max_join_size and sql_select_limit there, also in init_connect. {}",
            said.trim().lines().last().unwrap_or_default()
        );
        Ok(())
    }

    /// The options with which a replica reaches it. `word` is the server's word for a source.
    pub fn as_source(&self, word: &str, uses_tls: bool) -> String {
        format!(
            "{word}_host = {}, {word}_port = {}, {word}_user = {}, {word}_password = {}, {word}_ssl = {}, \
             {word}_ssl_ca = {}, {word}_ssl_verify_server_cert = {}, {word}_connect_retry = 1",
            // To a replica, `localhost` may mean the Unix socket.
            quote(self.tcp_host()),
            self.port,
            quote(&self.user),
            quote(&self.password),
            u8::from(uses_tls),
            quote(self.authority.as_deref().unwrap_or_default()),
            u8::from(self.authority.is_some())
        )
    }

    pub fn tcp_host(&self) -> &str {
        if self.host == "localhost" && self.authority.is_none() { "127.0.0.1" } else { &self.host }
    }
}

/// Is called now and then while a server keeps the import waiting. It shows progress, and ends the wait with its error.
pub(super) type Wait<'a> = &'a dyn Fn() -> Result<()>;

/// Our end and a client program's end of its input or output. Unlike a pipe, ours times out after [`WAKE_EVERY`].
pub(super) fn timed_pipe() -> Result<(UnixStream, Stdio)> {
    let (ours, theirs) = UnixStream::pair()?;
    ours.set_read_timeout(Some(WAKE_EVERY))?;
    ours.set_write_timeout(Some(WAKE_EVERY))?;
    Ok((ours, OwnedFd::from(theirs).into()))
}

/// Repeats a call on a [`timed_pipe`] while it times out. The outer error is that of `wait`.
pub(super) fn patiently<T>(
    wait: Wait<'_>,
    mut call: impl FnMut() -> io::Result<T>,
) -> Result<io::Result<T>> {
    loop {
        match call() {
            Err(error)
                if matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::Interrupted) =>
            {
                wait()?;
            }
            outcome => return Ok(outcome),
        }
    }
}

/// A client program. It is killed when this is dropped.
pub(super) struct Running(pub Child);

impl Running {
    pub fn start(mut command: Command, input: Stdio, output: Stdio) -> Result<Running> {
        command.stdin(input).stdout(output).stderr(Stdio::piped());
        // Ctrl-C is for this process, which then ends it.
        command.process_group(0);
        command
            .spawn()
            .map(Running)
            .with_context(|| format!("cannot run {}", command.get_program().display()))
    }

    /// Waits for it; fails with its last words.
    pub fn finish(&mut self) -> Result<()> {
        let mut said = Vec::new();
        drop(self.0.stdin.take());
        self.0.stderr.take().map(|mut errors| errors.read_to_end(&mut said)).transpose()?;
        let (status, said) = (self.0.wait()?, String::from_utf8_lossy(&said));
        ensure!(
            status.success(),
            "{:.500}",
            said.trim().lines().last().unwrap_or(&status.to_string())
        );
        Ok(())
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        self.0.kill().and_then(|()| self.0.wait()).ok(); // usually it has exited
    }
}

/// A place in the source's binary log.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Place {
    pub file: String,
    pub offset: u64,
}

impl PartialOrd for Place {
    /// A file's number gets longer after 999999.
    fn partial_cmp(&self, other: &Place) -> Option<std::cmp::Ordering> {
        (self.file.len(), &self.file, self.offset).partial_cmp(&(
            other.file.len(),
            &other.file,
            other.offset,
        ))
    }
}

/// A session on the source, which none of the source's settings affect. It ends at its first error.
pub(super) struct Remote {
    client: Running,
    output: BufReader<UnixStream>,
    is_answering: bool,
    dialect: &'static Dialect,
    pub series: (u32, u32),
}

impl Remote {
    pub fn connect(address: &Address, programs: &Programs) -> Result<Remote> {
        let (mut command, dialect) =
            (address.sql_client(programs)?, dialect::of_version(programs.series()));
        command.args(["--batch", "--skip-column-names", "--unbuffered", "--binary-mode"]);
        command.args(["--quick", "--binary-as-hex", "--max-allowed-packet=1G"]);
        command.args(dialect.clients.reading);
        let (output, theirs) = timed_pipe()?;
        let (client, output) =
            (Running::start(command, Stdio::piped(), theirs)?, BufReader::new(output));
        let mut remote = Remote { client, output, is_answering: false, dialect, series: (0, 0) };
        let release = remote.column(&format!("{}; SELECT VERSION()", (dialect.source.session)()));
        let release = release.with_context(|| {
            format!("cannot connect to {}, port {}", address.host, address.port)
        })?;
        remote.series =
            release.last().and_then(|release| checks::series(release)).unwrap_or_default();
        Ok(remote)
    }

    /// Runs statements that may have to wait.
    pub fn run(&mut self, sql: &str, wait: Wait<'_>) -> Result<()> {
        self.send(sql)?;
        self.read_lines(&mut |_| Ok(()), wait)
    }

    /// NULL is returned as that word.
    pub fn rows(&mut self, sql: &str) -> Result<Vec<Vec<String>>> {
        self.send(sql)?;
        self.receive()
    }

    /// The answer must be read next.
    pub fn send(&mut self, sql: &str) -> Result<()> {
        let input = self.client.0.stdin.as_mut().context("the session on the source has ended")?;
        writeln!(input, "{sql};\nSELECT {END};").ok(); // its output then ends too
        self.is_answering = true;
        Ok(())
    }

    pub fn receive(&mut self) -> Result<Vec<Vec<String>>> {
        let mut rows = Vec::new();
        self.for_each_line(&mut |line| {
            rows.push(line.split('\t').map(unescape).collect());
            Ok(())
        })?;
        Ok(rows)
    }

    /// Skips the rest of an answer, if there is one.
    pub fn drain(&mut self) -> Result<()> {
        if self.is_answering { self.for_each_line(&mut |_| Ok(())) } else { Ok(()) }
    }

    /// A line has the values of a row, between tabs.
    pub fn for_each_line(&mut self, take: &mut dyn FnMut(&str) -> Result<()>) -> Result<()> {
        self.read_lines(take, &|| Ok(()))
    }

    fn read_lines(
        &mut self,
        take: &mut dyn FnMut(&str) -> Result<()>,
        wait: Wait<'_>,
    ) -> Result<()> {
        loop {
            // A timeout leaves what has arrived in the line.
            let mut line = Vec::new();
            patiently(wait, || self.output.read_until(b'\n', &mut line))??;
            let Some(line) = line.strip_suffix(b"\n") else {
                self.client.finish()?;
                bail!("the source has closed the connection")
            };
            if line == END.as_bytes() {
                self.is_answering = false;
                return Ok(());
            }
            take(std::str::from_utf8(line)?)?;
        }
    }

    pub fn column(&mut self, sql: &str) -> Result<Vec<String>> {
        Ok(self.rows(sql)?.into_iter().filter_map(|row| row.into_iter().next()).collect())
    }

    pub fn value(&mut self, expression: &str) -> Result<String> {
        Ok(self.column(&format!("SELECT {expression}"))?.concat())
    }

    /// The last row of an answer, with its strings as the server has stored them.
    pub fn raw_row(&mut self, sql: &str) -> Result<Vec<Vec<u8>>> {
        // The client then prints every string in hexadecimal digits.
        let mut rows = self.rows(&format!(
            "SET character_set_results = binary; {sql}; SET character_set_results = utf8mb4"
        ))?;
        rows.pop().unwrap_or_default().iter().map(|printed| from_hex(printed)).collect()
    }

    /// The identifiers of the XA transactions that are prepared, as `XA COMMIT` takes them.
    pub fn prepared(&mut self) -> Result<Vec<String>> {
        let (list, identifier) = self.dialect.source.prepared;
        let rows = self.rows(list)?.into_iter();
        rows.map(|row| identifier(row).context("unexpected answer from the server")).collect()
    }

    /// A text that changes with every logged transaction.
    pub fn position(&mut self) -> Result<String> {
        (self.dialect.source.position)(self)
    }

    /// The file and the offset at which the binary log ends, its filters, and what else the server tells; `None` without one.
    pub fn log_status(&mut self) -> Result<Option<Vec<String>>> {
        Ok(self.rows((self.dialect.source.log_end)(self.series))?.pop())
    }

    /// The end of the binary log.
    pub fn end(&mut self) -> Result<Place> {
        Ok(self.end_with_gtids()?.0)
    }

    /// The same, and the transactions that have been committed, if the server tells those with it.
    pub fn end_with_gtids(&mut self) -> Result<(Place, String)> {
        let status = self.log_status()?.context("the source has no binary log")?;
        let gtids = status.get(4).cloned().unwrap_or_default();
        let [file, offset] = fields(status.into_iter().take(2).collect())?;
        Ok((Place { file, offset: offset.parse()? }, gtids))
    }

    /// Whether it tells the place of a snapshot. Otherwise a snapshot may lack the last transactions before its place,
    /// except in tables that are behind a closed [`gate`](super::gate).
    pub fn has_exact_snapshots(&self) -> bool {
        self.dialect.source.snapshot_place.is_some()
    }

    /// Begins a transaction with a snapshot, and returns its place.
    pub fn snapshot(&mut self) -> Result<Place> {
        let settings = mysql::compare::settings(self.dialect.flavor);
        self.rows(&format!("COMMIT; {settings}; START TRANSACTION WITH CONSISTENT SNAPSHOT"))?;
        let Some(show) = self.dialect.source.snapshot_place else { return self.end() };
        let [_, file, _, offset] = fields(self.rows(show)?.concat())?;
        Ok(Place { file, offset: offset.parse()? })
    }

    /// The same, and whether no XA transaction can have been committing meanwhile. The log has such a commit a moment
    /// before the tables do, so that a snapshot may lack rows that precede its place.
    pub fn snapshot_between_xa(&mut self) -> Result<(Place, bool)> {
        let commits = "SHOW GLOBAL STATUS LIKE 'Com_xa_commit'";
        let (before, prepared) = (self.rows(commits)?, self.prepared()?);
        let place = self.snapshot()?;
        Ok((place, prepared.is_empty() && self.rows(commits)? == before))
    }

    /// Keeps writes out of these tables until `UNLOCK TABLES`, or the session's end. It waits for the transactions that
    /// have written to them.
    pub fn lock(&mut self, names: &[TableName], wait: Wait<'_>) -> Result<()> {
        if !names.is_empty() {
            let names: Vec<_> = names.iter().map(quoted).collect();
            self.run(&(self.dialect.source.lock)(&names), wait)?;
        }
        Ok(())
    }
}

impl Sql for Remote {
    fn rows(&mut self, sql: &str) -> Result<Vec<Vec<String>>> {
        Remote::rows(self, sql)
    }
}

impl Session for Remote {
    fn dialect(&self) -> &'static Dialect {
        self.dialect
    }
}

pub(super) fn check_idle(remote: &mut Remote, position: &str) -> Result<()> {
    let open = remote.value("COUNT(*) FROM information_schema.innodb_trx WHERE trx_rows_modified > 0 AND trx_mysql_thread_id > 0")?;
    if open != "0" || remote.position()? != position {
        let events = remote.column(RUNNING_EVENTS).unwrap_or_default();
        ensure!(
            events.is_empty(),
            "{STILL_WRITTEN}. These scheduled events still run there: {}",
            listed(&events)
        );
        bail!(STILL_WRITTEN);
    }
    let prepared = remote.prepared()?;
    ensure!(
        prepared.is_empty(),
        "the source has prepared XA transactions; commit or roll back {} there, and cut over again",
        listed(&prepared)
    );
    Ok(())
}

/// What is not printed in hexadecimal digits stands for itself.
pub(super) fn from_hex(printed: &str) -> Result<Vec<u8>> {
    let Some(digits) = printed.strip_prefix("0x") else { return Ok(printed.into()) };
    let byte = |pair| Ok(u8::from_str_radix(std::str::from_utf8(pair)?, 16)?);
    digits.as_bytes().chunks(2).map(byte).collect()
}

fn unescape(value: &str) -> String {
    let parts = value.split("\\\\").map(|part| part.replace("\\t", "\t").replace("\\n", "\n"));
    parts.collect::<Vec<_>>().join("\\")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_url_is_decoded_and_no_error_shows_its_password() {
        let address = Address::parse("mysql://a%40b:se%27cret@[::1]/").expect("valid");
        assert_eq!((&*address.host, address.port, &*address.user), ("::1", 3306, "a@b"));
        assert!(address.as_source("master", true).contains("'se''cret'"));
        for rest in ["h/shop", "h:99999", "", "h?sslmode=x"] {
            let error = Address::parse(&format!("mysql://u:secret@{rest}")).err().expect("refused");
            assert!(!format!("{error:#}").contains("secret"), "{error:#}");
        }
    }
}
