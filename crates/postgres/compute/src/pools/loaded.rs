//! Finds the authentication rules that the server has loaded.
//!
//! The server shows only what its files say now. That is what it has loaded if the files are older than its last reload and
//! have no error. Otherwise the rules are those that were found since that reload, or they are unknown.

use std::path::{Path, PathBuf};

use anyhow::{Context as _, bail, ensure};
use postgres::Client;
use postgres::types::ToSql;
use registry::pool_access::HostRule;
use serde::Deserialize;
use serde::de::DeserializeOwned;

use super::rule_files::{ChangeTimes, RuleFiles};
use super::tokens::Field;

const RULES: &str = "SELECT coalesce(json_agg(rule), '[]') FROM pg_hba_file_rules rule";
/// With an error in the settings, a reload takes the new rules and leaves `pg_conf_load_time()` as it was. A file that has been
/// edited may have had one.
const MAY_HIDE_A_RELOAD: &str = "SELECT to_json(EXISTS (SELECT FROM pg_file_settings
    WHERE error IS NOT NULL OR (pg_stat_file(sourcefile, true)).change > pg_conf_load_time()))";

/// A rule for TCP as it is written.
#[derive(Clone, Debug, Default)]
pub(super) struct WrittenRule {
    pub databases: Field,
    pub users: Field,
    /// The other columns.
    pub rest: HostRule,
}

/// A row of `pg_hba_file_rules`.
#[derive(Deserialize)]
struct Row {
    /// From PostgreSQL 16 on.
    file_name: Option<PathBuf>,
    line_number: usize,
    /// Absent if the server cannot load the line. It does load a `hostssl` line with `ssl = off`, despite its `error`.
    r#type: Option<String>,
    database: Option<Vec<String>>,
    user_name: Option<Vec<String>>,
    address: Option<String>,
    netmask: Option<String>,
    auth_method: Option<String>,
    options: Option<Vec<String>>,
    error: Option<String>,
}

/// Runs a query whose result is one JSON value. It travels as bytes, since a name in it may not be UTF-8.
pub(super) fn query_json<T: DeserializeOwned>(
    client: &mut Client,
    query: &str,
    parameters: &[&(dyn ToSql + Sync)],
) -> anyhow::Result<T> {
    let query = format!("SELECT convert_to(({query})::text, 'SQL_ASCII')");
    let row = client.query_one(&query, parameters)?;
    Ok(serde_json::from_str(&String::from_utf8_lossy(row.try_get(0)?))?)
}

#[derive(Default)]
pub(super) struct LoadedRules {
    /// `pg_conf_load_time()` at the last look, in microseconds since 1970.
    reloaded: i64,
    /// The files at the last look, or when `rules` were found.
    files: ChangeTimes,
    rules: Option<Vec<WrittenRule>>,
}

impl LoadedRules {
    pub fn get(
        &mut self,
        client: &mut Client,
        path: &Path,
        reloaded: i64,
    ) -> anyhow::Result<Vec<WrittenRule>> {
        let has_reloaded = std::mem::replace(&mut self.reloaded, reloaded) != reloaded;
        self.rules.take_if(|_| has_reloaded);
        if let Some(rules) = &self.rules {
            if RuleFiles::read(path).is_ok_and(|files| files.changed == self.files)
                || !query_json::<bool>(client, MAY_HIDE_A_RELOAD, &[])?
            {
                return Ok(rules.clone());
            }
            self.rules = None;
        }
        let rows: Vec<Row> = query_json(client, RULES, &[])?;
        ensure!(
            !rows.is_empty(),
            "pg_hba.conf is empty; restore it, and run SELECT pg_reload_conf()"
        );
        if let Some(row) = rows.iter().find(|row| row.r#type.is_none()) {
            let error = row.error.as_deref().unwrap_or("see the server's log");
            bail!(
                "{} has an error ({error}); correct it, and run SELECT pg_reload_conf()",
                row.origin()
            );
        }
        let mut files = RuleFiles::read(path)?;
        let present = files.changed.clone();
        files.note_removals(&self.files);
        // This needs no clock, so a reload also helps after the clock was set back.
        let is_unchanged = std::mem::replace(&mut self.files, files.changed.clone()) == self.files;
        if !(has_reloaded && is_unchanged)
            && let Some((newer, _)) = files.changed.iter().find(|(_, changed)| **changed > reloaded)
        {
            bail!(
                "{} has changed since the server loaded it; correct any errors in pg_file_settings, and run SELECT pg_reload_conf()",
                newer.display()
            );
        }
        let rows = rows.into_iter().filter(|row| row.r#type.as_deref() != Some("local"));
        let rules = rows.map(|row| row.with_quotes(path, &files)).collect::<anyhow::Result<_>>()?;
        self.files = present;
        Ok(self.rules.insert(rules).clone())
    }
}

impl Row {
    fn origin(&self) -> String {
        let name = self.file_name.as_deref().and_then(Path::file_name);
        format!("line {} of {}", self.line_number, name.unwrap_or("pg_hba.conf".as_ref()).display())
    }

    fn with_quotes(self, main: &Path, files: &RuleFiles) -> anyhow::Result<WrittenRule> {
        let origin = self.origin();
        let agree = |field: &Field, shown: &Option<Vec<String>>| {
            field.iter().map(|token| &token.text).eq(shown.iter().flatten())
        };
        let line = files.line(self.file_name.as_deref().unwrap_or(main), self.line_number);
        let [_, databases, users, address] = line
            .and_then(<[Field]>::first_chunk::<4>)
            .filter(|line| agree(&line[1], &self.database) && agree(&line[2], &self.user_name))
            .with_context(|| format!("the pooler cannot read {origin}; write it more plainly"))?;
        // The server could not be asked what such a word stands for.
        let is_garbled = |word: &str| word.starts_with(['+', '/']) && word.contains('\u{fffd}');
        ensure!(
            !databases.iter().chain(users).any(|token| is_garbled(&token.text)),
            "{origin} has a group or a regular expression that is not UTF-8; rename it"
        );
        let shown = self.address.unwrap_or_default();
        // A quoted keyword is the name of a host.
        let is_host_name = address[0].is_quoted && self.netmask.is_none();
        let rest = HostRule {
            origin,
            kind: self.r#type.unwrap_or_default(),
            address: if is_host_name { format!("\"{shown}\"") } else { shown },
            netmask: self.netmask,
            method: self.auth_method.unwrap_or_default(),
            has_options: self.options.is_some(),
            ..HostRule::default()
        };
        Ok(WrittenRule { databases: databases.clone(), users: users.clone(), rest })
    }
}
