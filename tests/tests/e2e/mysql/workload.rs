//! Random schemas, session settings, DML and DDL from a seed, and a reading of the result that shares nothing with
//! Sixfold's own comparisons.

use std::collections::BTreeMap;

use anyhow::{Context as _, Result, bail};
use tests::Moments;

use super::harness::{Session, login};

const TABLES: u64 = 4;
/// In all templates, `#` stands for a small number, `?` for a table, and `{a|b}` for a choice.
const COLUMNS: &str = "a INT DEFAULT 7, b INT, s VARCHAR(40) DEFAULT {'x'|NULL|(UUID())}, t TIMESTAMP(6) NULL \
    {|DEFAULT CURRENT_TIMESTAMP(6) ON UPDATE CURRENT_TIMESTAMP(6)}, e ENUM('1', '', 'z'), f FLOAT, l TEXT {|CHARSET latin1|COMPRESSED}";
const KEYS: &str = "{id INT PRIMARY KEY|id INT PRIMARY KEY|id INT AUTO_INCREMENT PRIMARY KEY|id INT|\
    id VARCHAR(9), PRIMARY KEY (id DESC, a)|id DECIMAL(9, 2) PRIMARY KEY}";
const EXTRAS: &str = "{||, UNIQUE (b)|, KEY (s)|, UNIQUE (l(9))|, CHECK (a < 9)|, day DATE AS (DATE(t)) STORED|\
    , twice INT AS (2 * a) VIRTUAL, KEY (twice)|, part DECIMAL(12, 8) AS (a / 7) STORED|, h INT INVISIBLE DEFAULT (RAND() * 99)}";
const REFERENCES: &str =
    "{||, FOREIGN KEY (b) REFERENCES t0 (id) ON DELETE {CASCADE|SET NULL} {|ON UPDATE CASCADE}}";
const OPTIONS: &str =
    "{||||WITH SYSTEM VERSIONING|PARTITION BY KEY (id) PARTITIONS 2|ROW_FORMAT=REDUNDANT}";
const SETTINGS: &[&str] = &[
    "SET unique_checks = 0, foreign_key_checks = 0",
    "SET {unique_checks|foreign_key_checks|check_constraint_checks|explicit_defaults_for_timestamp} = 0",
    "SET binlog_row_image = {MINIMAL|NOBLOB}",
    "SET time_zone = '{+09:00|-07:30|+00:00}'",
    "SET timestamp = 17{0|6}#0#00#0.#",
    "SET sql_mode = '{|NO_AUTO_VALUE_ON_ZERO|EMPTY_STRING_IS_NULL|SIMULTANEOUS_ASSIGNMENT|TIME_ROUND_FRACTIONAL|TRADITIONAL}'",
    "SET sql_mode = ''",
    "SET auto_increment_increment = 3, auto_increment_offset = 2",
    "SET NAMES {latin1|binary|utf8mb3}",
    "SET SESSION TRANSACTION ISOLATION LEVEL {READ COMMITTED|SERIALIZABLE}",
    "SET {div_precision_increment = 1|column_compression_threshold = 0|max_sort_length = 64|innodb_strict_mode = 0}",
    "SET {system_versioning_alter_history = KEEP|skip_replication = 1|binlog_annotate_row_events = 0|sql_if_exists = 1}",
    "SET binlog_alter_two_phase = 1",
    "SET autocommit = 0",
];
const DML: &[&str] = &[
    "{INSERT|INSERT|INSERT IGNORE|REPLACE} INTO ? (id, a, b) VALUES (#, #, #), (#, #, #)",
    "{INSERT|REPLACE} INTO ? (id, b, s, e, f, l) VALUES (#, #, 'é#', {1|2|'z'|'none'}, RAND(), REPEAT('ab', #00))",
    "{INSERT|REPLACE} INTO ? (id, t) VALUES (#, {NOW(6)|SYSDATE(6)|'2026-03-02 01:00:00'|'2026-10-25 22:30:00.5'})",
    "REPLACE INTO ? (id) VALUES (#)",
    "INSERT INTO ? (id, b) VALUES (#, #) ON DUPLICATE KEY UPDATE a = a + 1, s = DEFAULT",
    "{INSERT|INSERT IGNORE|REPLACE} INTO ? (id, a, b) SELECT id + #, a, b FROM ? LIMIT 4",
    "INSERT INTO ? (id, b) VALUES (NEXTVAL(numbers), #)",
    "UPDATE {|IGNORE} ? SET {a = a + 1|b = #|id = id + #|s = UUID()|a = b, b = a|l = CONCAT(l, 'c')|t = NOW(6)|e = 'none'} WHERE id {=|>} #",
    "UPDATE ? one JOIN ? two ON one.id = two.b SET one.a = two.a + 1",
    "DELETE {|IGNORE} FROM ? WHERE {id = #|b > #|TRUE} {|LIMIT 1}",
    "DELETE one FROM ? one JOIN ? two ON one.id = two.b",
    "DELETE HISTORY FROM ?",
    "CALL put(#)",
    "SELECT COUNT(*) FROM ?",
    "{SAVEPOINT|ROLLBACK TO} p",
];
const DDL: &[&str] = &[
    "TRUNCATE ?",
    "ALTER TABLE ? {ADD KEY (a)|FORCE|ADD n# INT DEFAULT #|ADD n# INT FIRST|DROP IF EXISTS n#|MODIFY s VARCHAR(3)|\
     MODIFY t DATETIME(2)|CONVERT TO CHARSET latin1|ADD UNIQUE (a)|MODIFY e ENUM('z', '1')|MODIFY b INT NOT NULL} {|, ALGORITHM = COPY}",
    "ALTER TABLE ? {ADD u# CHAR(36) DEFAULT UUID()|ADD SYSTEM VERSIONING|ADD made# TIMESTAMP(6)|ADD KEY (b)|ADD KEY (f)|COMMENT '#'}",
    "RENAME TABLE t1 TO swap, t2 TO t1, swap TO t2",
    "CREATE OR REPLACE TABLE made {SELECT id, UUID() AS u, a / 3 AS third FROM|LIKE} ?",
    "CREATE TEMPORARY TABLE t3 (id INT, a INT, b INT)",
    "CREATE OR REPLACE TRIGGER noted AFTER {INSERT|UPDATE|DELETE} ON t1 FOR EACH ROW REPLACE INTO t2 (id) VALUES (#)",
    "LOCK TABLES t0 WRITE, t1 WRITE, t2 WRITE, t3 WRITE",
    "{OPTIMIZE|ANALYZE} TABLE ?",
];

/// What a server is given. The first five make up a table's definition.
pub struct Templates {
    pub keys: &'static str,
    pub columns: &'static str,
    pub extras: &'static str,
    pub references: &'static str,
    pub options: &'static str,
    /// Runs before the tables are created.
    pub prologue: &'static str,
    pub settings: &'static [&'static str],
    pub dml: &'static [&'static str],
    pub ddl: &'static [&'static str],
}

const MARIADB: Templates = Templates {
    keys: KEYS,
    columns: COLUMNS,
    extras: EXTRAS,
    references: REFERENCES,
    options: OPTIONS,
    prologue: "CREATE SEQUENCE numbers CACHE 2",
    settings: SETTINGS,
    dml: DML,
    ddl: DDL,
};

/// Works in one database, and remembers what it has done.
pub struct Workload {
    random: Moments,
    database: String,
    pub templates: &'static Templates,
    /// Setting it back gives versioned tables a history that an import refuses.
    pub sets_clock: bool,
    pub script: String,
}

impl Workload {
    pub fn new(seed: u64, database: &str) -> Workload {
        let script = format!("-- SIXFOLD_TEST_SEEDS={seed}\n");
        Workload {
            random: Moments::from_seed(seed),
            database: database.to_owned(),
            templates: &MARIADB,
            sets_clock: true,
            script,
        }
    }

    fn expand(&mut self, template: &str) -> String {
        let mut text = template.to_owned();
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
    fn run(&mut self, session: &mut Session, template: &str) -> Result<bool> {
        let sql = self.expand(template);
        let outcome = session.query(&sql);
        let code = outcome.as_ref().err().and_then(mywire::Error::code);
        self.script +=
            &format!("{sql};{}\n", code.map(|code| format!(" -- {code}")).unwrap_or_default());
        match outcome {
            Err(error) if matches!(code, None | Some(1064)) => bail!("{error}\n{}", self.script),
            outcome => Ok(outcome.is_ok()),
        }
    }

    fn run_one_of(&mut self, session: &mut Session, templates: &[&str]) -> Result<bool> {
        let template = templates[self.random.below(templates.len() as u64) as usize];
        let is_skipped = template.starts_with("SET timestamp") && !self.sets_clock;
        self.run(session, if is_skipped { "DO 0" } else { template })
    }

    /// Replaces the database.
    pub fn create(&mut self, port: u16) -> Result<()> {
        let (session, database) = (&mut login(port, "root", "")?, self.database.clone());
        let create = format!(
            "DROP DATABASE IF EXISTS {database}; CREATE DATABASE {database}; USE {database}"
        );
        session.query(&create).context(create)?;
        let Templates { keys, columns, extras, references, options, prologue, .. } = self.templates;
        self.run(session, prologue)?;
        for table in 0..TABLES {
            let definition =
                format!("CREATE TABLE t{table} ({keys}, {columns}{extras}{references}) {options}");
            while !self.run(session, &definition)? {}
        }
        let put = "BEGIN DECLARE CONTINUE HANDLER FOR SQLEXCEPTION DO 0; INSERT INTO ? (id) VALUES (n); REPLACE INTO ? (id) VALUES (n); END";
        self.run(session, &format!("CREATE PROCEDURE put(n INT) {put}")).map(drop)
    }

    /// What one session does, from its settings to its last commit.
    pub fn episode(&mut self, port: u16) -> Result<()> {
        let (session, database) = (&mut login(port, "root", "")?, self.database.clone());
        self.run(session, &format!("/* new session */ USE {database}"))?;
        for _ in 0..self.random.below(4) {
            self.run_one_of(session, self.templates.settings)?;
        }
        if self.random.below(4) == 0 {
            self.run_one_of(session, self.templates.ddl)?;
        }
        let (begin, end) = match self.random.below(8) {
            0 => ("XA START 'x'", "XA END 'x'; XA PREPARE 'x'; XA {COMMIT|COMMIT|ROLLBACK} 'x'"),
            1..4 => ("BEGIN", "{COMMIT|COMMIT|COMMIT|ROLLBACK}"),
            _ => ("DO 0", "COMMIT"),
        };
        self.run(session, begin)?;
        for _ in 0..=self.random.below(8) {
            self.run_one_of(session, self.templates.dml)?;
        }
        self.run(session, end).map(drop)
    }
}

/// Every stored value of every table in these databases, history included, by table.
pub fn read_all(session: &mut Session, databases: &str) -> Result<BTreeMap<String, Vec<String>>> {
    // In a join, the server would open the tables of all databases.
    let versioned = session.query(&format!(
        "SET time_zone = '+00:00', group_concat_max_len = 1000000; SELECT CONCAT(table_schema, '.', table_name) FROM information_schema.tables \
         WHERE table_schema {databases} AND table_type = 'SYSTEM VERSIONED'"
    ))?;
    let versioned: Vec<_> = versioned.rows.into_iter().flatten().flatten().collect();
    let tables = session.query(&format!(
        "SELECT CONCAT(table_schema, '.', table_name), \
         GROUP_CONCAT(CONCAT('QUOTE(', IF(data_type IN ('enum', 'float'), CONCAT(column_name, ' + 0e0'), \
         CONCAT('CONVERT(', column_name, ' USING utf8mb4)')), ')') ORDER BY ordinal_position) \
         FROM information_schema.columns WHERE table_schema {databases} GROUP BY 1"
    ))?;
    let mut all = BTreeMap::new();
    for row in tables.rows {
        let [Some(name), Some(values)] = &row[..] else { bail!("{row:?}") };
        let (period, history) = if versioned.contains(name) {
            (", row_start, LEAST(row_end, TIMESTAMP '2038-01-01 00:00:00')", "FOR SYSTEM_TIME ALL")
        } else {
            ("", "")
        };
        let sql = format!("SELECT CONCAT_WS(' ', {values}{period}) FROM {name} {history}");
        let mut rows: Vec<_> =
            session.query(&sql).context(sql)?.rows.into_iter().flatten().flatten().collect();
        rows.sort();
        all.insert(name.clone(), rows);
    }
    Ok(all)
}

/// Fails with the first table that differs.
pub fn ensure_equal(
    found: &BTreeMap<String, Vec<String>>,
    expected: &BTreeMap<String, Vec<String>>,
) -> Result<()> {
    match found.keys().chain(expected.keys()).find(|name| found.get(*name) != expected.get(*name)) {
        Some(name) => {
            bail!("{name} has {:#?}\ninstead of {:#?}", found.get(name), expected.get(name))
        }
        None => Ok(()),
    }
}
