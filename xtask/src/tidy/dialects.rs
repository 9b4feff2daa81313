//! The code that MariaDB and MySQL share never asks which of them it has (`mysql` rule `one-daemon`).

use super::product_code;

/// Where a server may be named: the tables of differences, and the places that choose between the two formats of a log.
const HOMES: &[&str] = &[
    "crates/mysql/innodb/",
    "crates/mysql/mysql-engine/src/defaults.rs",
    "crates/mysql/mysql-engine/src/import/dialect/",
    "crates/mysql/mysql-seam/src/files.rs",
    "crates/mysql/mysql-shim/src/dialect.rs",
    "crates/mysql/mysql/src/compare.rs",
    "crates/mysql/mysql/src/dialect/",
    "crates/mysql/mysql/src/layout/log.rs",
    "crates/mysql/mysql/src/translate/mod.rs",
];
const SPELLINGS: [&str; 4] = ["Flavor::Mariadb", "Flavor::Mysql", "== \"MariaDB\"", "== \"MySQL\""];

/// Complaints about one file.
pub(super) fn check(name: &str, text: &str) -> Vec<String> {
    let is_shared = name.starts_with("crates/mysql/") && name.contains("/src/");
    if !is_shared || name.ends_with("/tests.rs") || HOMES.iter().any(|home| name.starts_with(home))
    {
        return Vec::new();
    }
    let complain = |(number, line): (usize, &str)| {
        let found = SPELLINGS.iter().find(|spelling| line.contains(**spelling))?;
        Some(format!(
            "{name}:{number}: names a server ({found}); add a field to its dialect instead"
        ))
    };
    product_code::lines(text).into_iter().filter_map(complain).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_dialect_names_its_server() {
        let line = "if flavor == Flavor::Mysql {";
        assert_eq!(check("crates/mysql/mysql/src/writer/mod.rs", line).len(), 1);
        assert!(check("crates/mysql/mysql/src/dialect/mysql.rs", line).is_empty());
    }
}
