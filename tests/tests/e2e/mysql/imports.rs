//! After a cutover that succeeds, every table has the source's rows.

use std::fs::File;
use std::io::{Read, Write};
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use serde_json::Value;
use tests::cluster::{PATIENCE, open_to_everyone, signal, sixfold_binary, wait_for_exit};
use tests::{Cluster, rounds};

use super::harness::{connect, eventually, up, value};
use super::tools::{Stock, server};
use super::workload::{Workload, ensure_equal, read_all};

/// A cutover compares tables that are not due for a moment, which in these small databases would be all of them.
const NO_SPARE_TIME: (&str, &str) = ("SIXFOLD_TEST_NO_SPARE_TIME", "1");
const SEEDS_PER_IMPORT: usize = 10;
const BEFORE: &str = "CREATE DATABASE known; USE known; SET sql_mode = '', time_zone = '+09:00';
    CREATE TABLE days (id INT PRIMARY KEY, at TIMESTAMP NOT NULL, day DATE AS (DATE(at)) STORED, hour INT AS (HOUR(at)) STORED);
    INSERT INTO days (id, at) VALUES (1, '2026-03-02 01:00:00');
    SET time_zone = '-03:30'; INSERT INTO days (id, at) VALUES (2, '2026-03-02 23:10:00');
    CREATE TABLE instants (id INT PRIMARY KEY, n INT) WITH SYSTEM VERSIONING; REPLACE INTO instants VALUES (1, 1), (1, 2), (1, 3);
    CREATE TABLE enums (id INT PRIMARY KEY, e ENUM('a', '', 'b')); INSERT INTO enums VALUES (1, 'unknown'), (2, '');
    CREATE TABLE large (a VARCHAR(9), b BIGINT UNSIGNED, n INT, PRIMARY KEY (a, b));
    INSERT INTO large SELECT ELT(seq % 3 + 1, 'é', 'E', 'z'), 18446744073709551615 - seq, 0 FROM seq_1_to_41000;
    CREATE TABLE tokens (id INT PRIMARY KEY); INSERT INTO tokens VALUES (1), (2); CREATE TABLE unlogged LIKE tokens;
    INSERT INTO unlogged VALUES (1), (2); CREATE TABLE keyless ENGINE = MyISAM SELECT id FROM tokens;
    CREATE TABLE unchanged (id INT AUTO_INCREMENT PRIMARY KEY, at TIMESTAMP DEFAULT '2026-01-01', f FLOAT DEFAULT 0.1, b BIT(3) DEFAULT 5,
        s VARCHAR(9) CHARSET latin1 DEFAULT 'é', j JSON, l TEXT, u UUID DEFAULT UUID(), p POINT NOT NULL, SPATIAL (p), FULLTEXT (l), UNIQUE (l)) ENGINE = MyISAM;
    CREATE TRIGGER noted BEFORE INSERT ON tokens FOR EACH ROW SET NEW.id = NEW.id + 100;
    CREATE TABLE faces (id INT AUTO_INCREMENT PRIMARY KEY, a VARCHAR(2) NOT NULL DEFAULT '😀?', b CHAR(1) CHARSET utf16 DEFAULT '😁') CHARSET utf8mb4;
    CREATE TABLE moods LIKE faces; ALTER TABLE moods ADD e ENUM('😀'); CREATE VIEW shown AS SELECT * FROM moods; CREATE TABLE copied LIKE faces;
    INSERT INTO faces () VALUES (); INSERT INTO copied () VALUES ();
    CREATE TABLE minimal (id INT PRIMARY KEY, a INT, b INT DEFAULT 0); INSERT INTO minimal VALUES (1, 1, 1)";
/// Each of these is in the log, and replays differently. The update stops replication.
const LOGGED: &str = "USE known; ALTER TABLE tokens ADD token CHAR(36) NOT NULL DEFAULT UUID();
    ALTER TABLE keyless ADD token CHAR(36) DEFAULT UUID(); UPDATE keyless SET id = 3 WHERE id = 2;
    BEGIN; INSERT INTO faces () VALUES (), (); ROLLBACK; ALTER TABLE copied ADD token CHAR(36) DEFAULT UUID();
    SET binlog_row_image = MINIMAL; REPLACE INTO minimal (id, a) VALUES (1, 2)";
const UNLOGGED: &str = "USE known; SET sql_log_bin = 0; DELETE FROM unlogged WHERE id = 1; DROP TABLE enums;
    UPDATE large SET n = 1 WHERE a = 'z' LIMIT 1; CREATE TABLE hidden SELECT 1 AS n; CREATE VIEW unseen AS SELECT 1";
/// Unlogged changes that leave all rows equal. Each gets a table of its own.
const REDEFINED: [&str; 10] = [
    "ADD UNIQUE (n)",
    "ALTER n SET DEFAULT 1",
    "ADD FOREIGN KEY (n) REFERENCES known.redefined0 (id)",
    "MODIFY id INT AUTO_INCREMENT",
    "MODIFY e ENUM('a') COLLATE latin1_bin",
    "MODIFY e ENUM('a', 'b') CHARSET latin1",
    "DROP KEY s, ADD KEY s (s(5))",
    "MODIFY v INT AS (2 * n) VIRTUAL",
    "PARTITION BY KEY (id) PARTITIONS 2",
    "ALTER s SET DEFAULT '🎉'",
];

pub(super) struct Import<'a> {
    pub cluster: &'a Cluster,
    pub source: u16,
    /// The user and the password in the source's URL.
    pub account: &'a str,
    work_dir: &'a Path,
    log: PathBuf,
    follower: Option<Child>,
}

impl<'a> Import<'a> {
    pub fn new(cluster: &'a Cluster, source: u16, work_dir: &'a Path) -> Import<'a> {
        Import {
            cluster,
            source,
            account: "root",
            work_dir,
            log: work_dir.join("log"),
            follower: None,
        }
    }

    pub fn command(&self, flags: &[&str]) -> Command {
        let mut command = Command::new(sixfold_binary());
        command.args([
            "import",
            "--replace",
            "--from",
            &format!("mysql://{}@127.0.0.1:{}", self.account, self.source),
        ]);
        command.args(flags).arg("--dir").arg(self.cluster.data_dir()).envs([NO_SPARE_TIME]);
        command.arg("--work-dir").arg(self.work_dir);
        command
    }

    pub fn start(&mut self, flags: &[&str]) -> Result<()> {
        let log = File::create(&self.log)?;
        self.follower = Some(self.command(flags).stdout(Stdio::null()).stderr(log).spawn()?);
        Ok(())
    }

    pub fn follow(&mut self) -> Result<()> {
        self.start(&[])?;
        self.wait_for("following the source")
    }

    pub fn interrupt(&mut self) -> Result<()> {
        let follower = self.follower.as_mut().context("no follower")?;
        signal(follower.id(), libc::SIGINT);
        wait_for_exit(follower, Duration::from_secs(60))?;
        self.follower = None;
        Ok(())
    }

    /// A session on the server into which the import copies.
    pub fn connect_to_copy(&self) -> Result<mywire::Client<UnixStream>> {
        let open = |entry: std::fs::DirEntry| {
            UnixStream::connect(entry.path().join("run/admin.sock")).ok()
        };
        let socket = std::fs::read_dir(self.work_dir)?.flatten().find_map(open);
        Ok(mywire::Client::login(socket.context("no copy is running")?, "sixfold", "")?)
    }

    pub fn wait_for(&mut self, words: &str) -> Result<()> {
        let said = eventually(|| {
            let said = std::fs::read_to_string(&self.log)?;
            let has_ended = self.follower.as_mut().context("no follower")?.try_wait()?.is_some();
            ensure!(has_ended || said.contains(words), "{said}");
            Ok(said)
        })?;
        ensure!(said.contains(words), "{said}");
        Ok(())
    }

    /// Returns the field `comparison`, or the error.
    pub fn cut_over(&mut self, flags: &[&str]) -> Result<Value> {
        let output = self.command(&[&["--cutover", "--json"], flags].concat()).output()?;
        let follower = std::fs::read_to_string(&self.log).unwrap_or_default();
        ensure!(
            output.status.success(),
            "{}\nThe follower:\n{follower}",
            String::from_utf8_lossy(&output.stderr)
        );
        if let Some(follower) = &mut self.follower {
            ensure!(
                wait_for_exit(follower, PATIENCE)?.success(),
                "{}",
                std::fs::read_to_string(&self.log)?
            );
        }
        self.follower = None;
        Ok(serde_json::from_slice::<Value>(&output.stdout)?["imported"]["comparison"].take())
    }

    fn ensure_equal(&self) -> Result<()> {
        let read = |port| read_all(&mut connect(port)?, "RLIKE '^(known|f[0-9]+)$'");
        ensure_equal(&read(self.cluster.writer_port())?, &read(self.source)?)
    }
}

impl Drop for Import<'_> {
    fn drop(&mut self) {
        if let Some(follower) = &mut self.follower {
            follower.kill().and_then(|()| follower.wait()).ok();
        }
    }
}

fn check_known(import: &mut Import<'_>) -> Result<()> {
    let port = import.source;
    connect(port)?.query(&format!(
        "{BEFORE}; CREATE TABLE gone (n INT PRIMARY KEY) SELECT 1 AS n;
         CREATE TABLE past (n INT REFERENCES gone (n) ON DELETE CASCADE) WITH SYSTEM VERSIONING;
         INSERT INTO past VALUES (1); SET timestamp = 1; DELETE FROM gone"
    ))?;
    let refused = String::from_utf8(import.command(&["--check"]).output()?.stderr)?;
    ensure!(refused.contains("DELETE HISTORY FROM `known`.`past`"), "{refused}");
    connect(port)?.query("DROP TABLE known.past")?;
    let checked = import.command(&["--check"]).output()?;
    let said = String::from_utf8_lossy(&checked.stderr);
    ensure!(said.contains("generated columns") && said.contains("`known`.`days`"), "{said}");
    ensure!(
        said.contains("fails the import: `known`.`moods`.`a`, `known`.`moods`.`e`\n"),
        "{said}"
    );
    let redefined = (0..REDEFINED.len()).map(|number| format!("`known`.`redefined{number}`"));
    for table in redefined.clone() {
        let columns = "id INT PRIMARY KEY, n INT, e ENUM('a') CHARSET latin1, s CHAR(9) CHARSET utf8mb4 DEFAULT '😀', \
                       v INT AS (n) VIRTUAL, KEY (n), KEY (s(3))";
        connect(port)?.query(&format!("CREATE TABLE {table} ({columns})"))?;
    }
    import.follow()?;
    import.wait_for("caught up and compared")?;
    for (table, change) in redefined.clone().zip(REDEFINED) {
        connect(port)?.query(&format!("SET sql_log_bin = 0; ALTER TABLE {table} {change}"))?;
    }
    connect(port)?.query(LOGGED)?;
    connect(port)?.query(UNLOGGED)?;
    let refused = import.cut_over(&[]).err().context("a view is missing")?;
    ensure!(
        refused.to_string().contains("differs from the source in view known.unseen"),
        "{refused}"
    );
    connect(port)?.query("SET sql_log_bin = 0; INSERT INTO known.moods (e) VALUES (1)")?;
    let refused = import.cut_over(&["--compare-again"]).err().context("a member's text is lost")?;
    ensure!(refused.to_string().contains("`moods` differs from the source's in `e`"), "{refused}");
    connect(port)?.query("DROP VIEW known.shown; DROP TABLE known.moods")?;
    connect(port)?.query("SET sql_log_bin = 0; DROP VIEW known.unseen; FLUSH BINARY LOGS")?;
    let comparison = import.cut_over(&["--compare-again"])?;
    import.ensure_equal()?;
    let repaired =
        ["copied", "enums", "hidden", "keyless", "large", "minimal", "moods", "tokens", "unlogged"];
    let mut repaired = repaired.map(|name| format!("`known`.`{name}`")).to_vec();
    repaired.extend(redefined);
    repaired.sort();
    ensure!(
        comparison["kind"] == "writes_stopped" && comparison["repaired"] == Value::from(repaired),
        "{comparison}"
    );
    let mut root = connect(import.cluster.writer_port())?;
    ensure!(
        value(
            &mut root,
            "INSERT INTO known.tokens (id) VALUES (5); SELECT MAX(id) FROM known.tokens"
        )? == "105"
    );
    for (table, id) in [("faces", 4), ("copied", 2)] {
        let insert = format!(
            "INSERT INTO known.{table} () VALUES () RETURNING CONCAT_WS(' ', id, HEX(a), HEX(b))"
        );
        let row = value(&mut root, &insert)?;
        ensure!(row == format!("{id} F09F98803F D83DDE01"), "{table}: {row}");
    }
    let left = "SELECT (SELECT COUNT(*) FROM mysql.user WHERE user LIKE 'sixfold%') + COUNT(*) \
                FROM information_schema.tables WHERE table_name LIKE 'sixfold%'";
    ensure!(value(&mut root, left)? == "0", "the import has left something behind");
    connect(port)?.query("DROP DATABASE known")?;
    Ok(())
}

/// 11.8 computes the column again when it replays a row, and the source logs a value that a `REPLACE` has not stored.
fn check_replayed_days(import: &mut Import<'_>) -> Result<()> {
    let mut source = connect(import.source)?;
    source.query(
        "CREATE DATABASE known; USE known; CREATE TABLE days (id INT PRIMARY KEY, at TIMESTAMP, day DATE AS (DATE(at)) STORED)",
    )?;
    import.follow()?;
    import.wait_for("caught up and compared")?;
    source.query(
        "SET time_zone = '+13:00'; INSERT INTO days (id, at) VALUES (1, '2026-03-02 00:30:00'); \
         SET time_zone = '-12:00'; INSERT INTO days (id, at) VALUES (2, '2026-03-02 23:30:00'); \
         REPLACE INTO days (id, at) VALUES (1, '2026-03-01 00:00:00')",
    )?;
    import.cut_over(&[])?;
    import.ensure_equal()?;
    Ok(source.query("DROP DATABASE known").map(drop)?)
}

/// What the source keeps outside its users' rows, with XA transactions that are prepared before the copy.
const SERVER_STATE: &str = "CREATE DATABASE known; USE known; CREATE TABLE paid (id INT PRIMARY KEY);
    CREATE TABLE stopwords (value VARCHAR(30)); INSERT INTO stopwords VALUES ('large');
    SET GLOBAL innodb_ft_server_stopword_table = 'known/stopwords', GLOBAL group_concat_max_len = 999999;
    CREATE TABLE items (name TEXT, FULLTEXT (name)); INSERT INTO items VALUES ('about large');
    CREATE USER clerk; GRANT SELECT ON known.* TO clerk;
    CREATE DEFINER = clerk VIEW z AS SELECT * FROM items; CREATE VIEW a AS SELECT * FROM z;
    CREATE DATABASE spare; CREATE USER gone; GRANT SELECT ON known.* TO gone;
    CREATE DEFINER = gone VIEW spare.z AS SELECT * FROM known.items; CREATE VIEW spare.a AS SELECT * FROM spare.z; DROP USER gone;
    SET sql_quote_show_create = 0; CREATE VIEW q1 AS SELECT id FROM paid; CREATE VIEW q0 AS SELECT id FROM q1; SET sql_quote_show_create = 1;
    CREATE TABLE mysql.notes (id INT PRIMARY KEY); INSERT INTO mysql.notes VALUES (1);
    INSERT INTO mysql.time_zone_name VALUES ('Before', 1)";

fn check_server_state(import: &mut Import<'_>) -> Result<()> {
    let mut source = connect(import.source)?;
    source.query(SERVER_STATE)?;
    for id in [1, 2] {
        connect(import.source)?.query(&format!(
            "XA START 'x{id}'; INSERT INTO known.paid VALUES ({id}); XA END 'x{id}'; XA PREPARE 'x{id}'"
        ))?;
    }
    let needed = "--set innodb_ft_server_stopword_table=known/stopwords";
    let check = |succeeds: bool, expected: [&str; 2]| {
        let output = import.command(&["--check"]).output()?;
        let said = String::from_utf8(output.stderr)?;
        let has_all = expected.iter().all(|words| said.contains(words));
        ensure!(output.status.success() == succeeds && has_all, "{said}");
        Ok(())
    };
    check(false, [needed, "`known`.`items`"])?;
    import.cluster.run(&format!("cluster modify main {needed}"))?;
    // Only a generated column whose values are kept refuses the import.
    let division = "--set div_precision_increment=8";
    source.query(
        "SET GLOBAL div_precision_increment = 8; CREATE TABLE thirds (n INT, third DECIMAL(20, 9) AS (n / 3) VIRTUAL)",
    )?;
    check(true, ["settings are not imported", division])?;
    for change in ["ADD KEY kept (n, third)", "DROP KEY kept, ADD copy DOUBLE AS (third) STORED"] {
        source.query(&format!("ALTER TABLE thirds {change}"))?;
        check(false, [division, "`known`.`thirds`"])?;
    }
    source.query("SET GLOBAL div_precision_increment = DEFAULT; DROP TABLE thirds")?;
    check(true, ["--set group_concat_max_len=999999", "'x1'"])?;
    import.follow()?;
    import.wait_for("caught up and compared")?;
    source.query("XA COMMIT 'x1'")?;
    let refused = import.cut_over(&[]).err().context("a transaction is prepared")?;
    ensure!(refused.to_string().contains("roll back 'x2'"), "{refused}");
    source.query("XA ROLLBACK 'x2'")?;
    source.query(
        "INSERT INTO mysql.notes VALUES (2); SET sql_log_bin = 0; GRANT INSERT ON known.* TO clerk; \
         INSERT INTO mysql.time_zone_name VALUES ('After', 1); SET sql_log_bin = 1",
    )?;
    let comparison = import.cut_over(&[])?;
    let repaired = ["`known`.`paid`", "`mysql`.`db`", "`mysql`.`time_zone_name`"];
    ensure!(comparison["repaired"] == Value::from(repaired.to_vec()), "{comparison}");
    import.ensure_equal()?;
    let mut root = connect(import.cluster.writer_port())?;
    for query in [
        "SELECT COUNT(*) FROM known.items WHERE MATCH (name) AGAINST ('abo*' IN BOOLEAN MODE)",
        "SELECT COUNT(*) FROM known.items WHERE MATCH (name) AGAINST ('lar*' IN BOOLEAN MODE)",
        "SELECT Insert_priv FROM mysql.db WHERE User = 'clerk'",
        "SELECT COUNT(*) FROM mysql.time_zone_name",
        "SELECT SUM(id) FROM mysql.notes",
        "SELECT GROUP_CONCAT(table_name, definer, security_type ORDER BY 1) FROM information_schema.views WHERE table_schema = 'spare'",
    ] {
        ensure!(value(&mut root, query)? == value(&mut source, query)?, "{query}");
    }
    source.query(
        "SET GLOBAL innodb_ft_server_stopword_table = NULL, GLOBAL group_concat_max_len = DEFAULT; \
         DROP DATABASE known; DROP DATABASE spare; DROP TABLE mysql.notes; DROP USER clerk",
    )?;
    import.cluster.run("cluster modify main --unset innodb_ft_server_stopword_table").map(drop)
}

fn check_random(import: &mut Import<'_>, seeds: &[u64]) -> Result<()> {
    let port = import.source;
    let mut all: Vec<_> = seeds
        .iter()
        .enumerate()
        .map(|(index, seed)| Workload::new(*seed, &format!("f{index}")))
        .collect();
    for workload in &mut all {
        workload.sets_clock = false;
        workload.create(port)?;
    }
    let mut work = |episodes| {
        (0..episodes)
            .try_for_each(|_| all.iter_mut().try_for_each(|workload| workload.episode(port)))
    };
    let mut run = || {
        work(4)?;
        import.follow()?;
        work(2)?;
        import.wait_for("caught up and compared")?;
        work(3)?;
        let comparison = import.cut_over(&[])?;
        let is_whole = comparison["tables"] == comparison["tables_with_writes_stopped"];
        let kind = if is_whole { "writes_stopped" } else { "while_following" };
        ensure!(comparison["kind"] == kind, "{comparison}");
        import.ensure_equal()
    };
    run().with_context(|| all.iter().map(|workload| workload.script.as_str()).collect::<String>())
}

/// Runs a test with a new source of one series, and a new cluster of another.
fn with_import(
    (from, to): (&str, &str),
    test: impl FnOnce(&mut Import<'_>) -> Result<()>,
) -> Result<()> {
    let Some(program) = server(from).filter(|_| server(to).is_some()) else { return Ok(()) };
    let Some(cluster) = up(&["--engine-version", to], &[])? else { return Ok(()) };
    let dir = tempfile::tempdir()?;
    open_to_everyone(dir.path())?;
    let stock = Stock::create_with(Path::new(&program), &dir.path().join("source"))?;
    connect(stock.port)?.query("SET GLOBAL binlog_format = ROW, GLOBAL time_zone = '+09:00'")?;
    test(&mut Import::new(&cluster, stock.port, dir.path()))
}

pub(super) fn check(series: (&str, &str), count: u64) -> Result<()> {
    with_import(series, |import| {
        check_known(import)?;
        check_replayed_days(import)?;
        check_server_state(import)?;
        tests::moments::seeds(0..count)?
            .chunks(SEEDS_PER_IMPORT)
            .try_for_each(|seeds| check_random(import, seeds))
    })
}

#[test]
fn an_import_has_the_sources_rows_after_random_statements() -> Result<()> {
    check(("10.11", "10.11"), rounds(4, 100))
}

#[test]
fn a_repaired_system_table_has_values_in_the_columns_of_a_later_series() -> Result<()> {
    with_import(("10.11", "11.8"), |import| {
        let mut source = connect(import.source)?;
        source.query(
            "CREATE DATABASE known; CREATE USER kept, reduced, added, removed; GRANT ALL ON known.* TO kept, reduced, removed;
             CREATE SERVER kept FOREIGN DATA WRAPPER mysql OPTIONS (HOST 'a');
             CREATE SERVER changed FOREIGN DATA WRAPPER mysql OPTIONS (HOST 'b')",
        )?;
        import.follow()?;
        let options = "SELECT Options FROM mysql.servers WHERE Server_name = 'kept'";
        let before = import.connect_to_copy()?.query(options)?;
        source.query(
            "SET sql_log_bin = 0; REVOKE DROP ON known.* FROM reduced; GRANT ALL ON known.* TO added;
             REVOKE ALL ON known.* FROM removed; ALTER SERVER changed OPTIONS (HOST 'B')",
        )?;
        let comparison = import.cut_over(&[])?;
        let repaired = Value::from(vec!["`mysql`.`db`", "`mysql`.`servers`"]);
        ensure!(comparison["repaired"] == repaired, "{comparison}");
        let mut root = connect(import.cluster.writer_port())?;
        let privileges = value(
            &mut root,
            "SELECT GROUP_CONCAT(User, ' ', Show_create_routine_priv ORDER BY User) FROM mysql.db WHERE Db = 'known'",
        )?;
        ensure!(privileges == "added Y,kept Y,reduced N", "{privileges}");
        ensure!(root.query(options)? == before, "{before:?}");
        let host =
            "SELECT JSON_VALUE(Options, '$.HOST') FROM mysql.servers WHERE Server_name = 'changed'";
        ensure!(value(&mut root, host)? == "B");
        Ok(())
    })
}

#[test]
fn an_import_that_does_not_compare_passes_the_rollback_of_an_old_xa_transaction() -> Result<()> {
    with_import(("10.11", "10.11"), |import| {
        let mut source = connect(import.source)?;
        source.query("CREATE DATABASE known; CREATE TABLE known.paid (id INT PRIMARY KEY)")?;
        for id in [1, 2] {
            connect(import.source)?.query(&format!(
                "XA START 'x{id}'; INSERT INTO known.paid VALUES ({id}); XA END 'x{id}'; XA PREPARE 'x{id}'"
            ))?;
        }
        import.start(&["--no-compare"])?;
        import.wait_for("caught up")?;
        source.query("XA ROLLBACK 'x1'; INSERT INTO known.paid VALUES (3)")?;
        let position = value(&mut source, "SELECT @@gtid_binlog_pos")?;
        let wait = format!("SELECT MASTER_GTID_WAIT('{position}', {})", PATIENCE.as_secs());
        let reached = import.connect_to_copy()?.query(&wait);
        ensure!(
            reached.is_ok_and(|reached| reached.value() == Some("0")),
            "{}",
            std::fs::read_to_string(&import.log)?
        );
        // The cutover meets the other one by itself, as the last thing in the log.
        import.interrupt()?;
        source.query("XA ROLLBACK 'x2'")?;
        let comparison = import.cut_over(&["--no-compare"])?;
        ensure!(comparison["kind"] == "skipped", "{comparison}");
        import.ensure_equal()
    })
}

/// Waits until a statement that begins like this waits for a lock.
fn wait_until_blocked<S: Read + Write>(server: &mut mywire::Client<S>, start: &str) -> Result<()> {
    let blocked = format!(
        "SELECT 1 FROM information_schema.processlist WHERE info LIKE '{start}%' AND state LIKE 'Waiting for%lock'"
    );
    eventually(|| server.query(&blocked)?.value().map(drop).context(blocked.clone()))
}

#[test]
fn a_copy_that_waits_reports_progress_frees_the_source_and_can_be_interrupted() -> Result<()> {
    with_import(("10.11", "10.11"), |import| {
        let (mut source, mut holder) = (connect(import.source)?, connect(import.source)?);
        holder.query("LOCK TABLES mysql.time_zone_name WRITE")?;
        import.start(&[])?;
        wait_until_blocked(&mut source, "FLUSH")?;
        let said = std::fs::read_to_string(&import.log)?;
        std::thread::sleep(Duration::from_secs(5));
        let reports = std::fs::read_to_string(&import.log)? != said;

        // This table has more rows than fit between the import and its client program.
        let mut copy = import.connect_to_copy()?;
        copy.query("LOCK TABLES mysql.proc READ")?;
        holder.query("UNLOCK TABLES")?;
        wait_until_blocked(&mut import.connect_to_copy()?, "DROP TABLE")?;
        let written = source.query("SET lock_wait_timeout = 5; DELETE FROM mysql.time_zone_name");
        let interrupted = import.interrupt();
        ensure!(
            reports && written.is_ok() && interrupted.is_ok(),
            "reports: {reports}; {written:?}; {interrupted:?}"
        );
        Ok(())
    })
}
