//! What keeps a server from being imported, and what will be different afterwards.

use anyhow::{Context as _, Result, bail, ensure};
use engine::migration::Inspection;
use mysql::compare::{Origin, Table, quoted};
use mysql::programs::Programs;
use registry::{EngineVersion, Parameters};

use super::remote::{Address, Remote};
use super::tables::{NOT_INNODB, Session as _, listed, names, quoted_names};
use super::{defaults, dialect, settings};

const VERSIONED_CHILD: &str = "table_type = 'SYSTEM VERSIONED' AND (table_schema, table_name) IN (SELECT constraint_schema, \
    table_name FROM information_schema.referential_constraints WHERE CONCAT(update_rule, delete_rule) RLIKE 'CASCADE|SET')";
/// Generated columns that may depend on the session that wrote them.
const RECOMPUTED: &str = "(table_schema, table_name) IN (SELECT table_schema, table_name FROM information_schema.columns \
    GROUP BY 1, 2 HAVING MAX(extra LIKE '%STORED%' AND generation_expression RLIKE '/|unix|week|name[(]|format[(]') \
    OR MAX(extra LIKE '%STORED%' AND generation_expression NOT LIKE 'ROW %') AND MAX(data_type = 'timestamp'))";
/// The copy has the database `sys` of its own release, with none of the tables and views that users have put there.
/// The query ends where the definer of its own views is to follow.
const ADDED_TO_SYS: &str = "SELECT CONCAT('sys.', table_name) FROM information_schema.tables WHERE table_schema = 'sys' \
    AND table_type <> 'VIEW' AND table_name <> 'sys_config' UNION SELECT CONCAT('sys.', table_name) \
    FROM information_schema.views WHERE table_schema = 'sys' AND definer <> ";
/// Conditions for the tables that no copy can have, and what those have.
const REFUSED_TABLES: [(&str, &str); 3] = [
    (
        "IFNULL(engine, '') NOT IN ('InnoDB', 'MyISAM', 'Aria', 'MEMORY', 'CSV', 'ARCHIVE')",
        "an engine that InnoDB cannot replace",
    ),
    (
        "engine <> 'InnoDB' AND create_options LIKE '%partitioned%'",
        "partitions of another engine than InnoDB",
    ),
    (
        "engine <> 'InnoDB' AND (table_schema, table_name) IN (SELECT table_schema, table_name FROM \
          information_schema.columns JOIN information_schema.statistics USING (table_schema, table_name, column_name) \
          WHERE extra LIKE '%auto_increment%' GROUP BY 1, 2 HAVING MIN(seq_in_index) > 1)",
        "an AUTO_INCREMENT column that no key begins with",
    ),
];

pub(super) fn series(version: &str) -> Option<(u32, u32)> {
    let mut numbers = version.split('.').map(|number| number.parse().ok());
    numbers.next()?.zip(numbers.next()?)
}

/// `parameters` are those of the cluster that will serve the copy, if there is one.
pub(super) fn inspect(
    (address, remote): (&Address, &mut Remote),
    replaced: Option<&EngineVersion>,
    parameters: Option<&Parameters>,
) -> Result<Inspection> {
    let (dialect, programs) = (remote.dialect(), choose_programs(remote, replaced)?);
    programs.tool(dialect.clients.log.0)?;
    ensure!(
        address.password_bytes() <= dialect.checks.password_bytes_max,
        "a replica of {} cannot log in with a password of more than {} bytes; import with an account that has a shorter one",
        dialect.name,
        dialect.checks.password_bytes_max
    );
    check_privileges(remote)?;
    check_binlog(remote)?;
    for (condition, what) in REFUSED_TABLES.iter().chain(dialect.checks.refused_tables) {
        let names = quoted_names(remote, condition)?;
        ensure!(
            names.is_empty(),
            "these tables have {what}; change or drop them first: {}",
            listed(&names)
        );
    }
    for (query, error) in dialect.checks.refused {
        let names = remote.column(query)?;
        ensure!(names.is_empty(), "{error}: {}", listed(&names));
    }
    check_periods(remote)?;
    let views = remote.column(&format!(
        "SELECT CONCAT(table_schema, '.', table_name) FROM information_schema.tables \
         WHERE table_type = 'VIEW' AND {} AND (table_comment LIKE '%references invalid%' OR (table_schema, table_name) \
         NOT IN (SELECT table_schema, table_name FROM information_schema.columns))",
        dialect.is_users()
    ))?;
    ensure!(
        views.is_empty(),
        "these views are broken; repair or drop them first: {}",
        listed(&views)
    );
    let bytes = remote
        .value(&format!("IFNULL(SUM(data_length + index_length), 0) {}", dialect.user_tables()))?
        .parse()?;
    let of_settings = settings::compare(remote, programs.series(), parameters)?;
    let applying =
        warnings(remote)?.into_iter().chain(of_settings).filter(|(_, names)| !names.is_empty());
    let warnings = applying.map(|(what, names)| format!("{what}: {names}")).collect();
    Ok(Inspection { version: programs.engine(), bytes, warnings })
}

/// The installation of the source's server with the least series that is as new as the source and the replaced volume.
fn choose_programs(remote: &mut Remote, replaced: Option<&EngineVersion>) -> Result<Programs> {
    let release = remote.value("VERSION()")?;
    let (dialect, replaced) =
        (dialect::of_source(&release)?, replaced.map(|volume| &*volume.version));
    let name = dialect.name;
    ensure!(
        name == remote.dialect().name,
        "the source runs {release}, but did not greet as {name}; run this again"
    );
    let least = series(&release).max(replaced.and_then(series));
    let held = replaced.map(|version| (dialect::of_version(version).name, version));
    if let Some((other, version)) = held.filter(|(other, _)| *other != name) {
        bail!(
            "the source runs {name} {release}, and the volume holds {other} {version}; import into another --volume, or \
             replace one whose --engine-version is a series of {name}"
        );
    }
    let programs = crate::programs::installed()
        .find(|programs| programs.name() == name && series(programs.series()) >= least);
    let programs = programs.with_context(|| {
        format!("the source runs {release}, and this host has no supported {name} as new as it and the volume")
    })?;
    if let Some(version) = replaced.filter(|version| *version != programs.series()) {
        ensure!(
            dialect.checks.replaces_earlier,
            "the copy would run {name} {0}, and cannot replace a volume of {version}; import into another --volume, or \
             replace one with --engine-version {0}",
            programs.series()
        );
    }
    Ok(programs)
}

/// A cascade under a clock that was set back leaves such rows, and no statement can insert them.
fn check_periods(remote: &mut Remote) -> Result<()> {
    for name in names(remote, "table_type = 'SYSTEM VERSIONED'")? {
        let columns =
            Table::describe(remote, &name)?.map(|table| table.columns).unwrap_or_default();
        let end = |origin| {
            columns.iter().find(|column| column.origin == origin).map(|column| &column.name)
        };
        let (Some(start), Some(end), name) =
            (end(Origin::RowStart), end(Origin::RowEnd), quoted(&name))
        else {
            continue;
        };
        let reversed =
            format!("SELECT 1 FROM {name} FOR SYSTEM_TIME ALL WHERE {start} > {end} LIMIT 1");
        ensure!(
            remote.rows(&reversed)?.is_empty(),
            "table {name} has history whose {end} is before its {start}, which cannot be loaded; remove that with \
             DELETE HISTORY FROM {name} BEFORE SYSTEM_TIME, and a time after the last such {end}"
        );
    }
    Ok(())
}

fn check_privileges(remote: &mut Remote) -> Result<()> {
    let grants = remote.column("SHOW GRANTS")?;
    let global = grants
        .iter()
        .filter_map(|grant| Some(grant.strip_prefix("GRANT ")?.split_once(" ON *.* ")?.0));
    let held: Vec<_> = global.flat_map(|list| list.split(',')).map(str::trim).collect();
    let needed = remote.dialect().checks.privileges;
    let missing: Vec<_> = needed
        .iter()
        .copied()
        .filter(|name| !held.contains(name) && !held.contains(&"ALL PRIVILEGES"))
        .collect();
    // MySQL can take a global privilege away for one database.
    for revoke in grants.iter().filter_map(|grant| grant.strip_prefix("REVOKE ")) {
        let (list, rest) = revoke.split_once(" ON ").unwrap_or((revoke, ""));
        let hides = |name: &str| {
            name == "SELECT"
                || !rest.starts_with("`mysql`.")
                    && !rest.starts_with("`sys`.")
                    && needed.contains(&name)
        };
        ensure!(
            !list.split(", ").any(hides),
            "the account cannot read everything; on the source, undo REVOKE {revoke}"
        );
    }
    ensure!(
        missing.is_empty(),
        "the account lacks privileges; on the source, GRANT {} ON *.* to it",
        missing.join(", ")
    );
    Ok(())
}

fn check_binlog(remote: &mut Remote) -> Result<()> {
    let status = remote.log_status()?;
    let status = status.context("the source has no binary log; start it with --log-bin")?;
    ensure!(
        status.iter().skip(2).take(2).all(String::is_empty),
        "the source's binary log leaves out databases; start it without binlog_do_db and binlog_ignore_db"
    );
    let (sources, logs_replayed) = remote.dialect().checks.sources;
    ensure!(
        remote.rows(sources)?.is_empty() || remote.value(logs_replayed)? == "1",
        "the source is a replica that does not log what it applies; import its primary, or set {}",
        logs_replayed.trim_start_matches('@')
    );
    // Other engines keep the first rows of a statement that fails, and InnoDB would not.
    let format = remote.value("@@GLOBAL.binlog_format")?;
    let outside_mysql = format!("{NOT_INNODB} AND table_schema <> 'mysql'");
    let cause = match (&*format, &quoted_names(remote, &outside_mysql)?[..]) {
        ("ROW", _) | ("MIXED", []) => return Ok(()),
        ("MIXED", names) => format!(" for tables that are not InnoDB's ({})", listed(names)),
        _ => String::new(),
    };
    bail!(
        "statements can give other rows in the copy{cause}; on the source, SET GLOBAL binlog_format = ROW and reconnect its clients"
    )
}

/// Pairs of a warning and what it applies to, which may be nothing.
fn warnings(remote: &mut Remote) -> Result<Vec<(&'static str, String)>> {
    let other_full_text = format!("{NOT_INNODB} AND {}", settings::HAS_FULL_TEXT);
    let checks = &remote.dialect().checks;
    let inexact = remote.value(&format!(
        "CONCAT_WS(' and ', IF(@@GLOBAL.binlog_format = 'ROW', NULL, 'binlog_format = ROW'), \
         IF(@@GLOBAL.binlog_row_image = 'FULL', NULL, 'binlog_row_image = FULL'), {})",
        checks.whole_rows
    ))?;
    let mut all = vec![
        (
            "the binary log does not have whole rows, so the cutover compares every busy table again while writes are stopped; \
             for a short pause, give the source",
            inexact,
        ),
        (
            "the binary log lacks the times of cascades into these versioned tables, so each is copied again after one",
            listed(&quoted_names(remote, VERSIONED_CHILD)?),
        ),
        (
            "these tables store generated columns, which are computed again and, if rows change, compared again in the \
             cutover; the import fails for one whose values no time zone gives under the source's settings",
            listed(&quoted_names(remote, RECOMPUTED)?),
        ),
        (
            "the source shows a `?` in the default or the members of these columns; if that stands for a character such as an \
             emoji, the copy gets the question mark, and a row with such a member fails the import",
            listed(&defaults::unknown(remote)?),
        ),
        (
            "these tables become InnoDB, and writes to them wait until they are copied",
            listed(&quoted_names(remote, NOT_INNODB)?),
        ),
        (
            "these tables lose ROW_FORMAT=COMPRESSED",
            listed(&quoted_names(remote, "row_format = 'Compressed'")?),
        ),
        (
            "the full-text indexes of these tables become InnoDB's, which has other stopwords, word lengths and ranks, \
             and ignores the settings ft_*",
            listed(&quoted_names(remote, &other_full_text)?),
        ),
        (
            "InnoDB's statistics are not copied, and these tables do not renew theirs; run ANALYZE TABLE after the cutover",
            listed(&quoted_names(remote, "create_options LIKE '%stats_auto_recalc=0%'")?),
        ),
        (
            "these are not copied; move them to another database",
            listed(&remote.column(&format!("{ADDED_TO_SYS}'{}'", checks.sys_definer))?),
        ),
        (
            "these XA transactions are prepared, and must end before the cutover; one that is committed after the copy \
             has begun has every table compared again",
            listed(&remote.prepared()?),
        ),
    ];
    for (query, what) in checks.warnings {
        all.push((what, listed(&remote.column(query)?)));
    }
    Ok(all)
}
