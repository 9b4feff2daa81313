//! After random schemas and statements from a seed, an import has what its source has.

use anyhow::{Context as _, Result, bail, ensure};
use tests::{Moments, rounds};

use super::super::harness::{Session, login};
use super::super::imports::Import;
use super::{ensure_equal, with_import};

const SEEDS_PER_IMPORT: usize = 10;
const TABLES: u64 = 4;
/// In all templates, `#` stands for a small number, `?` for a table, `~` for a JSON document, and `{a|b}` for a choice.
const COLUMNS: &str = "a INT DEFAULT 7, b INT, s VARCHAR(40) {|CHARSET utf16|CHARSET sjis} DEFAULT {'x'|NULL|(UUID())}, \
    t TIMESTAMP(6) NULL {|DEFAULT CURRENT_TIMESTAMP(6) ON UPDATE CURRENT_TIMESTAMP(6)}, e ENUM('1', '', 'z'), f FLOAT, \
    l {TEXT|TEXT CHARSET latin1|BLOB}, j JSON, g GEOMETRY {|SRID 4326}, bits BIT(9)";
const KEYS: &str = "{id INT PRIMARY KEY|id INT PRIMARY KEY|id INT AUTO_INCREMENT PRIMARY KEY|id INT|\
    id VARCHAR(9), PRIMARY KEY (id DESC, a)|id DECIMAL(9, 2) PRIMARY KEY}";
const EXTRAS: &str = "{||, UNIQUE (b)|, KEY (s) INVISIBLE|, UNIQUE (l(9))|, CHECK (a < 9)|, day DATE AS (DATE(t)) STORED|\
    , twice INT AS (2 * a) VIRTUAL, KEY (twice)|, part DECIMAL(12, 8) AS (a / 8) STORED|, h INT INVISIBLE DEFAULT (RAND() * 99)|\
    , KEY ((a + b))|, KEY ((CAST(j->'$.m' AS UNSIGNED ARRAY)))|, FULLTEXT (s)}";
const REFERENCES: &str =
    "{||, FOREIGN KEY (b) REFERENCES t0 (id) ON DELETE {CASCADE|SET NULL} {|ON UPDATE CASCADE}}";
const OPTIONS: &str = "{||||PARTITION BY KEY (id) PARTITIONS 2|ROW_FORMAT=REDUNDANT|ROW_FORMAT=COMPRESSED|ENGINE=MyISAM}";
const SCALAR: &str = "{#|#.#0|#.#e0|RAND()|CAST(# AS UNSIGNED)|500000000#|'é#'|NULL|TRUE|NOW(6)|CURDATE()|CURTIME()|X'FF0#'}";
const SETTINGS: &[&str] = &[
    "SET unique_checks = 0, foreign_key_checks = 0",
    "SET {foreign_key_checks|explicit_defaults_for_timestamp} = 0",
    "SET binlog_row_image = {MINIMAL|NOBLOB}",
    "SET binlog_row_value_options = PARTIAL_JSON",
    "SET binlog_transaction_compression = ON",
    "SET binlog_rows_query_log_events = ON",
    "SET time_zone = '{+09:00|-07:30|+00:00}'",
    "SET timestamp = 17{0|6}#0#00#0.#",
    "SET sql_mode = '{|NO_AUTO_VALUE_ON_ZERO|ANSI_QUOTES|TIME_TRUNCATE_FRACTIONAL|TRADITIONAL}'",
    "SET sql_mode = ''",
    "SET auto_increment_increment = 3, auto_increment_offset = 2",
    "SET NAMES {latin1|utf8mb3}",
    "SET SESSION TRANSACTION ISOLATION LEVEL {READ COMMITTED|SERIALIZABLE}",
    "SET sql_generate_invisible_primary_key = ON",
    "SET autocommit = 0",
];
const DML: &[&str] = &[
    "{INSERT|INSERT|INSERT IGNORE|REPLACE} INTO ? (id, a, b) VALUES (#, #, #), (#, #, #)",
    "{INSERT|REPLACE} INTO ? (id, b, s, e, f, l) VALUES (#, #, 'x#', {1|2|'z'|'none'}, RAND(), REPEAT('é', #00))",
    "{INSERT|REPLACE} INTO ? (id, t) VALUES (#, {NOW(6)|SYSDATE(6)|'2026-03-02 01:00:00'|'2026-10-25 22:30:00.5'})",
    "{INSERT|REPLACE} INTO ? (id, j, g, bits) VALUES (#, ~, ST_SRID(POINT(#, RAND()), 4326), #0)",
    "REPLACE INTO ? (id, j) VALUES (#, ~)",
    "REPLACE INTO ? (id) VALUES (#)",
    "INSERT INTO ? (id, b) VALUES (#, #) ON DUPLICATE KEY UPDATE a = a + 1, s = DEFAULT",
    "{INSERT|INSERT IGNORE|REPLACE} INTO ? (id, a, b, j) SELECT id + #, a, b, j FROM ? LIMIT 4",
    "UPDATE {|IGNORE} ? SET {a = a + 1|b = #|id = id + #|s = UUID()|l = CONCAT(l, 'c')|t = NOW(6)|e = 'none'} WHERE id {=|>} #",
    "UPDATE ? SET j = {JSON_SET(j, '$.a', {t|f|bits|#.5})|JSON_REMOVE(j, '$.b')|JSON_REPLACE(j, '$.c[0]', #)}",
    "UPDATE ? one JOIN ? two ON one.id = two.b SET one.a = two.a + 1",
    "DELETE {|IGNORE} FROM ? WHERE {id = #|b > #|TRUE} {|LIMIT 1}",
    "DELETE one FROM ? one JOIN ? two ON one.id = two.b",
    "CALL put(#)",
    "{SAVEPOINT|ROLLBACK TO} p",
];
const DDL: &[&str] = &[
    "TRUNCATE ?",
    "ALTER TABLE ? {ADD KEY (a)|ADD n# INT DEFAULT #|ADD n# INT FIRST|DROP n#|MODIFY s VARCHAR(3)|MODIFY t DATETIME(2)|\
     ADD UNIQUE (a)|MODIFY e ENUM('z', '1')|MODIFY b INT NOT NULL|ALTER f SET INVISIBLE} {|, ALGORITHM = COPY}",
    "ALTER TABLE ? {ADD made# TIMESTAMP(6) DEFAULT NOW(6)|ADD KEY (b)|ADD KEY (f)|COMMENT '#'|AUTO_INCREMENT = #0}",
    "RENAME TABLE t1 TO swap, t2 TO t1, swap TO t2",
    "DROP TABLE IF EXISTS made; CREATE TABLE made SELECT id, UUID() AS u, a / 3 AS third FROM ?",
    "CREATE TEMPORARY TABLE t3 (id INT, a INT, b INT)",
    "DROP TRIGGER IF EXISTS noted; CREATE TRIGGER noted AFTER {INSERT|UPDATE|DELETE} ON t1 FOR EACH ROW REPLACE INTO t2 (id) VALUES (#)",
    "DROP EVENT IF EXISTS due; CREATE EVENT due ON SCHEDULE EVERY 1# DAY {|DISABLE} DO CALL put(#)",
    "CREATE USER IF NOT EXISTS user# IDENTIFIED BY '#'; GRANT {SELECT ON ?|UPDATE (a) ON ?|EXECUTE ON PROCEDURE put|ALL ON *} TO user#",
    "DROP USER IF EXISTS user#",
    "CREATE OR REPLACE VIEW shown AS SELECT # AS n",
    "LOCK TABLES t0 WRITE, t1 WRITE, t2 WRITE, t3 WRITE",
    "{OPTIMIZE|ANALYZE} TABLE ?",
];

/// Works in one database, and remembers what it has done.
struct Workload {
    random: Moments,
    database: String,
    script: String,
}

impl Workload {
    fn expand(&mut self, template: &str) -> String {
        let document = format!(
            "{{JSON_OBJECT('a', {SCALAR}, 'b', {SCALAR}, 'c', JSON_ARRAY({SCALAR}, JSON_OBJECT('d', {SCALAR})), 'm', JSON_ARRAY(#))|\
             JSON_ARRAY({SCALAR}, {SCALAR})|CAST(#.#0 AS JSON)|'[#, null]'}}"
        );
        let mut text = template.replace('~', &document);
        while let Some(end) = text.find('}') {
            let start = text[..end].rfind('{').expect("braces match");
            let choices: Vec<_> = text[start + 1..end].split('|').map(str::to_owned).collect();
            text.replace_range(
                start..=end,
                &choices[self.random.below(choices.len() as u64) as usize],
            );
        }
        let fill = |character| match character {
            '#' => self.random.below(8).to_string(),
            '?' => format!("t{}", self.random.below(TABLES)),
            other => other.to_string(),
        };
        text.chars().map(fill).collect()
    }

    /// Returns whether it has succeeded. Any refusal but one of its syntax is part of the test.
    fn run(&mut self, session: &mut Session, templates: &[&str]) -> Result<bool> {
        let template = templates[self.random.below(templates.len() as u64) as usize];
        let sql = self.expand(template);
        let outcome = session.query(&sql);
        let code = outcome.as_ref().err().and_then(mywire::Error::code);
        self.script +=
            &format!("{sql};{}\n", code.map(|code| format!(" -- {code}")).unwrap_or_default());
        match outcome {
            Err(error) if matches!(code, None | Some(1064)) => bail!("{sql}: {error}"),
            outcome => Ok(outcome.is_ok()),
        }
    }

    fn create(port: u16, seed: u64, database: String) -> Result<Workload> {
        let session = &mut login(port, "root", "")?;
        session.query(&format!("CREATE DATABASE {database}; USE {database}"))?;
        let script = format!("-- SIXFOLD_TEST_SEEDS={seed}\n");
        let mut workload = Workload { random: Moments::from_seed(seed), database, script };
        for table in 0..TABLES {
            let definition = format!(
                "SET sql_generate_invisible_primary_key = {{0|1}}; CREATE TABLE t{table} ({KEYS}, {COLUMNS}{EXTRAS}{REFERENCES}) {OPTIONS}"
            );
            while !workload.run(session, &[&definition])? {}
        }
        let put = "CREATE PROCEDURE put(n INT) BEGIN DECLARE CONTINUE HANDLER FOR SQLEXCEPTION DO 0; \
            INSERT INTO ? (id) VALUES (n); REPLACE INTO ? (id) VALUES (n); END";
        workload.run(session, &[put]).map(|_| workload)
    }

    /// What one session does, from its settings to its last commit.
    fn episode(&mut self, port: u16) -> Result<()> {
        let session = &mut login(port, "root", "")?;
        self.run(session, &[&format!("/* new session */ USE {}", self.database)])?;
        for _ in 0..self.random.below(4) {
            self.run(session, SETTINGS)?;
        }
        if self.random.below(3) == 0 {
            self.run(session, DDL)?;
        }
        let (begin, end) = match self.random.below(8) {
            0 => ("XA START 'x'", "XA END 'x'; XA PREPARE 'x'; XA {COMMIT|COMMIT|ROLLBACK} 'x'"),
            1..4 => ("BEGIN", "{COMMIT|COMMIT|COMMIT|ROLLBACK}"),
            _ => ("DO 0", "COMMIT"),
        };
        self.run(session, &[begin])?;
        for _ in 0..=self.random.below(10) {
            self.run(session, DML)?;
        }
        self.run(session, &[end]).map(drop)
    }
}

/// On a stock 9.7, a `REPLACE` of the parent keeps the child, and its replay deletes that.
const FAMILY: &str = "CREATE DATABASE known; USE known; CREATE TABLE parent (id INT PRIMARY KEY);
    CREATE TABLE child (id INT PRIMARY KEY, p INT, FOREIGN KEY (p) REFERENCES parent (id) ON DELETE CASCADE);
    CREATE TABLE note (id INT PRIMARY KEY, up INT, FOREIGN KEY (up) REFERENCES parent (id));
    INSERT INTO parent VALUES (1), (2); INSERT INTO child VALUES (1, 1), (2, 2)";

fn check_seeds(import: &mut Import<'_>, seeds: &[u64]) -> Result<()> {
    let port = import.source;
    login(port, "root", "")?.query(FAMILY)?;
    let create = |seed: &u64| Workload::create(port, *seed, format!("f{seed}"));
    let mut all = seeds.iter().map(create).collect::<Result<Vec<_>>>()?;
    let mut work = |episodes| {
        (0..episodes)
            .try_for_each(|_| all.iter_mut().try_for_each(|workload| workload.episode(port)))
    };
    let mut run = || {
        work(5)?;
        import.follow()?;
        work(2)?;
        import.wait_for("caught up and compared")?;
        work(3)?;
        login(port, "root", "")?.query("REPLACE INTO known.parent VALUES (2)")?;
        // After the error, MySQL leaves the inserted row out of its binary log.
        let mut locker = login(port, "root", "")?;
        locker.query(
            "USE known; SET autocommit = 0; LOCK TABLES note WRITE; INSERT INTO note (id) VALUES (1)",
        )?;
        ensure!(locker.query("INSERT INTO note VALUES (2, 99)").is_err());
        locker.query("COMMIT; UNLOCK TABLES")?;
        let comparison = import.cut_over(&[])?;
        ensure!(comparison["kind"] != "skipped", "{comparison}");
        println!("seeds {seeds:?}: {comparison}");
        ensure_equal(import)
    };
    run()
        .with_context(|| all.iter().map(|workload| workload.script.as_str()).collect::<String>())?;
    let mut root = login(port, "root", "")?;
    root.query("DROP DATABASE known")?;
    all.iter().try_for_each(|workload| {
        Ok(root.query(&format!("DROP DATABASE {}", workload.database)).map(drop)?)
    })
}

fn check(series: (&str, &str), options: &[&str]) -> Result<()> {
    with_import(series, options, |import| {
        let seeds = tests::moments::seeds(0..rounds(4, 100))?;
        seeds.chunks(SEEDS_PER_IMPORT).try_for_each(|seeds| check_seeds(import, seeds))
    })
}

#[test]
fn from_8_0_in_auroras_gtid_mode() -> Result<()> {
    check(("8.0", "8.4"), &["--gtid-mode=OFF_PERMISSIVE"])
}

#[test]
fn from_8_4_with_gtids() -> Result<()> {
    check(("8.4", "8.4"), &["--gtid-mode=ON", "--enforce-gtid-consistency=ON"])
}

#[test]
fn from_8_4_to_9_7_without_gtids() -> Result<()> {
    check(("8.4", "9.7"), &["--gtid-mode=OFF"])
}

#[test]
fn from_9_7() -> Result<()> {
    check(("9.7", "9.7"), &[])
}
