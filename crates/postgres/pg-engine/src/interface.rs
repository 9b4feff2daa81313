//! `Engine` for PostgreSQL.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use agent::Instance;
use anyhow::{Context as _, Result};
use backup::Time;
use backup::restore::Report;
use bytes::Bytes;
use compute::server::worker::Worker;
use compute::server::{minors, session};
use engine::library::Library;
use engine::login::Login;
use engine::{
    Comparison, DefaultParameter, Engine, Launch, LaunchOptions, ParameterCheck, Place,
    ReplicationSlots, ScratchServer, Settings, SettingsOf, TableChecker, TableCounts,
};
use registry::declarations::{Declaration, Outcome};
use registry::fitness::{Lack, Requirement};
use registry::policy::RuleFiles;
use registry::{Client, EngineProfile, EngineVersion, MasterUser, Parameters};
use types::PageKey;

use crate::{amcheck, declared, defaults, managed, programs, reload, restore, settings, verify};

const LIBRARY: Library = Library { package: "sixfold-shim", variable: "SIXFOLD_SHIM" };

/// A superuser and a database to connect to: `postgres`, or else the oldest.
const ADMINISTRATOR: &str = "select
    (select rolname::text from pg_roles where rolsuper and rolcanlogin
        order by rolname <> 'postgres', oid limit 1),
    (select datname::text from pg_database where datallowconn
        order by datname <> 'postgres', datistemplate, oid limit 1)";

fn percent_encoded(name: &str) -> String {
    let encode = |byte: u8| match byte {
        b'a'..=b'z' | b'A'..=b'Z' | b'0'..=b'9' | b'-' | b'.' | b'_' => {
            char::from(byte).to_string()
        }
        _ => format!("%{byte:02X}"),
    };
    name.bytes().map(encode).collect()
}

/// PostgreSQL, in every supported version.
#[derive(Clone, Copy, Debug)]
pub struct Postgresql;

impl Engine for Postgresql {
    fn profile(&self) -> &'static EngineProfile {
        &EngineProfile::POSTGRESQL
    }

    fn url(&self, address: &str) -> String {
        format!("postgres://postgres@{address}/postgres")
    }

    fn url_of(&self, instance_dir: &Path, address: &str) -> String {
        let names = session::ask(instance_dir, "-c search_path=pg_catalog", |client| {
            let row = client.query_one(ADMINISTRATOR, &[])?;
            Ok([row.try_get::<_, String>(0)?, row.try_get(1)?])
        });
        match names.map(|names| names.map(|name| percent_encoded(&name))) {
            Ok([user, database]) => format!("postgres://{user}@{address}/{database}"),
            Err(_) => self.url(address),
        }
    }

    fn installed(&self) -> Vec<EngineVersion> {
        let versions = compute::server::programs::installed().into_iter();
        versions
            .map(|version| EngineVersion::new(self.profile().name, &version.to_string()))
            .collect()
    }

    fn choose_version(&self, wanted: Option<&str>) -> Result<EngineVersion> {
        let wanted = wanted.map(str::parse).transpose()?;
        let given = programs::from_environment();
        let (_, release) = compute::server::programs::choose(wanted, given.as_deref())?;
        Ok(EngineVersion::new(self.profile().name, &release.version.to_string()))
    }

    fn releases(&self) -> Vec<(String, String)> {
        programs::releases()
    }

    fn checked_releases(&self) -> Vec<String> {
        minors::checked().map(minors::name).collect()
    }

    fn lacks(&self, version: &EngineVersion, requirements: &[Requirement]) -> Vec<Lack> {
        let programs = programs::of_version(version);
        programs.map_or_else(|_| Vec::new(), |bin| compute::needs::lacks(&bin, requirements))
    }

    fn check_libraries(&self, version: &EngineVersion, all: &Parameters) -> Result<()> {
        programs::check_libraries(version, all)
    }

    fn check_parameters(
        &self,
        version: &EngineVersion,
        all: &Parameters,
    ) -> Result<ParameterCheck> {
        if all.is_empty() {
            return Ok(ParameterCheck::Complete);
        }
        all.iter().try_for_each(|(name, value)| compute::settings::check_new(name, value))?;
        let is_on =
            |name| all.get(name).map(|value| compute::settings::is_on(value.trim_matches('\'')));
        anyhow::ensure!(
            (is_on("rds.force_ssl"), is_on("ssl")) != (Some(true), Some(false)),
            reload::LOCKED_OUT
        );
        match programs::of_version(version) {
            Ok(dir) => programs::check_settings(&dir, all).map(|()| ParameterCheck::Complete),
            Err(error) => Ok(ParameterCheck::ProgramsMissing(error)),
        }
    }

    fn check_confined_parameter(
        &self,
        name: &str,
        value: &str,
        catalog: engine::ParameterCatalog<'_>,
    ) -> Result<()> {
        crate::confined::check_parameter(name, value, catalog)
    }

    fn default_parameters(&self, version: &EngineVersion) -> Result<Vec<DefaultParameter>> {
        defaults::list(&programs::of_version(version)?)
    }

    fn takes_locale(&self) -> bool {
        true
    }

    fn settings(&self, of: &SettingsOf<'_>) -> Result<Settings> {
        settings::describe(of)
    }

    fn prepare(&self, given: &LaunchOptions) -> Result<Launch> {
        given
            .parameters
            .iter()
            .try_for_each(|(name, value)| compute::settings::check(name, value))?;
        let version = given.version.as_deref().map(str::parse).transpose()?;
        let dir = given.programs.clone().or_else(programs::from_environment);
        let dir = programs::choose(version, dir.as_deref())?;
        let library = LIBRARY.find(given.shim.as_deref())?;
        let ident = given.ident.as_ref().map(std::path::absolute).transpose();
        let mut options = compute::ComputeOptions::default();
        options.ident = ident.context("cannot find the current directory")?;
        options.pg_version = version;
        options.data_checksums = given.data_checksums;
        options.locale.clone_from(&given.locale);
        options.encoding.clone_from(&given.encoding);
        options.icu_locale.clone_from(&given.icu_locale);
        options.write_forwarding = given.write_forwarding;
        options.no_prewarm = given.no_prewarm;
        options.working_set_interval = given.working_set_interval;
        Ok(Launch::new(dir, library, move |config| compute::run_with(config, &options)))
    }

    fn answers_at(&self, port: u16) -> bool {
        let mut config = postgres::Config::new();
        config.host("127.0.0.1").port(port).user("postgres").dbname("postgres");
        config.connect_timeout(Duration::from_secs(2)).application_name("sixfold dev up");
        // Class 57 is "not now", from the server or the router; class 08 is the connection's failure.
        let is_final = |code: &str| !code.starts_with("57") && !code.starts_with("08");
        match config.connect(postgres::NoTls) {
            Ok(_) => true,
            Err(error) => error.code().is_some_and(|state| is_final(state.code())),
        }
    }

    /// Leaves a message in the WAL and nothing in the database, and waits for four copies.
    fn confirm_write(&self, instance_dir: &Path) -> bool {
        Worker::new(instance_dir).emit(1).is_ok()
    }

    fn command_line(
        &self,
        instance: &Instance,
        place: &Place,
        command: &mut Command,
    ) -> Result<()> {
        managed::command_line(instance, place, command)
    }

    fn log_in(&self, version: &EngineVersion, login: &Login) -> Result<()> {
        let mut psql = Command::new(programs::of_version(version)?.join("psql"));
        // As an argument, the database's name could be a connection string.
        psql.env_clear().envs([
            ("PGHOST", &*login.address.ip().to_string()),
            ("PGPORT", &login.address.port().to_string()),
            ("PGUSER", &login.user),
            ("PGPASSWORD", &login.password),
            ("PGDATABASE", &login.database),
            ("PGAPPNAME", "sixfold readiness"),
        ]);
        engine::login::run(psql.args([
            "-XAtwc",
            "select pg_catalog.current_setting('transaction_read_only')::bool::int",
        ]))
    }

    fn check_rule(&self, line: &str) -> Result<()> {
        declared::check_rule(line).map_err(anyhow::Error::msg)
    }

    fn check_confined_declaration(&self, changes: &Declaration, all: &Declaration) -> Result<()> {
        crate::confined::check_declaration(changes, all)
    }

    fn rules_in_place_of_shared(
        &self,
        then: Option<&RuleFiles>,
        now: Option<&RuleFiles>,
    ) -> Vec<String> {
        declared::in_place_of_shared(then, now)
    }

    fn check_shared_rules(&self, rules: &RuleFiles) -> Result<()> {
        let check = |version: &EngineVersion| {
            crate::shared_rules::check(&programs::of_version(version)?, rules)
                .with_context(|| format!("{version} refuses the rules"))
        };
        self.installed().iter().try_for_each(check)
    }

    fn load_shared_rules(
        &self,
        place: &Place,
        rules: &RuleFiles,
        reload: &dyn Fn() -> Result<()>,
    ) -> Result<()> {
        crate::shared_rules::load(place, rules, reload)
    }

    fn enforce(
        &self,
        place: &Place,
        declared: &Declaration,
        reload: Option<&dyn Fn() -> Result<()>>,
    ) -> Result<Outcome> {
        declared::enforce(place, declared, reload)
    }

    fn set_up(&self, place: &Place, master: &MasterUser, database: Option<&str>) -> Result<()> {
        managed::set_up(place, master, database)
    }

    fn reload(&self, instance: &Instance, place: &Place, changed: &[String]) -> Result<bool> {
        reload::reload(instance, place, changed)
    }

    fn certificate_directory(&self, instance_dir: &Path) -> PathBuf {
        instance_dir.join("pgdata")
    }

    fn altered_files(&self, instance_dir: &Path) -> Option<Vec<PathBuf>> {
        let all = compute::server::key_copies::altered(instance_dir)?;
        Some(all.into_iter().map(|(_, file)| file).collect())
    }

    fn reload_certificate(&self, place: &Place) -> Result<()> {
        managed::reload_certificate(place)
    }

    fn commit_time(&self, record: &[u8]) -> Option<Time> {
        restore::commit_time(record)
    }

    fn pages_changed_by_restore(&self) -> Vec<PageKey> {
        vec![restore::settings_page()]
    }

    fn restored_page(&self, key: &PageKey, page: Bytes) -> Bytes {
        restore::restored_page(key, page)
    }

    fn switchover_note(&self) -> Option<&'static str> {
        Some("the rows of unlogged tables are not kept")
    }

    fn may_lack_commits(&self, volume: &registry::VolumeInfo) -> Result<bool> {
        Ok(!compute::catalog::read::was_shut_down(volume)?)
    }

    fn has_replication_slots(&self) -> bool {
        true
    }

    fn replication_slots(
        &self,
        control: &Client,
        volume: &registry::VolumeInfo,
    ) -> Result<ReplicationSlots> {
        let mut slots = ReplicationSlots::default();
        for file in compute::replication::slots(control, volume)? {
            let names = if file.is_invalidated() { &mut slots.lost } else { &mut slots.usable };
            names.push(file.name().to_owned());
        }
        Ok(slots)
    }

    fn enabled_subscriptions(&self, relay: &str) -> Result<Vec<String>> {
        compute::replication::enabled_subscriptions(relay)
    }

    fn restore_note(&self) -> Option<&'static str> {
        Some("It has no replication slots.")
    }

    fn table_checker(&self) -> TableChecker {
        amcheck::CHECKER
    }

    fn check_tables(&self, server: &ScratchServer<'_>, report: Report<'_>) -> Result<TableCounts> {
        amcheck::check(server, report)
    }

    fn verify_volume(
        &self,
        control: &Client,
        volume: &str,
        tell: &mut dyn FnMut(&str),
    ) -> Result<Comparison> {
        verify::compare(control, volume, tell)
    }

    fn verify_all_pages(
        &self,
        control: &Client,
        volume: &str,
        tell: &mut dyn FnMut(&str),
    ) -> Result<Comparison> {
        verify::compare_all_pages(control, volume, tell)
    }
}
