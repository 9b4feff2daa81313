//! What the server's help says: its options' defaults, and whether it would start with given values.

use std::process::{Command, Output, Stdio};

use anyhow::{Context as _, ensure};
use engine::DefaultParameter;
use innodb::Flavor;
use mysql::settings::{check_for, is_for_server, layers};
use registry::Parameters;

pub(crate) fn help(series: &str, options: &[String]) -> anyhow::Result<Output> {
    run(series, options, &["--verbose", "--help"])
}

fn run(series: &str, options: &[String], action: &[&str]) -> anyhow::Result<Output> {
    let server = mysql::programs::of_series(series)?.server;
    let mut command = Command::new(&server);
    mysql::pass_options(&mut command, options).context("cannot create an option file")?;
    command.args(["--datadir=/nonexistent", "--skip-grant-tables"]);
    command.args(server.ancestors().nth(2).map(|base| format!("--basedir={}", base.display())));
    command.args(action).stdin(Stdio::null());
    command.output().with_context(|| format!("cannot run {}", server.display()))
}

/// How a server's options are tried out.
struct Trial {
    action: &'static [&'static str],
    /// Whether an option of this name loads or names plugins, none of which the trial loads.
    names_plugins: fn(&str) -> bool,
    /// Whether the plugin in the file of this name may have this option.
    may_have: fn(&str, &str) -> bool,
}

const OF_MARIADB: Trial = Trial {
    action: &["--verbose", "--help"],
    names_plugins: |name| name.contains("plugin"),
    may_have: |file, name| file.split(['_', '.']).any(|word| name.split('_').next() == Some(word)),
};
const OF_MYSQL: Trial = Trial {
    // Its help does not look at unknown options.
    action: &["--validate-config", "--secure-file-priv=NULL"],
    names_plugins: |name| name.starts_with("plugin"),
    may_have: |file, name| match file.trim_end_matches(".so") {
        // Since 9.0 only clients can load it.
        "mysql_native_password" => false,
        "semisync_source" => name.starts_with("rpl_semi_sync_"),
        stem if stem.starts_with("component_") => name.contains('.'),
        stem => name.starts_with(stem),
    },
};

/// Refuses unknown names and bad values. No plugin is loaded and no path is passed on, so those count as valid.
pub(crate) fn try_out(series: &str, all: &Parameters) -> anyhow::Result<()> {
    let Trial { action, names_plugins, may_have } = match Flavor::of_version(series) {
        Flavor::Mariadb => OF_MARIADB,
        Flavor::Mysql => OF_MYSQL,
    };
    let [_, mut given, _] = layers(series, all.iter().map(|(name, value)| (&**name, &**value)));
    let loads_plugins = given.iter().any(|(name, _)| names_plugins(name));
    // The daemon rewrites the size of the log.
    given.retain(|(name, value)| {
        is_for_server(name)
            && !names_plugins(name)
            && !value.contains('/')
            && name != "innodb_log_file_size"
    });
    if given.is_empty() {
        return Ok(());
    }
    let known = list(series)?;
    let find = |name: &str| known.iter().find(|option| option.name == name);
    let dir = find("plugin_dir").map_or("", |option| &option.value);
    let files = std::fs::read_dir(dir).into_iter().flatten().flatten();
    let plugins: Vec<_> = files.map(|file| file.file_name().display().to_string()).collect();
    let option = |(name, value): &(String, String)| {
        let may_be_unknown = loads_plugins || plugins.iter().any(|file| may_have(file, name));
        format!(
            "--{}{name}={value}",
            if may_be_unknown && find(name).is_none() { "loose-" } else { "" }
        )
    };
    let output = run(series, &Vec::from_iter(given.iter().map(option)), action)?;
    let said = String::from_utf8_lossy(&output.stderr);
    let reason = said.lines().filter(|line| line.contains("[ERROR]")).find_map(|line| {
        ["mariadbd: ", "mysqld: ", "[Server] "]
            .into_iter()
            .find_map(|before| line.split_once(before))
    });
    ensure!(
        output.status.success(),
        "{} {series} would not start: {:.300}",
        mysql::programs::of_series(series)?.name(),
        reason.map_or(&*said, |(_, why)| why)
    );
    Ok(())
}

pub(crate) fn list(series: &str) -> anyhow::Result<Vec<DefaultParameter>> {
    let output = help(series, &[])?;
    let (help, [defaults, _, fixed]) =
        (String::from_utf8_lossy(&output.stdout), layers(series, std::iter::empty()));
    let (_, table) = help.split_once("-----\n").context("the server did not list its options")?;
    let describe = |line: &str| {
        let (name, value) = line.split_once(' ').unwrap_or((line, ""));
        let name = name.replace('-', "_");
        let find = |layer: &[(String, String)]| {
            layer.iter().find(|(known, _)| *known == name).map(|(_, value)| value.clone())
        };
        let data_type = match value.trim() {
            "TRUE" | "FALSE" => "boolean",
            number if number.parse::<i128>().is_ok() => "integer",
            number if number.parse::<f64>().is_ok() => "float",
            _ => "string",
        };
        let own = find(&fixed).or(find(&defaults));
        let value = own.clone().unwrap_or(value.trim().replace("(No default value)", ""));
        let is_modifiable = find(&fixed).is_none() && check_for(series, &name, &value).is_ok();
        DefaultParameter {
            name,
            value,
            data_type: Some(data_type.to_owned()),
            needs_restart: true,
            is_ours: own.is_some(),
            is_modifiable,
            ..DefaultParameter::default()
        }
    };
    let all = table.lines().take_while(|line| !line.is_empty()).map(describe);
    Ok(all
        .filter(|option| {
            !["datadir", "skip_grant_tables", "verbose", "help"].contains(&option.name.as_str())
        })
        .collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unknown_names_and_bad_values_are_refused_unless_they_are_loose() {
        for found in crate::programs::installed() {
            let one = |name: &str, value: &str| {
                try_out(found.series(), &[(name.into(), value.into())].into())
            };
            for (name, value) in
                [("no_such_name", "ON"), ("max_connections", "lots"), ("sql_mode", "x")]
            {
                assert!(
                    one(name, value).is_err_and(|error| error.to_string().contains(name)),
                    "{name}"
                );
            }
            for (name, value) in
                [("Max-Connections", "50"), ("loose_x", "1"), ("aurora_lab_mode", "0")]
            {
                one(name, value).expect(name);
            }
            if found.name() == "MySQL" {
                for removed in
                    ["default_authentication_plugin", "query_cache_size", "master_info_repository"]
                {
                    one(removed, "0").expect_err(removed);
                }
                assert_eq!(one("mysql_native_password", "ON").is_ok(), found.series() == "8.4");
                one("rpl_semi_sync_source_enabled", "ON").expect("a plugin has it");
            }
        }
    }
}
