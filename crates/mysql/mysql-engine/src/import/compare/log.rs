//! Reads the source's binary log, to find the tables that replaying it may leave different (rule M24).

use std::collections::HashSet;
use std::fs::File;
use std::io::{BufRead as _, BufReader, Read as _};
use std::path::Path;
use std::process::Stdio;

use anyhow::{Context as _, Result};
use mysql::compare::{Changes, TableName};
use mysql::programs::Programs;
use mywire::sql::{Token, tokens};

use crate::import::dialect;
use crate::import::remote::{Address, Place, Running};

const FORMAT: u8 = 15;

/// What a stretch of the log does.
#[derive(Default)]
pub(super) struct Findings {
    pub changes: Changes,
    /// Of the names that were looked for, those that occur in a statement.
    named: HashSet<String>,
    pub has_ddl: bool,
    /// Whether it has DML that is logged as a statement.
    pub has_dml: bool,
}

fn is_in_word(character: char) -> bool {
    character.is_ascii_alphanumeric() || "_$".contains(character)
}

impl Findings {
    /// A name that is not a plain word may be spelled in other ways.
    pub fn may_name(&self, (_, table): &TableName) -> bool {
        self.named.contains(&table.to_ascii_lowercase())
            || (self.has_ddl || self.has_dml) && !table.chars().all(is_in_word)
    }

    fn add_statement(&mut self, text: &[u8], wanted: &HashSet<String>) {
        let mut words = tokens(text);
        let mut verb = words.next();
        while verb.is_some_and(|verb| verb.is("SET")) {
            verb = words.find(|word| word.is("FOR")).and_then(|_| words.next());
        }
        let is = |verbs| verb.is_some_and(|verb: Token<'_>| verb.is(verbs));
        if is("CREATE ALTER DROP RENAME TRUNCATE REPAIR") {
            self.has_ddl = true;
        } else if is("INSERT REPLACE UPDATE DELETE LOAD SELECT DO CALL WITH") {
            self.has_dml = true;
        } else {
            return;
        }
        let text = String::from_utf8_lossy(text).to_ascii_lowercase();
        let found =
            text.split(|character| !is_in_word(character)).filter(|word| wanted.contains(*word));
        self.named.extend(found.map(str::to_owned));
    }

    fn add_file(&mut self, path: &Path, wanted: &HashSet<String>) -> Result<()> {
        let (mut file, mut checksum_bytes) = (BufReader::new(File::open(path)?), 0);
        file.read_exact(&mut [0; 4])?;
        while !file.fill_buf()?.is_empty() {
            let mut head = [0; 13];
            file.read_exact(&mut head)?;
            let [_, _, _, _, kind, _, _, _, _, length @ ..] = head;
            let (mut event, length) = (head.to_vec(), u64::from(u32::from_le_bytes(length)));
            (&mut file).take(length.saturating_sub(head.len() as u64)).read_to_end(&mut event)?;
            if kind == FORMAT {
                // It ends with the checksum's algorithm, and room for a checksum.
                checksum_bytes = if event[event.len() - 5] == 0 { 0 } else { 4 };
            } else if let Some(text) = self.changes.add(&event[..event.len() - checksum_bytes]) {
                self.add_statement(text, wanted);
            }
        }
        Ok(())
    }
}

/// Reads these files, the first from this place on, and the last as far as it goes now. `wanted` has names of tables in
/// lower case. Each file is kept in `folder` for a moment.
pub(super) fn read(
    (address, programs): (&Address, &Programs),
    (from, files): (&Place, &[String]),
    wanted: &HashSet<String>,
    folder: &Path,
) -> Result<Findings> {
    let mut findings = Findings::default();
    for file in files {
        let folder = tempfile::tempdir_in(folder)?;
        let (tool, options) = dialect::of_version(programs.series()).clients.log;
        let mut command = address.client(programs, tool)?;
        command.args(["--read-from-remote-server", "--raw"]).args(options);
        command.args((*file == from.file).then(|| format!("--start-position={}", from.offset)));
        command.current_dir(folder.path()).arg("--").arg(file);
        let cannot = || format!("cannot read the source's binary log {file}");
        Running::start(command, Stdio::null(), Stdio::null())?.finish().with_context(cannot)?;
        findings.add_file(&folder.path().join(file), wanted).with_context(cannot)?;
    }
    Ok(findings)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn statements_that_change_tables_name_them() {
        let wanted = HashSet::from(["orders".to_owned(), "t".to_owned()]);
        for (text, expected) in [
            ("ALTER TABLE `shop`.`Orders` ADD t1 INT", (true, false, true)),
            ("SET STATEMENT a = 1 FOR delete from orders", (false, true, true)),
            ("/* orders_old */ DROP TABLE orders_old", (true, false, false)),
            ("ANALYZE TABLE orders", (false, false, false)),
            ("SET PASSWORD FOR orders = 'x'", (false, false, false)),
        ] {
            let mut found = Findings::default();
            found.add_statement(text.as_bytes(), &wanted);
            let may_name = |table: &str| found.may_name(&(String::new(), table.to_owned()));
            assert_eq!((found.has_ddl, found.has_dml, may_name("orders")), expected, "{text}");
            assert!(!may_name("t") && may_name("é x") == (found.has_ddl || found.has_dml));
        }
    }
}
