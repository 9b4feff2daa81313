//! A stock MariaDB or MySQL with two semi-synchronous replicas.

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context as _, Result};

use super::Arguments;
use super::clients::{Ports, Running, login, output, until};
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

/// How one of the two servers is started.
struct Server {
    command: Command,
    /// Its words for a source and for a replica.
    words: (&'static str, &'static str),
    /// The statement that names a source, up to the options for its address.
    change_source: &'static str,
}

/// Creates a database in the directory that the option `data` names.
fn create(series: Option<&str>, data: &str) -> Result<Server> {
    let Some(series) = series else {
        let installer =
            ["--no-defaults", "--skip-test-db", "--auth-root-authentication-method=normal"];
        output(Command::new("mariadb-install-db").args(installer).arg(data))?;
        let mut command = Command::new("/usr/sbin/mariadbd");
        command.arg("--no-defaults").args(OF_MARIADB.iter().map(|setting| format!("--{setting}")));
        let change_source = "CHANGE MASTER TO master_use_gtid = slave_pos,";
        return Ok(Server { command, words: ("master", "SLAVE"), change_source });
    };
    let variable = format!("SIXFOLD_MYSQLD_{}", series.replace('.', "_"));
    let program =
        PathBuf::from(std::env::var_os(&variable).with_context(|| format!("set {variable}"))?);
    let base = program.ancestors().nth(2).context("the server is in no installation")?;
    let first = ["--no-defaults".to_owned(), format!("--basedir={}", base.display())];
    let installer = ["--initialize-insecure", "--user=root", "--secure-file-priv=NULL", data];
    output(Command::new(&program).args(&first).args(installer))?;
    let mut command = Command::new(&program);
    command.args(first).args(OF_MYSQL.iter().map(|setting| format!("--{setting}")));
    Ok(Server {
        command,
        words: ("source", "REPLICA"),
        change_source: "CHANGE REPLICATION SOURCE TO",
    })
}

/// With a `sync_relay_log` of 1, a replica syncs every event before it acknowledges; 10000 is the default.
pub fn start(
    dir: &Path,
    arguments: &Arguments,
    sync_relay_log: u32,
) -> Result<(System, Vec<Running>)> {
    let (mut ports, mut servers) = (Vec::new(), Vec::new());
    for id in 1..=3 {
        let (data, port) =
            (format!("--datadir={}/stock-{sync_relay_log}-{id}", dir.display()), free_port_pair()?);
        let Server { mut command, words: (source, replica), change_source } =
            create(arguments.engine_version.as_deref(), &data)?;
        command.args(["--user=root", "--bind-address=127.0.0.1", "--socket=s", &data]);
        command.args([format!("--port={port}"), format!("--server-id={id}")]);
        command.args([
            "--log-bin=binlog",
            "--sync-binlog=1",
            &format!("--sync-relay-log={sync_relay_log}"),
        ]);
        command.args(SETTINGS.map(|setting| format!("--{setting}")));
        servers.push(Running(command.stderr(Stdio::null()).spawn()?));
        let mut session = until(|| login(port))?;
        if let Some(writer) = ports.first() {
            session.query(&format!(
                "{change_source} {source}_host = '127.0.0.1', {source}_port = {writer}, {source}_user = 'root'; START {replica}"
            ))?;
            let mut writer = login(*writer)?;
            until(|| {
                let clients =
                    writer.query(&format!("SHOW STATUS LIKE 'Rpl_semi_sync_{source}_clients'"))?;
                let has_joined = clients.get("Value") == Some(&ports.len().to_string());
                has_joined.then_some(()).context("a replica is not semi-synchronous")
            })?;
        } else {
            session.query(&format!("SET GLOBAL rpl_semi_sync_{source}_enabled = 1"))?;
        }
        ports.push(port);
    }
    let mut writer: Vec<u32> = servers.iter().map(|server| server.0.id()).collect();
    let replicas = writer.split_off(1);
    let system = System { ports: Ports(ports[0], ports[1]), pids: [writer, replicas, Vec::new()] };
    servers.reverse();
    Ok((system, servers))
}
