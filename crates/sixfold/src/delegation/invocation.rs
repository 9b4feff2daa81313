//! A command line as its command and the arguments that were given, and whether a scope allows it.

use std::ffi::OsString;

use anyhow::{bail, ensure};
use clap::parser::ValueSource;
use clap::{ArgMatches, CommandFactory as _, FromArgMatches as _};
use registry::ClusterRecord;
use registry::scope::{Level, Scope};
use types::VolumeId;

use super::table::{self, ALWAYS_ALLOWED, Clusters, Entry, FOR_ADMINISTRATION, Needs};
use crate::cli::{Cli, ClusterArgs};

pub(super) struct Invocation {
    /// Such as `cluster create`.
    pub command: String,
    pub entry: Entry,
    /// The ids of the arguments on the command line.
    pub given: Vec<String>,
    /// Whether the command has the options that select an installation.
    selects_installation: bool,
    matches: ArgMatches,
}

impl Invocation {
    pub fn parse(words: &[OsString]) -> Result<Invocation, clap::Error> {
        let mut root = Cli::command();
        let all = root.try_get_matches_from_mut(words)?;
        let (mut names, mut matches, mut leaf) = (Vec::new(), &all, &root);
        while let Some((inner, command)) = matches
            .subcommand()
            .and_then(|(name, inner)| Some((inner, leaf.find_subcommand(name)?)))
        {
            names.push(command.get_name());
            (matches, leaf) = (inner, command);
        }
        let ids = Vec::from_iter(leaf.get_arguments().map(|argument| argument.get_id().as_str()));
        let is_given = |id: &&&str| {
            matches.try_contains_id(id).is_ok_and(|has| has)
                && matches.value_source(id) == Some(ValueSource::CommandLine)
        };
        let command = names.join(" ");
        let entry = table::entry_or_local(&command);
        let is_service = ["agent", "api", "compute", "control", "dns", "node", "pod", "router"]
            .contains(&command.as_str());
        Ok(Invocation {
            given: ids.iter().filter(is_given).map(ToString::to_string).collect(),
            selects_installation: !is_service
                && ["dir", "control", "config", "tls"].iter().all(|id| ids.contains(id)),
            matches: matches.clone(),
            command,
            entry,
        })
    }

    /// An argument's values as they were typed, or its default.
    pub fn values(&self, id: &str) -> Vec<String> {
        let raw = self.matches.try_get_raw(id).ok().flatten().into_iter().flatten();
        raw.map(|value| value.to_string_lossy().into_owned()).collect()
    }

    pub fn has(&self, id: &str) -> bool {
        self.given.iter().any(|given| given == id)
    }

    pub fn installation(&self) -> Option<ClusterArgs> {
        self.selects_installation
            .then(|| ClusterArgs::from_arg_matches(&self.matches).ok())
            .flatten()
    }

    /// The clusters that it is about; `*` stands for all.
    pub fn clusters(&self) -> Vec<String> {
        let (ids, otherwise) = match self.entry.clusters {
            Clusters::Named(ids) => (ids, "main"),
            Clusters::NamedOrAll(ids) => (ids, "*"),
            Clusters::Filtered => return Vec::new(),
        };
        let names = Vec::from_iter(ids.iter().flat_map(|id| self.values(id)));
        if names.is_empty() { vec![otherwise.to_owned()] } else { names }
    }

    /// Fails unless a host may run it for a caller with this scope. An administrator has none.
    pub fn check(&self, scope: Option<&Scope>, existing: &[ClusterRecord]) -> anyhow::Result<()> {
        let (command, entry) = (&self.command, &self.entry);
        let (level, scope) = match (entry.needs, scope) {
            (Needs::Local, None) => bail!("a host does not run `sixfold {command}` for others"),
            (_, None) => return Ok(()),
            (Needs::Level(level), Some(scope)) => (level, scope),
            (_, Some(_)) => {
                bail!("`sixfold {command}` is only for administrators of the installation")
            }
        };
        let naming: &[&str] = match entry.clusters {
            Clusters::Named(ids) | Clusters::NamedOrAll(ids) => ids,
            Clusters::Filtered => &[],
        };
        let is_allowed = |id: &&String| {
            [&ALWAYS_ALLOWED[..], naming, entry.allowed]
                .iter()
                .any(|ids| ids.contains(&id.as_str()))
        };
        if let Some(id) = self.given.iter().find(|id| !is_allowed(id)) {
            bail!("--{} is only for administrators of the installation", id.replace('_', "-"));
        }
        ensure!(scope.level >= level, "`sixfold {command}` needs the level `{}`", level.as_str());
        if let Some(id) = FOR_ADMINISTRATION.iter().find(|id| self.has(id)) {
            ensure!(scope.level >= Level::Administer, "--{id} needs the level `administer`");
        }
        for given in self.clusters() {
            let name = given.trim().to_ascii_lowercase();
            let has_all = scope.covers("*");
            ensure!(
                name != "*" || has_all,
                "`sixfold {command}` is about all clusters; name one, as its --help shows"
            );
            // A volume's id may begin like a pattern, and belong to any cluster.
            ensure!(
                has_all || name.parse::<VolumeId>().is_err(),
                "name the cluster, and not its volume's id"
            );
            let cluster = existing
                .iter()
                .find(|cluster| Some(cluster.name.as_str()) == name.split('.').next());
            let is_covered = cluster
                .map_or_else(|| scope.covers(&name), |cluster| scope.covers_cluster(cluster));
            let is_default =
                naming.iter().all(|id| !self.has(id) || self.values(id) != [given.clone()]);
            let hint =
                if is_default { ", which is the default; name yours, as --help shows" } else { "" };
            ensure!(
                is_covered,
                "there is no access to cluster {}{hint}",
                input::abbreviate(&given, 80)
            );
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn commands(prefix: &str, command: &clap::Command) -> Vec<(String, clap::Command)> {
        let inner = command
            .get_subcommands()
            .flat_map(|inner| commands(format!("{prefix} {}", inner.get_name()).trim(), inner));
        let own = (!prefix.is_empty() && !command.is_subcommand_required_set())
            .then(|| (prefix.to_owned(), command.clone()));
        own.into_iter().chain(inner).collect()
    }

    fn check(line: &str, level: Level, clusters: &str) -> Result<(), String> {
        let words = Vec::from_iter(format!("sixfold {line}").split(' ').map(OsString::from));
        let invocation =
            Invocation::parse(&words).unwrap_or_else(|error| panic!("{line}: {error}"));
        invocation
            .check(Some(&Scope::new(level, &[clusters.to_owned()])?), &[])
            .map_err(|error| error.to_string())
    }

    /// Each is about `shop`.
    const LIMITED: [(&str, Level); 29] = [
        ("status shop", Level::Read),
        ("insight shop --instance shop-2 --since 2h --json", Level::Read),
        ("replica list --cluster shop", Level::Read),
        ("settings show work_mem --cluster shop", Level::Read),
        ("cluster show shop", Level::Read),
        ("volume show shop", Level::Read),
        ("operation list shop", Level::Read),
        ("snapshot list shop", Level::Read),
        ("backup status shop", Level::Read),
        ("cluster start shop", Level::Operate),
        ("cluster stop shop --no-wait", Level::Operate),
        ("cluster reboot shop shop-1", Level::Operate),
        ("cluster remove-instance shop shop-1", Level::Operate),
        ("cluster add-instance shop late --az a", Level::Operate),
        ("failover shop --target shop-2", Level::Operate),
        ("snapshot create monday --cluster shop", Level::Operate),
        ("cluster add-instance shop --set work_mem=5MB", Level::Administer),
        (
            "cluster create shop --instances 2 --password-file - --declare roles.toml",
            Level::Administer,
        ),
        ("cluster modify shop --set work_mem=5MB --json", Level::Administer),
        ("cluster modify-instance shop shop-1 --unset work_mem", Level::Administer),
        ("cluster modify-instance shop shop-1 --class db.t4g.small", Level::Administer),
        ("cluster set-endpoint shop reports --members shop-1", Level::Administer),
        ("cluster remove-endpoint shop reports", Level::Administer),
        ("cluster delete shop --yes", Level::Administer),
        ("snapshot delete monday --cluster shop", Level::Administer),
        ("restore --cluster shop --name shop-old --snapshot monday", Level::Administer),
        ("volume rewind shop --snapshot monday", Level::Administer),
        ("volume clone shop shop-test", Level::Administer),
        ("volume delete shop-test", Level::Administer),
    ];

    #[test]
    fn every_command_has_an_entry_and_every_limited_one_is_tried_with_every_scope() {
        for (name, command) in commands("", &Cli::command()) {
            let entry = table::entry(&name).unwrap_or_else(|| panic!("`{name}` needs an entry"));
            let (Clusters::Named(ids) | Clusters::NamedOrAll(ids)) = entry.clusters else {
                continue;
            };
            for id in ids {
                assert!(
                    command.get_arguments().any(|argument| argument.get_id() == id),
                    "`{name}` has no {id}"
                );
            }
            let is_tried = LIMITED.iter().any(|(line, _)| line.starts_with(&format!("{name} ")));
            assert_eq!(
                matches!(entry.needs, Needs::Level(_)) && !ids.is_empty(),
                is_tried,
                "{name}"
            );
        }
        for (line, needed) in LIMITED {
            for level in Level::ALL {
                assert_eq!(
                    check(line, level, "shop*").is_ok(),
                    level >= needed,
                    "{line}: {:?}",
                    check(line, level, "shop*")
                );
                assert!(check(line, level, "main").is_err(), "{line}");
            }
        }
    }

    #[test]
    fn every_command_that_changes_something_can_reach_the_audit_trail() {
        for (name, command) in commands("", &Cli::command()) {
            let entry = table::entry(&name).unwrap_or_else(|| panic!("`{name}` needs an entry"));
            if let Needs::Level(level) = entry.needs {
                assert_eq!(entry.audit == table::Audit::Nothing, level == Level::Read, "{name}");
            }
            let has = |id: &str| command.get_arguments().any(|argument| argument.get_id() == id);
            let names_installation = ["dir", "control", "config", "tls"].into_iter().all(has)
                || has("root")
                || super::super::destination::names_a_directory(&name);
            assert!(entry.audit != table::Audit::Recorded || names_installation, "{name}");
        }
    }

    #[test]
    fn a_refusal_names_the_option_that_needs_a_higher_level() {
        let refusal = check("cluster add-instance shop --set work_mem=5MB", Level::Operate, "shop");
        assert_eq!(refusal, Err("--set needs the level `administer`".to_owned()));
    }

    #[test]
    fn nothing_leads_out_of_a_scope() {
        for (line, says) in [
            ("status", "cluster main"),
            ("snapshot list", "all clusters"),
            ("volume list", "all clusters"),
            ("restore --name a-copy", "cluster main, which is the default"),
            ("restore --cluster a --name other", "cluster other"),
            ("restore --cluster a0000000000000000000000000000000 --name a-copy", "volume's id"),
            ("restore --cluster a --name a-copy --from file:///etc", "--from"),
            ("snapshot list a --master-key-command id", "--master-key-command"),
            ("volume clone other a-copy", "cluster other"),
            ("cluster list --config /etc/sixfold/agent.toml", "--config"),
            ("audit --from file:///etc", "--from"),
            ("backup delete a --yes", "only for administrators"),
            ("access-key create mine", "only for administrators"),
            ("host command", "only for administrators"),
        ] {
            let refusal = check(line, Level::Administer, "a*").expect_err(line);
            assert!(refusal.contains(says), "{line}: {refusal}");
        }
    }
}
