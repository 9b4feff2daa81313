//! Imports from MySQL itself, by a user with the privileges of Aurora's master.

mod known;
mod random;
mod refusals;

use std::collections::BTreeMap;
use std::path::Path;
use std::process::{Child, Command, Stdio};

use anyhow::{Context as _, Result, bail, ensure};
use tests::cluster::{free_port_pair, open_to_everyone};
use tests::{Cluster, Options};

use super::harness::{Session, connect};
use super::imports::Import;
use super::tools::{mysql_program, output};

/// The master user has its privileges through a role. AWS has an account, a procedure and a busy table of its own.
const AURORA: &str = "CREATE ROLE rds_superuser_role;
    GRANT SELECT, INSERT, UPDATE, DELETE, CREATE, DROP, RELOAD, PROCESS, REFERENCES, INDEX, ALTER, SHOW DATABASES,
        CREATE TEMPORARY TABLES, LOCK TABLES, EXECUTE, REPLICATION SLAVE, REPLICATION CLIENT, CREATE VIEW, SHOW VIEW,
        CREATE ROUTINE, ALTER ROUTINE, CREATE USER, EVENT, TRIGGER, CREATE ROLE, DROP ROLE, APPLICATION_PASSWORD_ADMIN,
        CONNECTION_ADMIN, ROLE_ADMIN, XA_RECOVER_ADMIN ON *.* TO rds_superuser_role WITH GRANT OPTION;
    CREATE USER admin IDENTIFIED BY 'secret' DEFAULT ROLE rds_superuser_role;
    CREATE USER rdsadmin@localhost IDENTIFIED BY 'of AWS'; GRANT ALL ON *.* TO rdsadmin@localhost;
    CREATE TABLE mysql.rds_heartbeat2 (id INT PRIMARY KEY, value BIGINT) ENGINE = MyISAM;
    INSERT INTO mysql.rds_heartbeat2 VALUES (1, 0);
    CREATE DEFINER = rdsadmin@localhost PROCEDURE mysql.rds_set_configuration() DO 0";

/// A stock MySQL, which is killed when this is dropped.
struct Stock {
    child: Child,
    port: u16,
}

impl Stock {
    fn create(server: &Path, data: &Path, options: &[&str]) -> Result<Stock> {
        let base = server.ancestors().nth(2).context("a prefix")?;
        let command = || {
            let mut command = Command::new(server);
            command.args(["--no-defaults", "--user=root", "--character-set-server=utf8mb4"]);
            command.args([
                "--innodb-flush-method=nosync",
                "--sync-binlog=0",
                "--secure-file-priv=NULL",
            ]);
            command.arg("--basedir").arg(base).arg("--datadir").arg(data);
            command
        };
        output(command().arg("--initialize-insecure"))?;
        let port = free_port_pair()?;
        let child = command()
            .args(["--bind-address=127.0.0.1", "--socket=s", "--mysqlx=0", "--event-scheduler=OFF"])
            .args([format!("--port={port}"), format!("--server-id={port}")])
            .args(options)
            .stderr(Stdio::null())
            .spawn()?;
        let stock = Stock { child, port };
        connect(port)?.query(AURORA)?;
        Ok(stock)
    }
}

impl Drop for Stock {
    fn drop(&mut self) {
        self.child.kill().and_then(|()| self.child.wait()).ok();
    }
}

/// Runs a test with a new source of one series that has these options, and a new cluster of another.
fn with_import(
    (from, to): (&str, &str),
    options: &[&str],
    test: impl FnOnce(&mut Import<'_>) -> Result<()>,
) -> Result<()> {
    if !tests::installed::mysql(from) || !tests::installed::mysql(to) {
        return Ok(());
    }
    let program = mysql_program(from, "mysqld")?;
    let cluster = Cluster::up(Options::with(&["--engine", "mysql", "--engine-version", to]))?;
    let dir = tempfile::tempdir()?;
    open_to_everyone(dir.path())?;
    let stock = Stock::create(&program, &dir.path().join("source"), options)?;
    let mut import = Import::new(&cluster, stock.port, dir.path());
    import.account = "admin:secret";
    test(&mut import)
}

fn lines(session: &mut Session, sql: &str) -> Result<Vec<String>> {
    let rows = session.query(sql).context(sql.to_owned())?.rows;
    let mut lines: Vec<_> = rows.iter().map(|row| format!("{row:?}")).collect();
    lines.sort();
    Ok(lines)
}

/// Every value and definition in the tests' databases, and all accounts. It shares no code with the import's comparison.
fn read_all(port: u16) -> Result<BTreeMap<String, Vec<String>>> {
    const OURS: &str = "RLIKE '^(known|f[0-9]+)$'";
    const USERS: &str = "NOT RLIKE '^(mysql[.]|rdsadmin)'";
    let (session, mut all) = (&mut connect(port)?, BTreeMap::new());
    session.query("SET NAMES utf8mb4, time_zone = '+00:00', sql_mode = '', sql_select_limit = 99999999, group_concat_max_len = 99999")?;
    let columns = session.query(&format!(
        "SELECT CONCAT('`', table_schema, '`.`', table_name, '`'), CONCAT('`', column_name, '`'), data_type \
         FROM information_schema.columns WHERE table_schema {OURS} AND extra NOT LIKE 'VIRTUAL%' ORDER BY ordinal_position"
    ))?;
    let mut tables = BTreeMap::<String, Vec<String>>::new();
    for row in columns.rows {
        let [Some(table), Some(name), Some(kind)] = &row[..] else { bail!("{row:?}") };
        let values = tables.entry(table.clone()).or_default();
        values.push(match kind.as_str() {
            "float" | "enum" | "set" => format!("{name} + 0e0"),
            _ => format!("HEX(CAST({name} AS BINARY))"),
        });
        let paths = ["$", "$.a", "$.b", "$.c[0]", "$.c[1].d", "$[1]"]
            .into_iter()
            .filter(|_| kind == "json");
        values.extend(paths.map(|path| format!("JSON_TYPE({name}->'{path}')")));
    }
    for (table, values) in tables {
        let rows = lines(session, &format!("SELECT {} FROM {table}", values.join(", ")))?;
        all.insert(table, rows);
    }
    for (fields, from) in [
        (
            "table_name, column_name, column_type, column_default, extra, collation_name, srs_id",
            "columns WHERE table_schema",
        ),
        (
            "table_name, index_name, column_name, expression, is_visible",
            "statistics WHERE table_schema",
        ),
        (
            "table_name, constraint_name, update_rule, delete_rule",
            "referential_constraints WHERE constraint_schema",
        ),
        (
            "routine_name, TRIM(';' FROM routine_definition), definer, sql_mode, database_collation",
            "routines WHERE routine_schema",
        ),
        (
            "trigger_name, TRIM(';' FROM action_statement), action_order, definer",
            "triggers WHERE trigger_schema",
        ),
        ("table_name, definer, security_type", "views WHERE table_schema"),
        (
            "event_name, TRIM(';' FROM event_definition), definer, time_zone, execute_at, starts, status",
            "events WHERE event_schema",
        ),
    ] {
        all.insert(
            from.to_owned(),
            lines(session, &format!("SELECT {fields} FROM information_schema.{from} {OURS}"))?,
        );
    }
    for (fields, table, user) in [
        (
            "User, Host, plugin, HEX(authentication_string), Select_priv, account_locked, User_attributes",
            "user",
            "User",
        ),
        ("*", "db", "User"),
        ("*", "tables_priv", "User"),
        ("*", "procs_priv", "User"),
        ("*", "role_edges", "TO_USER"),
        ("*", "default_roles", "USER"),
    ] {
        all.insert(
            table.to_owned(),
            lines(session, &format!("SELECT {fields} FROM mysql.{table} WHERE {user} {USERS}"))?,
        );
    }
    Ok(all)
}

fn ensure_equal(import: &Import<'_>) -> Result<()> {
    let (found, expected) = (read_all(import.cluster.writer_port())?, read_all(import.source)?);
    for name in found.keys().chain(expected.keys()) {
        let only = |one: &BTreeMap<String, Vec<String>>, other: &BTreeMap<String, Vec<String>>| {
            let is_shared = |line: &&String| {
                other.get(name).is_some_and(|lines| lines.binary_search(line).is_ok())
            };
            Vec::from_iter(
                one.get(name)
                    .into_iter()
                    .flatten()
                    .filter(|line| !is_shared(line))
                    .take(5)
                    .cloned(),
            )
        };
        ensure!(
            found.get(name) == expected.get(name),
            "{name} has {:#?}\ninstead of {:#?}",
            only(&found, &expected),
            only(&expected, &found)
        );
    }
    Ok(())
}
