//! Tables whose content the client knows. Every column of a row follows from its id and its version.

use std::collections::BTreeMap;

use anyhow::{Context as _, Result, ensure};

use crate::random::Random;
use crate::server::Session;

const IDS: u64 = 2500;
/// Each column and its value. Most updates change the lengths; one in two that add 1 to the version does not.
const COLUMNS: [(&str, &str); 7] = [
    ("number", "IF((id + v) % 3 = 0, NULL, id * 7919 % 1000)"),
    ("fixed", "IF(v % 5 = 0, NULL, CONCAT('c', v % 100))"),
    ("words", "REPEAT(CONCAT('w', id % 50, 'x', v % 10, ' '), id * (v DIV 2) % 40)"),
    (
        "large",
        "IF(id % 41 = 0, REPEAT(CHAR(97 + v % 26 USING utf8mb4), 9000 + 100 * (id % 400)), NULL)",
    ),
    ("place", "POINT(id % 97, v DIV 2 % 89)"),
    (
        "document",
        "JSON_OBJECT('tags', JSON_ARRAY(id % 7, v % 11), 'text', REPEAT('j', IF(id % 59 = 0, 20000, 5)))",
    ),
    ("wide", "CONCAT(LPAD(id * 7 % 2500, 4, '0'), REPEAT('k', 700))"),
];

/// These rows have the same `number` and are never changed, so a unique index on that column always fails to build.
const TWINS: [u64; 2] = [5001, 6001];

type Rows = BTreeMap<u64, u64>;

pub struct Ledger {
    table: &'static str,
    version: u64,
    /// The versions by id, as acknowledged.
    rows: Rows,
    /// What they are if the transaction without an answer has committed.
    in_doubt: Option<Rows>,
    /// The server has acknowledged that it has prepared that transaction.
    is_prepared: bool,
}

impl Ledger {
    pub fn new(table: &'static str) -> Ledger {
        Ledger {
            table,
            version: 0,
            rows: TWINS.map(|id| (id, 1)).into(),
            in_doubt: None,
            is_prepared: false,
        }
    }

    pub fn create(&self, random: &mut Random) -> String {
        format!(
            "CREATE TABLE d.{0} (id INT PRIMARY KEY, v INT NOT NULL, number INT, fixed CHAR(12), words VARCHAR(400), \
             large LONGTEXT, place POINT NOT NULL SRID 0, document JSON, wide VARBINARY(760), KEY (number), KEY (wide)) \
             ROW_FORMAT = {1}; INSERT INTO d.{0} SELECT id, v, {2} FROM (SELECT {3} AS id, 1 AS v UNION SELECT {4}, 1) twins",
            self.table,
            random.pick(&["DYNAMIC", "COMPACT", "REDUNDANT"]),
            COLUMNS.map(|(_, value)| value).join(", "),
            TWINS[0],
            TWINS[1]
        )
    }

    /// A statement, and the rows after it.
    fn change(&mut self, random: &mut Random) -> (String, Rows) {
        self.version += 1;
        let (table, version, mut rows) = (self.table, self.version, self.rows.clone());
        let (first, length_max) = (random.below(IDS), random.pick(&[3, 30, 30, 300]));
        let (last, step) = (first + random.below(length_max), random.pick(&[1, 1, 3]));
        let range = format!("id BETWEEN {first} AND {last} AND (id - {first}) % {step} = 0");
        let ids = (first..=last).step_by(step);
        let assignments = COLUMNS.map(|(name, value)| format!("{name} = {value}")).join(", ");
        let sql = match random.below(6) {
            0 => {
                ids.for_each(|id| _ = rows.remove(&id));
                format!("DELETE FROM d.{table} WHERE {range}")
            }
            1 | 2 => {
                ids.for_each(|id| _ = rows.entry(id).and_modify(|version| *version += 1));
                // This form changes a large document in place.
                let partial = "document = JSON_SET(document, '$.tags[1]', v % 11), wide = wide";
                let whole = &assignments[..assignments.find("document").expect("a column")];
                format!("UPDATE d.{table} SET v = v + 1, {whole} {partial} WHERE {range}")
            }
            _ => {
                rows.extend(ids.map(|id| (id, version)));
                format!(
                    "REPLACE INTO d.{table} (id, v, {}) WITH RECURSIVE new (id, v) AS (SELECT {first}, {version} UNION ALL \
                     SELECT id + {step}, v FROM new WHERE id + {step} <= {last}) SELECT id, v, {} FROM new ORDER BY {}",
                    COLUMNS.map(|(name, _)| name).join(", "),
                    COLUMNS.map(|(_, value)| value).join(", "),
                    random.pick(&["id", "id DESC", "id * 7 % 13"])
                )
            }
        };
        (sql, rows)
    }

    /// Runs one transaction.
    pub fn step(&mut self, session: &mut Session, random: &mut Random) -> Result<()> {
        let ((sql, rows), xid) = (self.change(random), format!("'{}'", self.table));
        let is_xa = random.below(5) == 0;
        session.query(&if is_xa { format!("XA START {xid}") } else { "BEGIN".to_owned() })?;
        let commits = match session.query(&sql) {
            Ok(_) => random.below(6) > 0,
            // A deadlock or a wait with DDL, or a definition that has changed meanwhile.
            Err(error) if matches!(error.code(), Some(1205 | 1213 | 1412 | 1614)) => false,
            Err(error) => return Err(error).context(sql),
        };
        if !commits {
            if is_xa && let Err(error) = session.query(&format!("XA END {xid}")) {
                error.code().ok_or(error)?; // a deadlock has ended it
            }
            session.query(&if is_xa {
                format!("XA ROLLBACK {xid}")
            } else {
                "ROLLBACK".to_owned()
            })?;
            return Ok(());
        }
        self.in_doubt = Some(rows);
        if is_xa {
            session.query(&format!("XA END {xid}; XA PREPARE {xid}"))?;
            self.is_prepared = true;
        }
        session.query(&if is_xa { format!("XA COMMIT {xid}") } else { "COMMIT".to_owned() })?;
        (self.rows, self.is_prepared) = (self.in_doubt.take().expect("set above"), false);
        Ok(())
    }

    /// Compares the table with what was acknowledged.
    pub fn verify(&mut self, session: &mut Session) -> Result<()> {
        let is_right = COLUMNS.map(|(name, value)| format!("{name} <=> {value}")).join(" AND ");
        let mut found = Rows::new();
        for row in session.query(&format!("SELECT id, v, {is_right} FROM d.{}", self.table))?.rows {
            let number =
                |at: usize| Ok::<u64, anyhow::Error>(row[at].as_deref().context("NULL")?.parse()?);
            ensure!(number(2)? == 1, "row {} of {} has wrong values", number(0)?, self.table);
            found.insert(number(0)?, number(1)?);
        }
        let has_committed = self.in_doubt.take().is_some_and(|rows| rows == found);
        ensure!(
            has_committed || (!self.is_prepared && found == self.rows),
            "{} has {} rows that are not the acknowledged {}: {:?}",
            self.table,
            found.len(),
            self.rows.len(),
            session.query(&format!("SHOW CREATE TABLE d.{}", self.table))?.get("Create Table")
        );
        (self.rows, self.is_prepared) = (found, false);
        Ok(())
    }
}

/// Commits the XA transactions that the server has recovered.
pub fn settle_prepared(session: &mut Session) -> Result<()> {
    for row in session.query("XA RECOVER")?.rows {
        session.query(&format!("XA COMMIT '{}'", row[3].as_deref().context("no XID")?))?;
    }
    Ok(())
}

/// An auto-increment column whose rows are deleted at once, so that only the counter remembers them.
#[derive(Default)]
pub struct Sequence {
    highest: u64,
}

impl Sequence {
    pub const CREATE: &str = "CREATE TABLE d.sequence (id BIGINT AUTO_INCREMENT PRIMARY KEY)";

    pub fn step(&mut self, session: &mut Session) -> Result<()> {
        let rows = session.query("INSERT INTO d.sequence VALUES (); SELECT LAST_INSERT_ID()")?;
        let id: u64 = rows.value().context("no id")?.parse()?;
        ensure!(id > self.highest, "id {id} was used before; the highest was {}", self.highest);
        self.highest = id;
        session.query("DELETE FROM d.sequence")?;
        Ok(())
    }
}
