//! The tables that `mariadb-upgrade` has rebuilt. A rehearsal's daemon leaves their list for the command that runs it.

use std::collections::BTreeMap;
use std::path::Path;

use anyhow::{Context as _, Result};

use crate::compare::{Sql, fields, quoted};
use crate::layout::RUN;

const FILE: &str = "rebuilt.json";
/// InnoDB has the names of files. A partition's and a full-text index's follow the table's.
const SPACES: &str = "SELECT CONVERT(CONVERT(BINARY SUBSTRING_INDEX(name, '/', 1) USING filename) USING utf8mb4), \
    CONVERT(CONVERT(BINARY SUBSTRING_INDEX(SUBSTRING_INDEX(name, '/', -1), '#', 1) USING filename) USING utf8mb4), \
    SUM(table_id), SUM(IFNULL(file_size, 0)) FROM information_schema.innodb_sys_tables LEFT JOIN \
    (SELECT space, file_size FROM information_schema.innodb_sys_tablespaces) AS files USING (space) \
    WHERE name NOT RLIKE '^(mysql|sys)/|^SYS_|/FTS_' GROUP BY 1, 2";

/// Each table's identity in InnoDB, which a rebuild changes, and its size.
pub(crate) struct Tables(BTreeMap<String, (String, u64)>);

impl Tables {
    pub fn list(session: &mut dyn Sql) -> Result<Tables> {
        let describe = |row| {
            let [database, table, identity, bytes] = fields(row)?;
            Ok((quoted(&(database, table)), (identity, bytes.parse()?)))
        };
        session.rows(SPACES)?.into_iter().map(describe).collect::<Result<_>>().map(Tables)
    }

    /// Records those that are no longer the same, with the sizes that they had.
    pub fn record_changes(self, now: &Tables, dir: &Path) -> Result<()> {
        let is_rebuilt =
            |name: &String, before: &String| now.0.get(name).is_some_and(|now| now.0 != *before);
        let rebuilt = self.0.into_iter().filter(|(name, (identity, _))| is_rebuilt(name, identity));
        let rebuilt: Vec<_> = rebuilt.map(|(name, (_, bytes))| (name, bytes)).collect();
        for (table, bytes) in &rebuilt {
            tracing::info!(table, bytes, "the upgrade has rebuilt a table");
        }
        // volatile: read by a command that is running
        Ok(std::fs::write(dir.join(RUN).join(FILE), serde_json::to_vec(&rebuilt)?)?)
    }
}

/// The names and sizes that the instance in `dir` has recorded.
///
/// # Errors
/// When it has run no upgrade.
pub fn read(dir: &Path) -> Result<Vec<(String, u64)>> {
    let text = std::fs::read(dir.join(RUN).join(FILE))
        .context("the rehearsal has not listed its tables")?;
    Ok(serde_json::from_slice(&text)?)
}
