//! `Engine` for MariaDB and MySQL.

use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use agent::Instance;
use anyhow::Result;
use backup::Time;
use backup::restore::Report;
use bytes::Bytes;
use engine::login::Login;
use engine::migration::Migration;
use engine::{
    Comparison, DefaultParameter, Engine, Launch, LaunchOptions, ParameterCheck, Place,
    ScratchServer, Setting, Settings, SettingsOf, TableChecker, TableCounts,
};
use innodb::keys::Key;
use registry::fitness::{Lack, Requirement};
use registry::{Client, EngineProfile, EngineVersion, MasterUser, Parameters};
use types::PageKey;

use crate::migration::Migrator;
use crate::{check_table, defaults, managed, programs, verify};

/// The MySQL edition.
#[derive(Clone, Copy, Debug)]
pub struct Mariadb;

impl Engine for Mariadb {
    fn profile(&self) -> &'static EngineProfile {
        &EngineProfile::MYSQL
    }

    fn url(&self, address: &str) -> String {
        format!("mysql://root@{address}/")
    }

    fn installed(&self) -> Vec<EngineVersion> {
        programs::installed().map(|found| found.engine()).collect()
    }

    fn choose_version(&self, wanted: Option<&str>) -> Result<EngineVersion> {
        Ok(wanted.map_or_else(mysql::programs::preferred, mysql::programs::of_series)?.engine())
    }

    fn releases(&self) -> Vec<(String, String)> {
        // Release 0.2.0 reports its one series without a number.
        let name = |found: &mysql::programs::Programs| match found.series() {
            "10.11" => "mariadb".to_owned(),
            series => format!("{} {series}", found.name().to_lowercase()),
        };
        programs::installed().map(|found| (name(&found), found.release())).collect()
    }

    fn lacks(&self, version: &EngineVersion, requirements: &[Requirement]) -> Vec<Lack> {
        let programs = mysql::programs::of_series(&version.version);
        programs.map_or_else(|_| Vec::new(), |found| mysql::needs::lacks(&found, requirements))
    }

    fn check_parameters(&self, engine: &EngineVersion, all: &Parameters) -> Result<ParameterCheck> {
        all.iter().try_for_each(|(name, value)| {
            mysql::settings::check_for(&engine.version, name, value)
        })?;
        if mysql::programs::of_series(&engine.version).is_ok() {
            defaults::try_out(&engine.version, all)?;
        }
        Ok(ParameterCheck::Complete)
    }

    fn check_replicas(&self, parameters: &Parameters) -> Result<()> {
        anyhow::ensure!(
            mysql::settings::keeps_binlog(
                parameters.iter().map(|(name, value)| (&**name, &**value))
            ),
            "a cluster with log_bin=OFF can have only one instance, because replicas replay the binary log; \
             remove the other instances, or do without that parameter (--unset, and a reboot of the writer)"
        );
        Ok(())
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
        defaults::list(&version.version)
    }

    /// The volume holds none of them.
    fn settings(&self, of: &SettingsOf<'_>) -> Result<Settings> {
        let parameters = of.cluster.iter().flat_map(|status| &status.cluster.parameters);
        let engine = of.cluster.map(|status| status.cluster.engine.clone());
        let engine = engine
            .or_else(|| Some(mysql::programs::preferred().ok()?.engine()))
            .unwrap_or_else(mysql::engine);
        let [mut defaults, given, mut fixed] = mysql::settings::layers(
            &engine.version,
            parameters.map(|(name, value)| (&**name, &**value)),
        );
        // Only the log's name is fixed: a parameter can turn it off.
        defaults.extend(fixed.extract_if(.., |(name, _)| name == "log_bin"));
        let mut all = Vec::new();
        for (values, origin) in
            [(defaults, "default"), (given, "cluster_parameter"), (fixed, "fixed")]
        {
            all.extend(values.iter().map(|(name, value)| Setting::new(name, Some(value), origin)));
        }
        let mut notes =
            vec!["Values from SET GLOBAL and from --set of `compute` are not shown.".to_owned()];
        let instances = of.cluster.iter().flat_map(|status| &status.instances);
        notes.extend(instances.filter(|instance| instance.pending_reboot).map(|instance| {
            format!("Instance {} runs with earlier parameters until it is rebooted.", instance.name)
        }));
        Ok(Settings::new(all, notes))
    }

    fn prepare(&self, options: &LaunchOptions) -> Result<Launch> {
        programs::prepare(options)
    }

    /// A router leads to a writer only once that is ready, which is after its first writes have reached four copies.
    fn answers_at(&self, port: u16) -> bool {
        /// What the router says when it has no server.
        const NO_SERVER: u16 = 1053;
        let Ok(stream) = TcpStream::connect(("127.0.0.1", port)) else { return false };
        stream.set_read_timeout(Some(Duration::from_millis(500))).is_ok()
            && match mywire::Client::login(stream, "root", "") {
                Ok(_) => true,
                Err(error) => error.code().is_some_and(|code| code != NO_SERVER),
            }
    }

    fn command_line(&self, instance: &Instance, _: &Place, command: &mut Command) -> Result<()> {
        managed::command_line(instance, command);
        Ok(())
    }

    fn log_in(&self, version: &EngineVersion, login: &Login) -> Result<()> {
        let mut client = mysql::programs::of_series(&version.version)?.client()?;
        client.args(["--protocol=tcp", "--local-infile=0", "--default-character-set=utf8mb4"]);
        client.args([
            format!("--host={}", login.address.ip()),
            format!("--port={}", login.address.port()),
            format!("--user={}", login.user),
        ]);
        client.args((!login.database.is_empty()).then(|| format!("--database={}", login.database)));
        client.env_clear().env("MYSQL_PWD", &login.password);
        engine::login::run(client.args(["-BNe", "SELECT @@read_only"]))
    }

    fn set_up(&self, place: &Place, master: &MasterUser, database: Option<&str>) -> Result<()> {
        managed::set_up(place, master, database)
    }

    /// The server would forget `SET GLOBAL` when its daemon restarts it, so its parameters wait for a reboot.
    fn reload(&self, _: &Instance, _: &Place, changed: &[String]) -> Result<bool> {
        Ok(changed.is_empty())
    }

    fn certificate_directory(&self, instance_dir: &Path) -> PathBuf {
        instance_dir.to_owned()
    }

    fn use_certificate(&self, instance: &Instance, place: &Place, command: &mut Command) {
        managed::use_certificate(instance, place, command);
    }

    fn reload_certificate(&self, place: &Place) -> Result<()> {
        managed::reload_certificate(place)
    }

    fn commit_time(&self, record: &[u8]) -> Option<Time> {
        Some(Time(innodb::body::time(record)?.try_into().ok()?))
    }

    fn pages_changed_by_restore(&self) -> Vec<PageKey> {
        vec![Key::Manifest.encode()]
    }

    fn restored_page(&self, key: &PageKey, page: Bytes) -> Bytes {
        if *key == Key::Manifest.encode() { mysql::marked(page) } else { page }
    }

    fn migration(&self) -> Option<&'static dyn Migration> {
        Some(&Migrator)
    }

    fn table_checker(&self) -> TableChecker {
        check_table::CHECKER
    }

    fn check_tables(&self, server: &ScratchServer<'_>, report: Report<'_>) -> Result<TableCounts> {
        check_table::check(server, report)
    }

    fn verify_volume(
        &self,
        control: &Client,
        volume: &str,
        tell: &mut dyn FnMut(&str),
    ) -> Result<Comparison> {
        verify::compare(control, volume, tell)
    }
}
