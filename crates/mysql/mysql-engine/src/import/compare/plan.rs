//! What has been compared, and what is still due. It is kept in the copy, so that another command can go on from it.

use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher};

use anyhow::{Context as _, Result};
use mysql::compare::{Key, Risk, Sql, Table, TableName, fields};
use mywire::quote;
use serde::{Deserialize, Serialize};

use super::log::Findings;
use crate::import::remote::Place;
use crate::import::rows;
use crate::import::tables::Session;

const TABLE: &str = "mysql.sixfold_import";
const CASCADES: &str = "SELECT unique_constraint_schema, referenced_table_name, constraint_schema, table_name \
    FROM information_schema.referential_constraints WHERE CONCAT(update_rule, delete_rule) RLIKE 'CASCADE|SET'";
/// Through these and through stored functions, a statement changes tables that it does not name.
const HAS_PROGRAMS: &str = "EXISTS (SELECT 1 FROM information_schema.triggers WHERE trigger_schema <> 'sys') OR EXISTS (SELECT 1 FROM \
    information_schema.tables WHERE table_type = 'VIEW' AND table_schema NOT IN ('sys', 'mysql'))";

/// One of the source's tables.
#[derive(Clone, Default, Serialize, Deserialize)]
pub(super) struct Entry {
    pub name: TableName,
    pub is_innodb: bool,
    pub is_sequence: bool,
    is_versioned: bool,
    /// Whether it has stored generated columns for which a server may log or replay other values than it has.
    #[serde(default)]
    depends_on_session: bool,
    pub bytes: u64,
    /// The tables that its foreign keys' actions change.
    children: Vec<TableName>,
    /// Whether it has been compared to its end, and otherwise the last key that has.
    pub is_done: bool,
    pub after: Option<Key>,
    /// A digest of the definition that this key belongs to.
    definition: u64,
    /// Whether it may have come to differ since its comparison began.
    is_suspect: bool,
    /// Whether it is known to differ, or was not copied to its end.
    pub must_copy: bool,
    /// Whether it has differed in a snapshot that may have lacked its last transactions.
    #[serde(default)]
    pub needs_exact_snapshot: bool,
}

impl Entry {
    /// A key is of no use under another definition.
    pub fn note_definition(&mut self, table: &Table) {
        self.depends_on_session = rows::depends_on_session(table);
        let digest = BuildHasherDefault::<DefaultHasher>::default().hash_one(format!("{table:?}"));
        if std::mem::replace(&mut self.definition, digest) != digest {
            self.after = None;
        }
    }

    pub fn restart(&mut self) {
        (self.is_done, self.after, self.is_suspect) = (false, None, false);
    }
}

#[derive(Default, Serialize, Deserialize)]
pub(super) struct Plan {
    /// Parents come before their children.
    pub tables: Vec<Entry>,
    /// Whether that list is known to be the source's.
    pub is_listed: bool,
    has_programs: bool,
    #[serde(default)]
    doubts_cascades: bool,
    /// The log was examined up to here.
    pub read: Option<Place>,
    /// Whether every table has been compared at least once.
    pub has_passed: bool,
    /// The tables that have differed, and how often one has.
    pub copied_again: BTreeSet<String>,
    pub repairs: u64,
    /// Whether the copy may lack rows that only a cutover with the comparison is sure to bring.
    #[serde(default)]
    pub may_lack_rows: bool,
}

impl Plan {
    pub fn load(local: &mut dyn Sql) -> Result<Plan> {
        if local.rows("SHOW TABLES FROM mysql LIKE 'sixfold\\_import'")?.is_empty() {
            return Ok(Plan::default());
        }
        let stored = local.rows(&format!("SELECT plan FROM {TABLE}"))?.concat().pop();
        let plan = stored.map(|text| serde_json::from_str(&text)).transpose();
        Ok(plan
            .context("cannot read how far the comparison is; use --cancel, and begin again")?
            .unwrap_or_default())
    }

    pub fn save(&self, local: &mut dyn Sql) -> Result<()> {
        let create = format!(
            "CREATE TABLE IF NOT EXISTS {TABLE} (id INT PRIMARY KEY, plan LONGTEXT CHARSET utf8mb4) ENGINE = InnoDB"
        );
        let text = quote(&serde_json::to_string(self)?);
        local
            .rows(&format!(
                "SET sql_log_bin = 0; {create}; REPLACE INTO {TABLE} VALUES (1, {text})"
            ))
            .map(drop)
    }

    pub fn remove(local: &mut dyn Sql) -> Result<()> {
        local.rows(&format!("SET sql_log_bin = 0; DROP TABLE IF EXISTS {TABLE}")).map(drop)
    }

    /// Takes the source's list of tables, and keeps what is known of each.
    pub fn list(&mut self, source: &mut dyn Session) -> Result<()> {
        let mut children = BTreeMap::<TableName, Vec<TableName>>::new();
        for row in source.rows(CASCADES)? {
            let [parent_database, parent, database, table] = fields(row)?;
            children.entry((parent_database, parent)).or_default().push((database, table));
        }
        let mut known: BTreeMap<_, _> =
            self.tables.drain(..).map(|entry| (entry.name.clone(), entry)).collect();
        let sql = format!(
            "SELECT table_schema, table_name, table_type, engine, data_length {}",
            source.dialect().user_tables()
        );
        for row in source.rows(&sql)? {
            let [database, table, kind, engine, bytes] = fields(row)?;
            let name = (database, table);
            self.tables.push(Entry {
                is_innodb: engine == "InnoDB",
                is_sequence: kind == "SEQUENCE",
                is_versioned: kind == "SYSTEM VERSIONED",
                bytes: bytes.parse().unwrap_or_default(),
                children: children.get(&name).cloned().unwrap_or_default(),
                ..known.remove(&name).unwrap_or(Entry { name, ..Entry::default() })
            });
        }
        // A child has all of its parent's ancestors, and at least one more.
        let mut ancestors = BTreeMap::<TableName, usize>::new();
        for parent in children.keys() {
            let family = self.with_descendants([parent.clone()]).into_iter();
            family
                .filter(|name| name != parent)
                .for_each(|name| *ancestors.entry(name).or_default() += 1);
        }
        self.tables.sort_by_key(|entry| ancestors.get(&entry.name).copied());
        let functions = source.dialect().comparison.functions;
        self.has_programs =
            source.rows(&format!("SELECT EXISTS ({functions}) OR {HAS_PROGRAMS}"))?.concat()
                == ["1"];
        self.doubts_cascades = match source.dialect().comparison.doubts_cascades {
            Some(query) => !source.rows(query)?.is_empty(),
            None => false,
        };
        self.is_listed = true;
        Ok(())
    }

    fn with_descendants(&self, names: impl IntoIterator<Item = TableName>) -> BTreeSet<TableName> {
        let parents = self.tables.iter().filter(|entry| !entry.children.is_empty());
        let parents: BTreeMap<_, _> = parents.map(|entry| (&entry.name, &entry.children)).collect();
        let (mut found, mut next) = (BTreeSet::new(), Vec::from_iter(names));
        while let Some(name) = next.pop() {
            let children = parents.get(&name).copied();
            if found.insert(name) {
                next.extend(children.into_iter().flatten().cloned());
            }
        }
        found
    }

    /// These tables may differ, and so may those that their changes cascade to.
    pub fn suspect(&mut self, names: impl IntoIterator<Item = TableName>) {
        let names = self.with_descendants(names);
        for entry in self.tables.iter_mut().filter(|entry| names.contains(&entry.name)) {
            entry.is_suspect |= entry.is_done || entry.after.is_some();
        }
    }

    pub fn suspect_children(&mut self, index: usize) {
        let Entry { name, children, .. } = self.tables[index].clone();
        self.suspect(children.into_iter().filter(|child| *child != name));
    }

    pub fn suspect_all(&mut self) {
        self.is_listed = false;
        self.suspect(Vec::from_iter(self.tables.iter().map(|entry| entry.name.clone())));
    }

    /// The names of the tables, in lower case.
    pub fn words(&self) -> HashSet<String> {
        self.tables.iter().map(|entry| entry.name.1.to_ascii_lowercase()).collect()
    }

    /// Takes what a stretch of the log does.
    pub fn note(&mut self, found: &Findings) {
        let changes = &found.changes;
        if changes.is_opaque || found.has_dml && self.has_programs {
            return self.suspect_all();
        }
        self.is_listed &= !found.has_ddl;
        let targets: BTreeSet<_> = self.tables.iter().flat_map(|entry| &entry.children).collect();
        let changed = self.tables.iter().filter(|entry| changes.tables.contains(&entry.name));
        let reached: BTreeSet<_> = changed.flat_map(|entry| &entry.children).collect();
        let is_suspect = |entry: &&Entry| {
            let has =
                |risk| entry.is_versioned && changes.risks.contains(&(entry.name.clone(), risk));
            let gets_history = has(Risk::PartialRow)
                || has(Risk::Cascade) && targets.contains(&entry.name)
                || has(Risk::OwnCascade) && entry.children.contains(&entry.name);
            let is_recomputed = entry.depends_on_session && changes.tables.contains(&entry.name);
            gets_history
                || is_recomputed
                || self.doubts_cascades && reached.contains(&entry.name)
                || changes.inexact.contains(&entry.name)
                || found.may_name(&entry.name)
        };
        self.suspect(Vec::from_iter(
            self.tables.iter().filter(is_suspect).map(|entry| entry.name.clone()),
        ));
    }

    /// Makes the suspects due again.
    pub fn restart_suspects(&mut self) {
        self.tables.iter_mut().filter(|entry| entry.is_suspect).for_each(Entry::restart);
    }

    /// The next table that is due. A snapshot does not cover sequences, so they wait until writes have stopped.
    pub fn next(&self, takes_sequences: bool) -> Option<usize> {
        let mut eligible = self
            .tables
            .iter()
            .enumerate()
            .filter(|(_, entry)| takes_sequences || !entry.is_sequence);
        let urgent = eligible.clone().find(|(_, entry)| entry.must_copy);
        urgent.or_else(|| eligible.find(|(_, entry)| !entry.is_done)).map(|(index, _)| index)
    }
}
