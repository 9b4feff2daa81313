//! Creates the databases with their locales and grants, and reads the settings of databases and roles.

use anyhow::Context as _;

use super::session::{Session, array, identifier, literal};
use super::{providers, roles, survey};

/// The columns differ by version, so they are read from JSON.
const OPTIONS: &str = "concat_ws(' ', 'OWNER', datdba::regrole, 'ENCODING', quote_literal(pg_encoding_to_char(encoding)),
    'LC_COLLATE', quote_literal(datcollate), 'LC_CTYPE', quote_literal(datctype),
    'LOCALE_PROVIDER ' || CASE fields ->> 'datlocprovider' WHEN 'i' THEN 'icu ICU_LOCALE ' WHEN 'b' THEN 'builtin BUILTIN_LOCALE ' END
        || quote_literal(coalesce(fields ->> 'datlocale', fields ->> 'daticulocale')),
    'ICU_RULES ' || quote_literal(fields ->> 'daticurules'),
    'CONNECTION LIMIT', datconnlimit, 'IS_TEMPLATE', datistemplate::text)";
/// Settings that are not copied, because tablespaces are not.
const OF_TABLESPACES: [&str; 2] = ["default_tablespace", "temp_tablespaces"];
/// Set for a whole database, it is how an administrator stops the source's writes.
pub(super) const READ_ONLY: &str = "default_transaction_read_only";

/// Creates a database like the source's, in place of one that the target has from `initdb`.
pub(super) fn create(
    source: &mut Session<'_>,
    target: &mut Session<'_>,
    name: &str,
) -> anyhow::Result<()> {
    let (quoted, is_this) = (identifier(name), format!("datname = {}", literal(name)));
    let [options, locale, comment, has_grants, owner] = source.row(&format!(
        "SELECT {OPTIONS}, datcollate, quote_literal(shobj_description(oid, 'pg_database')), datacl IS NOT NULL, datdba::regrole
         FROM pg_database d, to_jsonb(d) AS fields WHERE {is_this}"
    ))?;
    let doing = format!("creating database {name}");
    if target.is_true(&format!("SELECT EXISTS (SELECT FROM pg_database WHERE {is_this})"))? {
        target.run(&format!("ALTER DATABASE {quoted} IS_TEMPLATE false"))?;
        target.run_showing(&format!("DROP DATABASE {quoted} WITH (FORCE)"), &doing)?;
    }
    target.run_showing(&format!("CREATE DATABASE {quoted} TEMPLATE template0 {options}"), &doing).with_context(|| {
        format!("cannot create database {name}, whose locale {locale} must be installed on this host and on the database hosts")
    })?;
    let mut script = String::new();
    if !comment.is_empty() {
        script += &format!("COMMENT ON DATABASE {quoted} IS {comment};");
    }
    if has_grants == "t" {
        script += &format!("REVOKE ALL ON DATABASE {quoted} FROM PUBLIC, {owner};");
        let grants = format!(
            "SELECT privilege_type, CASE WHEN grantee <> 0 THEN pg_get_userbyid(grantee) END, is_grantable
             FROM pg_database, aclexplode(datacl) WHERE {is_this}"
        );
        for [privilege, role, is_grantable] in source.rows(&grants)? {
            script += &roles::grant(
                &privilege,
                &format!("DATABASE {quoted}"),
                &role,
                is_grantable == "t",
            );
        }
    }
    target.run(&script).with_context(|| format!("cannot copy the grants on database {name}"))
}

/// Statements that give databases and roles their settings, and the settings that are left out. They insert rows,
/// because `ALTER ROLE ... SET` would quote a list such as `search_path` once more.
pub(super) fn settings(
    source: &mut Session<'_>,
    target: &mut Session<'_>,
) -> anyhow::Result<(String, Vec<String>)> {
    let known = target.column("SELECT lower(name) FROM pg_settings UNION VALUES ('role')")?;
    let query = format!(
        "SELECT d.datname, r.rolname, to_json(setconfig) FROM pg_db_role_setting
         LEFT JOIN pg_database d ON d.oid = setdatabase LEFT JOIN pg_roles r ON r.oid = setrole
         WHERE (setdatabase = 0 OR {}) AND (setrole = 0 OR NOT {}) ORDER BY 1, 2",
        survey::is_imported_database(),
        providers::is_internal_role("r.rolname")
    );
    let (mut script, mut left_out) = ("DELETE FROM pg_db_role_setting;".to_owned(), Vec::new());
    for [database, role, all] in source.rows(&query)? {
        let mut all: Vec<String> = serde_json::from_str(&all)?;
        all.retain(|setting| {
            let name = setting.split('=').next().unwrap_or_default().to_ascii_lowercase();
            let is_kept = (name.contains('.') || known.contains(&name))
                && !providers::is_own(&name)
                && !OF_TABLESPACES.contains(&name.as_str())
                && (name != READ_ONLY || !role.is_empty());
            if !is_kept {
                left_out
                    .push(format!("{name} of {}", if role.is_empty() { &database } else { &role }));
            }
            is_kept
        });
        if !all.is_empty() {
            script += &format!(
                "INSERT INTO pg_db_role_setting VALUES (coalesce((SELECT oid FROM pg_database WHERE datname = {}), 0),
                 coalesce((SELECT oid FROM pg_roles WHERE rolname = {}), 0), {});",
                literal(&database),
                literal(&role),
                array(&all)
            );
        }
    }
    Ok((script, left_out))
}
