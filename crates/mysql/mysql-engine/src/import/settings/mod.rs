//! Compares the source's global variables with those that the cluster's servers will have.
//!
//! A difference is announced with the `--set` that removes it. It refuses the import only if it would change what the
//! source's tables store, and if the cluster's parameters are known, so that the user can satisfy the check.
//!
//! Reading order: `exempt`, here.

mod exempt;

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Context as _, Result, bail, ensure};
use mysql::compare::{TableName, fields};
use registry::Parameters;

use super::dialect;
use super::remote::Remote;
use super::tables::{Session as _, listed, quoted_names};

const STOPWORD_TABLES: [&str; 2] =
    ["innodb_ft_server_stopword_table", "innodb_ft_user_stopword_table"];
pub(super) const HAS_FULL_TEXT: &str = "(table_schema, table_name) IN \
    (SELECT table_schema, table_name FROM information_schema.statistics WHERE index_type = 'FULLTEXT')";
/// A virtual column is computed like an expression in a query, unless an index or a stored column keeps its values.
const KEEPS_GENERATED: &str = "(table_schema, table_name) IN (SELECT table_schema, table_name FROM information_schema.columns \
    WHERE generation_expression NOT IN ('', 'ROW START', 'ROW END') AND (extra LIKE '%STORED%' OR \
    (table_schema, table_name, column_name) IN (SELECT table_schema, table_name, column_name FROM information_schema.statistics)))";

/// The tables whose stored contents depend on a setting.
#[derive(Clone, Copy)]
enum Dependents {
    FullText,
    /// Those with a generated column whose expression matches this, and with one that is stored or indexed.
    Generated(&'static str),
}

/// The settings that decide what an index or a generated column holds. The copy is made with the source's values.
const STORED: [(&str, Dependents); 9] = [
    ("innodb_ft_min_token_size", Dependents::FullText),
    ("innodb_ft_max_token_size", Dependents::FullText),
    ("innodb_ft_enable_stopword", Dependents::FullText),
    (STOPWORD_TABLES[0], Dependents::FullText),
    (STOPWORD_TABLES[1], Dependents::FullText),
    ("div_precision_increment", Dependents::Generated("/")),
    ("default_week_format", Dependents::Generated("week[(]")),
    ("default_regex_flags", Dependents::Generated("regexp")),
    ("lc_time_names", Dependents::Generated("(dayname|monthname|date_format)[(]")),
];

impl Dependents {
    fn condition(self) -> String {
        match self {
            Dependents::FullText => format!("engine = 'InnoDB' AND {HAS_FULL_TEXT}"),
            Dependents::Generated(pattern) => format!(
                "(table_schema, table_name) IN (SELECT table_schema, table_name FROM information_schema.columns \
                 WHERE generation_expression RLIKE '{pattern}') AND {KEEPS_GENERATED}"
            ),
        }
    }
}

/// One of the source's global variables. NULL is empty.
struct Variable {
    value: String,
    default: String,
}

/// By the names of their options.
type Variables = BTreeMap<String, Variable>;

fn option_of(variable: &str) -> &str {
    match variable {
        "time_zone" => "default_time_zone",
        "tx_isolation" => "transaction_isolation",
        "tx_read_only" => "transaction_read_only",
        other => other,
    }
}

fn read(remote: &mut Remote) -> Result<Variables> {
    let rows = remote.rows(remote.dialect().settings.variables)?;
    let parse = |row| {
        let [name, value, default] = fields(row)?;
        Ok((option_of(&name).to_owned(), Variable { value, default }))
    };
    rows.into_iter().map(parse).collect()
}

/// The options with which the copy's server stores what the source does.
pub(super) fn for_copy(remote: &mut Remote) -> Result<Vec<String>> {
    let (source, settings) = (read(remote)?, &remote.dialect().settings);
    let names =
        STORED.iter().map(|(name, _)| name).chain(settings.of_access.iter().map(|(name, _)| name));
    let values = names.filter_map(|name| Some((name, &source.get(*name)?.value)));
    let given = values
        .filter(|(_, value)| !value.is_empty())
        .map(|(name, value)| format!("{name}={value}"));
    Ok(given.chain((settings.of_copy)()).map(|setting| format!("--set={setting}")).collect())
}

/// The tables from which new full-text indexes take their stopwords. They may not exist.
pub(super) fn stopword_tables(remote: &mut Remote) -> Result<Vec<TableName>> {
    let source = read(remote)?;
    let names = STOPWORD_TABLES.iter().filter_map(|name| source.get(*name)?.value.split_once('/'));
    Ok(names.map(|(database, table)| (database.to_owned(), table.to_owned())).collect())
}

/// What the cluster's servers will run with.
#[derive(Default)]
struct Target {
    series: String,
    /// Of the server's options, and of the cluster's other parameters, such as those of plugins.
    values: BTreeMap<String, String>,
    /// The names of the cluster's parameters.
    chosen: BTreeSet<String>,
}

/// Such a value depends on each instance's class.
fn is_formula(value: &str) -> bool {
    let upper = value.to_ascii_uppercase();
    value.contains('{')
        || ["LEAST(", "GREATEST(", "SUM(", "LOG("].iter().any(|start| upper.starts_with(start))
}

/// The abbreviation, for a server whose help does not have it.
fn zone_of_host() -> String {
    let said = std::process::Command::new("date").arg("+%Z").output().map(|output| output.stdout);
    String::from_utf8_lossy(&said.unwrap_or_default()).trim().to_owned()
}

impl Target {
    /// The server's help lists its options' values, in their usual spelling, after it has read the given ones.
    fn new(series: &str, parameters: &Parameters, source: &Variables) -> Result<Target> {
        let given = parameters.iter().map(|(name, value)| (&**name, &**value));
        let [defaults, given, _] = mysql::settings::layers(series, given);
        let bare = |name: &str| name.trim_start_matches("loose_").to_owned();
        let chosen = given.iter().map(|(name, _)| bare(name)).collect();
        let mut values: BTreeMap<_, _> =
            defaults.into_iter().chain(given).map(|(name, value)| (bare(&name), value)).collect();
        let dialect = dialect::of_version(series);
        let later =
            dialect.settings.before_it_existed.iter().chain(&dialect.settings.optional_login);
        let is_passed = |(name, value): &(&String, &String)| {
            let is_known = source.contains_key(*name) || later.clone().any(|(new, _)| new == name);
            is_known && exempt::is_compared(series, name) && !is_formula(value)
        };
        let passed = values.iter().filter(is_passed);
        let options: Vec<_> =
            passed.map(|(name, value)| format!("--loose-{name}={value}")).collect();
        let help = crate::defaults::help(series, &options)?.stdout;
        let help = String::from_utf8_lossy(&help);
        let (_, table) = help.split_once("-----\n").with_context(|| {
            format!("{} {series} does not accept the cluster's parameters", dialect.name)
        })?;
        // Without a data directory, MySQL's help is wrong about this option.
        let permanent = dialect
            .settings
            .permanent
            .map(|name| (name.to_owned(), values.get(name).map_or("0", |value| value).to_owned()));
        for line in table.lines().take_while(|line| !line.is_empty()) {
            let (name, value) = line.split_once(' ').unwrap_or((line, ""));
            let known = values.entry(name.replace('-', "_")).or_default();
            if !is_formula(known) {
                value.trim().clone_into(known);
            }
        }
        values.extend(permanent);
        values.entry("system_time_zone".to_owned()).or_insert_with(zone_of_host);
        let mut target = Target { series: series.to_owned(), values, chosen };
        if let Some(collation) = target.implied_collation() {
            target.values.insert("collation_server".to_owned(), collation);
        }
        Ok(target)
    }

    /// The collation that `character_set_collations` gives the server's character set. The help does not apply that.
    fn implied_collation(&self) -> Option<String> {
        if self.chosen.contains("collation_server") {
            return None;
        }
        let charset = self.values.get("character_set_server")?.to_ascii_lowercase();
        let pairs = canonical(self.values.get("character_set_collations")?);
        let collation = pairs.iter().find_map(|pair| pair.strip_prefix(&format!("{charset}=")))?;
        Some(format!("{charset}_{collation}"))
    }
}

/// Equal for the spellings of one value in a variable and in the server's help. A list's order does not matter.
fn canonical(value: &str) -> BTreeSet<String> {
    let item = |item: &str| match (item, item.parse::<f64>(), item.split_once('=')) {
        ("true" | "on", ..) => "1".to_owned(),
        ("false" | "off", ..) => "0".to_owned(),
        (_, Ok(number), _) if item.contains('.') => number.to_string(),
        // A collation may be named with or without its character set.
        (.., Some((charset, collation))) => {
            format!("{charset}={}", collation.trim_start_matches(&format!("{charset}_")))
        }
        _ => item.to_owned(),
    };
    match &*value.trim().to_ascii_lowercase() {
        "" | "(no default value)" | "default" | "system" => BTreeSet::new(),
        list => list.split(',').map(item).collect(),
    }
}

/// The source's flags of `optimizer_switch` that the target has too, and whose two values pass a test.
fn shared_flags(source: &str, target: &str, test: fn(&str, &str) -> bool) -> String {
    let target: BTreeMap<_, _> =
        target.split(',').filter_map(|flag| flag.split_once('=')).collect();
    let passes = |flag: &&str| {
        let (name, value) = flag.split_once('=').unwrap_or_default();
        target.get(name).is_some_and(|own| test(value, own))
    };
    source.split(',').filter(passes).collect::<Vec<_>>().join(",")
}

/// Where the source differs from the target.
#[derive(Default)]
struct Differences {
    /// The parameters that would make the cluster equal.
    settable: BTreeMap<String, String>,
    /// The variables for which a cluster has no parameter. Their values are not shown, as a plugin's may be secret.
    others: Vec<String>,
    /// The zone of the source's host, if the source uses that and this host has another.
    host_zone: Option<String>,
}

impl Differences {
    fn new(source: &Variables, target: &Target) -> Differences {
        let mut found = Differences::default();
        for (name, variable) in
            source.iter().filter(|(name, _)| exempt::is_compared(&target.series, name))
        {
            found.add(name, variable, target);
        }
        for &(name, value) in dialect::of_version(&target.series).settings.before_it_existed {
            if !source.contains_key(name) && target.values.contains_key(name) {
                found.add(
                    name,
                    &Variable { value: value.to_owned(), default: String::new() },
                    target,
                );
            }
        }
        let value = |name: &str| source.get(name).map(|variable| &variable.value);
        let host_zone = value("system_time_zone");
        if value("default_time_zone").is_some_and(|zone| zone == "SYSTEM")
            && host_zone != target.values.get("system_time_zone")
        {
            // Here `SYSTEM` would be another zone. One that the cluster has is taken to be the source's.
            found.settable.remove("default_time_zone");
            found.host_zone =
                host_zone.filter(|_| !target.chosen.contains("default_time_zone")).cloned();
        }
        found
    }

    fn add(&mut self, name: &str, Variable { value, default }: &Variable, target: &Target) {
        let is_default = canonical(value) == canonical(default);
        if is_default && exempt::is_compared_only_if_chosen(name) && !target.chosen.contains(name) {
            return;
        }
        match target.values.get(name).filter(|_| exempt::is_settable(&target.series, name)) {
            None if is_default => {}
            None => self.others.push(name.to_owned()),
            Some(own) if is_formula(own) || canonical(own) == canonical(value) => {}
            Some(own) if name == "optimizer_switch" => {
                let flags = shared_flags(value, own, |theirs, ours| theirs != ours);
                if flags.is_empty() {
                    return;
                }
                // A new parameter replaces the one that the cluster has, so it must then have all flags.
                let is_replacing = target.chosen.contains(name);
                let flags =
                    if is_replacing { shared_flags(value, own, |_, _| true) } else { flags };
                self.settable.insert(name.to_owned(), flags);
            }
            Some(_) => _ = self.settable.insert(name.to_owned(), value.clone()),
        }
    }
}

/// Options of `sixfold cluster modify`, quoted for a shell.
fn as_options<'a>(parameters: impl IntoIterator<Item = (&'a String, &'a String)>) -> String {
    let option = |(name, value): (&String, &String)| {
        if !value.is_empty()
            && value.chars().all(|c| c.is_ascii_alphanumeric() || "_,.:/=+-".contains(c))
        {
            format!("--set {name}={value}")
        } else {
            format!("--set {name}='{}'", value.replace('\'', r"'\''"))
        }
    };
    parameters.into_iter().map(option).collect::<Vec<_>>().join(" ")
}

/// The plugins that the source loads by an option, which no variable shows. Compression is dropped, with its providers.
fn plugins_of_options(remote: &mut Remote, target: &Target) -> Result<Vec<String>> {
    let mut libraries = remote.column(remote.dialect().settings.plugins)?;
    let loaded = ["plugin_load", "plugin_load_add"].map(|name| target.values.get(name));
    libraries.retain(|library| {
        let name = library.trim_end_matches(".so");
        // Any of the audit plugin's parameters loads it.
        let is_implied =
            name == "server_audit" && target.chosen.iter().any(|own| own.starts_with(name));
        !is_implied && !loaded.iter().flatten().any(|list| list.contains(name))
    });
    Ok(libraries)
}

/// The option for the login method that a server has only on request, with the accounts that use it, if the target has
/// that method turned off. Fails if it does not have it at all.
fn missing_login(
    remote: &mut Remote,
    target: &Target,
) -> Result<Option<(&'static str, Vec<String>)>> {
    let dialect = remote.dialect();
    let Some((method, users)) = dialect.settings.optional_login else { return Ok(None) };
    let (accounts, value) = (remote.column(users)?, target.values.get(method));
    ensure!(
        accounts.is_empty() || value.is_some(),
        "{} {} does not have {method}, so these accounts could not log in: {}; on the source, give each its password again \
         with ALTER USER ... IDENTIFIED WITH caching_sha2_password BY ..., or lock it",
        dialect.name,
        target.series,
        listed(&accounts)
    );
    let is_off = value.is_some_and(|value| canonical(value) != canonical("ON"));
    Ok((is_off && !accounts.is_empty()).then_some((method, accounts)))
}

/// Fails if the source has accounts that no server of this series lets in.
pub(super) fn check_logins(remote: &mut Remote, series: &str) -> Result<()> {
    missing_login(remote, &Target::new(series, &Parameters::new(), &Variables::new())?).map(drop)
}

/// The parameters without which accounts would have other access than on the source, and those accounts; empty if none are needed.
fn needed_for_access(remote: &mut Remote, target: &Target, found: &Differences) -> Result<String> {
    let (mut needed, mut accounts) = (Parameters::new(), BTreeSet::new());
    for (name, dependents) in remote.dialect().settings.of_access {
        let Some(value) = found.settable.get(*name) else { continue };
        let dependents = remote.column(dependents)?;
        needed.extend((!dependents.is_empty()).then(|| ((*name).to_owned(), value.clone())));
        accounts.extend(dependents);
    }
    if let Some((method, users)) = missing_login(remote, target)? {
        needed.insert(method.to_owned(), "ON".to_owned());
        accounts.extend(users);
    }
    if needed.is_empty() {
        return Ok(String::new());
    }
    Ok(format!("{} (for {})", as_options(&needed), listed(&Vec::from_iter(accounts))))
}

/// Returns pairs of a warning and what it applies to, which may be nothing. `parameters` are those of the cluster, if
/// there is one; otherwise the defaults count.
pub(super) fn compare(
    remote: &mut Remote,
    series: &str,
    parameters: Option<&Parameters>,
) -> Result<Vec<(&'static str, String)>> {
    let source = read(remote)?;
    let target = Target::new(series, parameters.unwrap_or(&Parameters::new()), &source)?;
    let found = Differences::new(&source, &target);
    let (mut needed, mut tables) = (Vec::new(), BTreeSet::new());
    for (name, dependents) in STORED {
        let Some(parameter) = found.settable.get_key_value(name) else { continue };
        let dependents = quoted_names(remote, &dependents.condition())?;
        needed.extend((!dependents.is_empty()).then_some(parameter));
        tables.extend(dependents);
    }
    let (needed, tables) = (as_options(needed), listed(&Vec::from_iter(tables)));
    ensure!(
        needed.is_empty() || parameters.is_none(),
        "the cluster's settings would change what the full-text indexes or generated columns of {tables} hold, so \
         queries would give wrong results without any error; first run `sixfold cluster modify` with {needed}, and \
         reboot the instances"
    );
    let for_access = needed_for_access(remote, &target, &found)?;
    ensure!(
        for_access.is_empty() || parameters.is_none(),
        "with the cluster's settings, accounts could not log in or would have other rights; first run \
         `sixfold cluster modify` with {for_access}, and reboot the instances"
    );
    let permanent =
        remote.dialect().settings.permanent.filter(|name| target.chosen.contains(*name));
    if let Some(name) = permanent.filter(|name| found.settable.contains_key(*name)) {
        bail!(
            "the cluster has another {name} than the source, and would not start on the copy; import into another --volume"
        );
    }
    Ok(vec![
        (
            "accounts cannot log in, or have other rights than on the source, unless every server on the volume has",
            for_access,
        ),
        ("settings are not imported; give the cluster", as_options(&found.settable)),
        (
            "full-text indexes and generated columns are built with the source's settings, and give wrong results \
             unless every server on the volume has them from its first start",
            if needed.is_empty() { needed } else { format!("{needed} (for {tables})") },
        ),
        (
            "the source has changed these settings, which a cluster lacks unless it loads a plugin that has them; check that \
             the application does without them",
            found.others.join(", "),
        ),
        (
            "the source uses its host's time zone, and this host has another; give the cluster --set default_time_zone \
             with the offset or the name of this zone",
            found.host_zone.unwrap_or_default(),
        ),
        (
            "the source loads these plugins by an option; if they are needed, list them in --set plugin_load_add",
            plugins_of_options(remote, &target)?.join(";"),
        ),
    ])
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each is a name, a value and a default.
    fn variables(all: &[(&str, &str, &str)]) -> Variables {
        let variable = |&(name, value, default): &(&str, &str, &str)| {
            (option_of(name).to_owned(), Variable { value: value.into(), default: default.into() })
        };
        all.iter().map(variable).collect()
    }

    fn target(values: &[(&str, &str)]) -> Target {
        let values = values.iter().map(|&(name, value)| (name.to_owned(), value.to_owned()));
        Target { values: values.collect(), ..Target::default() }
    }

    #[test]
    fn every_setting_is_compared_unless_it_is_exempt() {
        let source = variables(&[
            ("from_the_future", "2", "1"),
            ("init_connect", "SET @a = 'b'", ""),
            ("optimizer_switch", "mrr=on,removed=on,semijoin=on", "mrr=off,removed=on,semijoin=on"),
            ("tx_isolation", "READ-COMMITTED", "REPEATABLE-READ"),
            ("sql_select_limit", "1", "9"),
            ("innodb_encrypt_tables", "ON", "OFF"),
            ("removed_since", "1", "1"),
            ("histogram_type", "DOUBLE_PREC_HB", "DOUBLE_PREC_HB"),
            ("max_statement_time", "0.000000", "0.000000"),
            ("max_connections", "500", "151"),
            ("sync_binlog", "0", "0"),
            ("tmpdir", "/a", "/tmp"),
        ]);
        let target = target(&[
            ("from_the_future", "1"),
            ("init_connect", ""),
            ("optimizer_switch", "added=on,mrr=off,semijoin=on"),
            ("transaction_isolation", "REPEATABLE-READ"),
            ("innodb_encrypt_tables", "OFF"),
            ("innodb_snapshot_isolation", "TRUE"),
            ("histogram_type", "JSON_HB"),
            ("max_statement_time", "0"),
            ("max_connections", "{DBInstanceClassMemory/9531392}"),
            ("sync_binlog", "1"),
            ("tmpdir", "/b"),
        ]);
        let found = Differences::new(&source, &target);
        assert_eq!(
            as_options(&found.settable),
            "--set from_the_future=2 --set init_connect='SET @a = '\\''b'\\''' --set innodb_snapshot_isolation=OFF \
             --set optimizer_switch=mrr=on --set transaction_isolation=READ-COMMITTED"
        );
        assert_eq!(found.others, ["innodb_encrypt_tables", "sql_select_limit"]);
    }

    #[test]
    fn the_zone_system_differs_if_the_hosts_do() {
        let source =
            variables(&[("time_zone", "SYSTEM", "SYSTEM"), ("system_time_zone", "JST", "")]);
        for (own, expected) in [("JST", None), ("UTC", Some("JST"))] {
            let target =
                target(&[("default_time_zone", "(No default value)"), ("system_time_zone", own)]);
            let found = Differences::new(&source, &target);
            assert_eq!((found.host_zone.as_deref(), found.settable.len()), (expected, 0));
        }
    }

    #[test]
    fn the_advised_parameters_remove_the_differences() -> Result<()> {
        let source = variables(&[
            ("character_set_server", "utf8mb4", "latin1"),
            ("innodb_ft_enable_stopword", "OFF", "ON"),
            ("max_statement_time", "1.500000", "0.000000"),
            ("sql_mode", "ONLY_FULL_GROUP_BY,STRICT_ALL_TABLES", ""),
            ("time_zone", "+09:00", "SYSTEM"),
        ]);
        for programs in crate::programs::installed().filter(|found| found.name() == "MariaDB") {
            let differences = |parameters: &Parameters| {
                let target = Target::new(programs.series(), parameters, &source)?;
                anyhow::Ok(Differences::new(&source, &target).settable)
            };
            let own = Target::new(programs.series(), &Parameters::new(), &source)?.values;
            let collation =
                if programs.series() == "10.11" { "general_ci" } else { "uca1400_ai_ci" };
            assert_eq!(own["collation_server"], format!("utf8mb4_{collation}"));
            let advised = differences(&Parameters::new())?;
            assert!(
                advised.len() >= 4 && !advised.contains_key("character_set_server"),
                "{advised:?}"
            );
            assert_eq!(differences(&advised)?, Parameters::new());
        }
        Ok(())
    }
}
