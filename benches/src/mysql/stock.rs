//! A stock MariaDB or MySQL with two semi-synchronous replicas.

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context as _, Result};

use super::Arguments;
use super::clients::{Ports, Running, Session, login, output, until};
use super::systems::{SETTINGS, System};
use crate::sixfold::free_port_pair;

const OF_MARIADB: &[&str] = &[
    "log_slave_updates=1",
    "binlog_format=ROW",
    "innodb_log_file_size=512M",
    "rpl_semi_sync_slave_enabled=1",
    "rpl_semi_sync_master_wait_point=AFTER_SYNC",
    "rpl_semi_sync_master_timeout=3600000",
];
const OF_MYSQL: &[&str] = &[
    "character_set_server=utf8mb4",
    "mysqlx=0",
    "secure_file_priv=NULL",
    "innodb_redo_log_capacity=1G",
    "plugin_load=semisync_source.so;semisync_replica.so",
    "rpl_semi_sync_replica_enabled=1",
    "rpl_semi_sync_source_timeout=3600000",
];

/// One of the two servers.
pub struct Server {
    program: PathBuf,
    /// The options that every start begins with.
    first: Vec<String>,
    /// The program that creates a database, and its options.
    installer: (PathBuf, &'static [&'static str]),
    settings: &'static [&'static str],
    /// Its words for a source and for a replica.
    words: (&'static str, &'static str),
    /// The statement that names a source, up to the options for its address.
    change_source: &'static str,
}

impl Server {
    /// This series of MySQL, or MariaDB.
    pub fn find(series: Option<&str>) -> Result<Server> {
        let Some(series) = series else {
            return Ok(Server {
                program: "/usr/sbin/mariadbd".into(),
                first: vec!["--no-defaults".to_owned()],
                installer: (
                    "mariadb-install-db".into(),
                    &["--skip-test-db", "--auth-root-authentication-method=normal"],
                ),
                settings: OF_MARIADB,
                words: ("master", "SLAVE"),
                change_source: "CHANGE MASTER TO master_use_gtid = slave_pos,",
            });
        };
        let variable = format!("SIXFOLD_MYSQLD_{}", series.replace('.', "_"));
        let program =
            PathBuf::from(std::env::var_os(&variable).with_context(|| format!("set {variable}"))?);
        let base = program.ancestors().nth(2).context("the server is in no installation")?;
        Ok(Server {
            first: vec!["--no-defaults".to_owned(), format!("--basedir={}", base.display())],
            installer: (
                program.clone(),
                &["--initialize-insecure", "--user=root", "--secure-file-priv=NULL"],
            ),
            program,
            settings: OF_MYSQL,
            words: ("source", "REPLICA"),
            change_source: "CHANGE REPLICATION SOURCE TO",
        })
    }

    /// Creates a database.
    pub fn create(&self, data: &Path) -> Result<()> {
        let (program, options) = &self.installer;
        let data = format!("--datadir={}", data.display());
        output(Command::new(program).args(&self.first).args(*options).arg(data)).map(drop)
    }

    /// The command that runs the server.
    pub fn command(&self, data: &Path, port: u16, id: u32) -> Command {
        let mut command = Command::new(&self.program);
        command.args(&self.first).arg(format!("--datadir={}", data.display()));
        command.args(["--user=root", "--bind-address=127.0.0.1", "--socket=s"]);
        command.args([format!("--port={port}"), format!("--server-id={id}")]);
        command.args(["--log-bin=binlog", "--sync-binlog=1"]);
        command.args(self.settings.iter().chain(&SETTINGS).map(|setting| format!("--{setting}")));
        command
    }

    /// Makes a server's commits wait for one replica.
    pub fn make_source(&self, port: u16) -> Result<()> {
        let statement = format!("SET GLOBAL rpl_semi_sync_{}_enabled = 1", self.words.0);
        Ok(login(port)?.query(&statement).map(drop)?)
    }

    /// Makes a server follow the source on this port. `options` are further ones for that statement, each after a comma.
    pub fn follow(&self, session: &mut Session, port: u16, options: &str) -> Result<()> {
        let Server { words: (source, replica), change_source, .. } = self;
        session.query(&format!(
            "{change_source} {source}_host = '127.0.0.1', {source}_port = {port}, {source}_user = 'root'{options}; START {replica}"
        ))?;
        Ok(())
    }

    /// Whether the source on this port has both of its semi-synchronous replicas.
    pub fn has_replicas(&self, port: u16) -> Result<bool> {
        let query = format!("SHOW STATUS LIKE 'Rpl_semi_sync_{}_clients'", self.words.0);
        Ok(login(port)?.query(&query)?.get("Value") == Some("2"))
    }
}

/// With a `sync_relay_log` of 1, a replica syncs every event before it acknowledges; 10000 is the default.
pub fn start(
    dir: &Path,
    arguments: &Arguments,
    sync_relay_log: u32,
) -> Result<(System, Vec<Running>)> {
    let server = Server::find(arguments.engine_version.as_deref())?;
    let (mut ports, mut servers) = (Vec::new(), Vec::new());
    for id in 1..=3 {
        let (data, port) = (dir.join(format!("stock-{sync_relay_log}-{id}")), free_port_pair()?);
        server.create(&data)?;
        let mut command = server.command(&data, port, id);
        command.arg(format!("--sync-relay-log={sync_relay_log}"));
        servers.push(Running(command.stderr(Stdio::null()).spawn()?));
        let mut session = until(|| login(port))?;
        match ports.first() {
            Some(source) => server.follow(&mut session, *source, "")?,
            None => server.make_source(port)?,
        }
        ports.push(port);
    }
    until(|| {
        server.has_replicas(ports[0])?.then_some(()).context("a replica is not semi-synchronous")
    })?;
    let mut writer: Vec<u32> = servers.iter().map(|server| server.0.id()).collect();
    let replicas = writer.split_off(1);
    let system = System { ports: Ports(ports[0], ports[1]), pids: [writer, replicas, Vec::new()] };
    servers.reverse();
    Ok((system, servers))
}
