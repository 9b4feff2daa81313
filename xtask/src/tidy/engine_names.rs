//! Only an engine's own crates know which engine they have (`engine` E1). Other code cannot test an engine's name if it
//! cannot spell one.

use super::product_code;

/// Where names may be spelled: the engines' folders, their two lists, and the router's choice of protocol.
const HOMES: &[&str] = &[
    "crates/postgres/",
    "crates/mysql/",
    "crates/cluster/registry/src/engine",
    "crates/cluster/admin/src/engines.rs",
    "crates/cluster/router/src/options.rs",
];
/// Compared in lower case.
const SPELLINGS: &[&str] = &[
    "\"postgresql\"",
    "\"mysql\"",
    "\"mariadb\"",
    "\"aurora-postgresql\"",
    "\"aurora-mysql\"",
    "is_postgres",
    "is_mysql",
    "is_mariadb",
    "engineprofile::postgresql",
    "engineprofile::mysql",
    "mysql::engine(",
];

/// Complaints about one file.
pub(super) fn check(name: &str, text: &str) -> Vec<String> {
    let is_product =
        name.starts_with("crates/") && name.contains("/src/") && !name.ends_with("/tests.rs");
    if !is_product || HOMES.iter().any(|home| name.starts_with(home)) {
        return Vec::new();
    }
    let code = product_code::lines(text).into_iter();
    code.filter_map(|(number, line)| {
        let line = line.to_ascii_lowercase();
        let found = SPELLINGS.iter().find(|spelling| line.contains(**spelling))?;
        Some(format!(
            "{name}:{number}: names an engine ({found}); ask the `Engine` trait or the engine's profile instead"
        ))
    })
    .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn code_after_a_test_module_is_checked() {
        let text = "#[cfg(test)]\nmod tests;\nengine.is_mysql()";
        assert_eq!(check("crates/cluster/rds/src/x.rs", text).len(), 1);
    }

    #[test]
    fn an_engine_is_named_only_in_its_own_folders_and_in_tests() {
        for line in
            [r#"if engine.name == "mysql" {"#, r#""PostgreSQL" => 1,"#, "engine.is_postgresql()"]
        {
            assert_eq!(check("crates/cluster/rds/src/x.rs", line).len(), 1, "{line}");
            assert!(check("crates/postgres/migrate/src/x.rs", line).is_empty());
            assert!(check("crates/cluster/rds/tests/it/x.rs", line).is_empty());
            assert!(
                check("crates/cluster/rds/src/x.rs", &format!("// {line}\n#[cfg(test)]\n{line}"))
                    .is_empty()
            );
        }
    }
}
