//! The copy: one consistent `mariadb-dump`, loaded as it is made. The database `mysql` brings accounts, routines and events.

use std::io::{BufRead as _, BufReader, BufWriter, Write as _};
use std::path::Path;
use std::process::{Command, Stdio};

use anyhow::{Context as _, Result, ensure};
use mysql::programs::Programs;

use super::checks::{self, NOT_INNODB, USER_TABLES};
use super::remote::{Address, Remote, Running};

const DUMP: &str = "--all-databases --single-transaction --master-data=2 --gtid --hex-blob --max-allowed-packet=1G \
                    --events --skip-add-locks --skip-disable-keys --ignore-table=mysql.innodb_table_stats \
                    --ignore-table=mysql.innodb_index_stats --ignore-table=mysql.gtid_slave_pos";
const ACCOUNT: &str = "sixfold_import";

/// Returns the source's GTID position at the snapshot.
pub(super) fn copy(
    address: &Address,
    programs: &Programs,
    dir: &Path,
    report: &dyn Fn(u64) -> Result<()>,
) -> Result<String> {
    let mut remote = Remote::connect(address, programs)?;
    let definitions =
        format!("SUM(CRC32(CONCAT_WS(' ', table_schema, table_name, create_time))) {USER_TABLES}");
    let before = remote.value(&definitions)?;
    let mut dump = address.client(programs, "mariadb-dump")?;
    dump.args(DUMP.split(' '));
    if !checks::tables(&mut remote, "table_type = 'SYSTEM VERSIONED'")?.is_empty() {
        dump.arg("--dump-history");
    }
    // No snapshot covers these.
    let others = checks::tables(&mut remote, NOT_INNODB)?;
    if !others.is_empty() {
        remote.rows(&format!("FLUSH LOCAL TABLES {} WITH READ LOCK", others.join(", ")))?;
    }
    let mut load = local_client(programs, "mariadb", dir)?;
    load.args([
        "--binary-mode",
        "--comments",
        "--max-allowed-packet=1G",
        "--skip-print-query-on-error",
    ]);
    load.arg("--init-command=SET sql_log_bin = 0, innodb_strict_mode = 0");
    let position = pipe(Running::start(dump)?, Running::start(load)?, report)?;
    remote.rows("UNLOCK TABLES")?;
    ensure!(
        remote.value(&definitions)? == before,
        "tables were created, altered or dropped during the copy; import again without DDL"
    );
    if checks::series(&remote.value("VERSION()")?) != checks::series(programs.series()) {
        let mut upgrade = local_client(programs, "mariadb-upgrade", dir)?;
        let output =
            upgrade.args(["--force", "--upgrade-system-tables"]).stdin(Stdio::null()).output()?;
        ensure!(
            output.status.success(),
            "mariadb-upgrade failed: {}",
            String::from_utf8_lossy(&output.stderr).trim()
        );
    }
    mysql::connect(dir)?.query(&format!(
        "SET sql_log_bin = 0; FLUSH PRIVILEGES; DROP USER IF EXISTS {ACCOUNT}@localhost"
    ))?;
    Ok(position)
}

/// A client of the instance, with an account that is made for it.
fn local_client(programs: &Programs, tool: &str, dir: &Path) -> Result<Command> {
    let password = mysql::random_password()?;
    let create = mysql::define_account(ACCOUNT, "localhost", &mywire::password_hash(&password));
    let grant = format!("GRANT ALL ON *.* TO {ACCOUNT}@localhost WITH GRANT OPTION");
    mysql::connect(dir)?.query(&format!("SET sql_log_bin = 0; {create}; {grant}"))?;
    let mut command = programs.tool(tool)?;
    command.args(["--no-defaults", "--skip-ssl", "--socket=run/mysqld.sock", "--user", ACCOUNT]);
    command.current_dir(dir).env("MYSQL_PWD", password);
    Ok(command)
}

fn pipe(
    mut dump: Running,
    mut load: Running,
    report: &dyn Fn(u64) -> Result<()>,
) -> Result<String> {
    let (output, input) = dump.0.stdout.take().zip(load.0.stdin.take()).context("no pipe")?;
    let mut results = load.0.stdout.take().context("no pipe")?;
    std::thread::spawn(move || std::io::copy(&mut results, &mut std::io::sink()));
    let (mut input, mut position, mut bytes) = (BufWriter::new(input), None, 0);
    let mut written = Ok(());
    for line in BufReader::new(output).split(b'\n') {
        let line = adapted(line?);
        if let Some(rest) = line.strip_prefix(b"-- SET GLOBAL gtid_slave_pos='") {
            position = Some(String::from_utf8_lossy(rest).trim_end_matches(['\'', ';']).to_owned());
        }
        bytes += line.len() as u64 + 1;
        report(bytes)?;
        written = input.write_all(&line).and_then(|()| input.write_all(b"\n"));
        if written.is_err() {
            break;
        }
    }
    let written = written.and_then(|()| input.flush());
    drop(input);
    if written.is_ok() {
        dump.finish().context("cannot dump the source")?;
    }
    load.finish().and(written.map_err(Into::into)).context("cannot load the dump")?;
    position.context("the dump has no GTID position")
}

/// Takes compression out of a table's options, and has the server ignore `DATA DIRECTORY`.
fn adapted(line: Vec<u8>) -> Vec<u8> {
    if line.starts_with(b"/*!40101 SET @OLD_SQL_MODE") {
        return String::from_utf8_lossy(&line)
            .replace("SQL_MODE='", "SQL_MODE='NO_DIR_IN_CREATE,")
            .into();
    }
    if !line.starts_with(b") ENGINE=") {
        return line;
    }
    // Both precede any quoted text.
    let (options, rest) =
        line.split_at(line.iter().take_while(|byte| !b"';".contains(byte)).count());
    let is_kept = |option: &&[u8]| {
        *option != b"ROW_FORMAT=COMPRESSED" && !option.starts_with(b"KEY_BLOCK_SIZE=")
    };
    [&options.split(|byte| *byte == b' ').filter(is_kept).collect::<Vec<_>>().join(&b' '), rest]
        .concat()
}

#[cfg(test)]
mod tests {
    #[test]
    fn compression_is_removed_from_options_but_not_from_comments() {
        let line =
            b") ENGINE=InnoDB ROW_FORMAT=COMPRESSED KEY_BLOCK_SIZE=8 COMMENT='a KEY_BLOCK_SIZE=8';";
        assert_eq!(super::adapted(line.to_vec()), b") ENGINE=InnoDB COMMENT='a KEY_BLOCK_SIZE=8';");
    }
}
