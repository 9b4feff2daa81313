//! The `Engine` trait.

use std::path::{Path, PathBuf};
use std::process::Command;

use agent::Instance;
use anyhow::Result;
use backup::Time;
use backup::restore::Report;
use bytes::Bytes;
use registry::declarations::{Declaration, Outcome};
use registry::fitness::{Lack, Requirement};
use registry::{Client, EngineProfile, EngineVersion, MasterUser, Parameters, VolumeInfo};
use types::PageKey;

use crate::checks::{Comparison, ScratchServer, TableChecker, TableCounts};
use crate::launch::{Launch, LaunchOptions};
use crate::login::Login;
use crate::place::Place;
use crate::settings::{DefaultParameter, ParameterCatalog, Settings, SettingsOf};

/// How far parameters that showed no fault could be checked.
#[derive(Debug)]
#[non_exhaustive]
pub enum ParameterCheck {
    /// As far as is possible without starting a server.
    Complete,
    /// Only against Sixfold's own rules, because the server's programs are not on this host.
    ProgramsMissing(anyhow::Error),
}

/// The names of a volume's replication slots.
#[derive(Debug, Default)]
#[non_exhaustive]
pub struct ReplicationSlots {
    /// Those from which a consumer can go on.
    pub usable: Vec<String>,
    /// Those that are invalidated, or that the volume's next writer invalidates.
    pub lost: Vec<String>,
}

/// A database engine. Only Sixfold's own crates implement this, and later releases may add methods.
pub trait Engine: Sync {
    /// Names, defaults and capabilities.
    fn profile(&self) -> &'static EngineProfile;

    /// Where the administrator of a new database connects, given `HOST:PORT`.
    fn url(&self, address: &str) -> String;

    /// The same for the database that the instance in this directory serves, whose names may be others.
    fn url_of(&self, _instance_dir: &Path, address: &str) -> String {
        self.url(address)
    }

    // What this host has.

    /// The major versions that this host can run.
    fn installed(&self) -> Vec<EngineVersion>;

    /// The version of a new volume on this host: the `wanted` one, or else the one that a daemon would take.
    ///
    /// # Errors
    /// When that is not installed.
    #[doc(hidden)]
    fn choose_version(&self, wanted: Option<&str>) -> Result<EngineVersion> {
        let is_wanted = |found: &EngineVersion| wanted.is_none_or(|wanted| wanted == found.version);
        let found = self.installed().into_iter().find(is_wanted);
        found.ok_or_else(|| anyhow::anyhow!("{} is not installed", self.profile().title))
    }

    /// Each installed server and its full release, such as `postgresql 15` and `15.18`.
    fn releases(&self) -> Vec<(String, String)>;

    /// The releases that this Sixfold was tested with. With none, no release is reported as newer.
    #[doc(hidden)]
    fn checked_releases(&self) -> Vec<String> {
        Vec::new()
    }

    /// Which of these requirements a new server of this version would find unmet. What cannot be told is not lacking.
    #[doc(hidden)]
    fn lacks(&self, _version: &EngineVersion, _requirements: &[Requirement]) -> Vec<Lack> {
        Vec::new()
    }

    // Parameters.

    /// Fails, with the reason, unless an instance of this version accepts all of them.
    fn check_parameters(&self, version: &EngineVersion, all: &Parameters)
    -> Result<ParameterCheck>;

    /// Fails if they name a library that this machine lacks. For a caller whose instances have the same files.
    #[doc(hidden)]
    fn check_libraries(&self, _version: &EngineVersion, _all: &Parameters) -> Result<()> {
        Ok(())
    }

    /// Every parameter of this version, with the value that it has unless a user sets it.
    #[doc(hidden)]
    fn default_parameters(&self, version: &EngineVersion) -> Result<Vec<DefaultParameter>>;

    /// Fails, with the reason, unless this parameter is known to run no program, load no library and use no file.
    #[doc(hidden)]
    fn check_confined_parameter(
        &self,
        _name: &str,
        _value: &str,
        _catalog: ParameterCatalog<'_>,
    ) -> Result<()> {
        anyhow::bail!("it is not known to be safe")
    }

    /// Whether a new database takes `--locale`, `--encoding` and `--icu-locale`.
    fn takes_locale(&self) -> bool {
        false
    }

    /// A volume's settings from all sources.
    fn settings(&self, of: &SettingsOf<'_>) -> Result<Settings>;

    // Running an instance.

    /// Checks the options, the installed programs and the environment, without starting anything.
    fn prepare(&self, options: &LaunchOptions) -> Result<Launch>;

    /// Whether a server that takes sessions answers at this local port. It may refuse the login.
    fn answers_at(&self, port: u16) -> bool;

    /// Whether the writer in this directory has had a write acknowledged, if [`Engine::answers_at`] does not imply it.
    fn confirm_write(&self, _instance_dir: &Path) -> bool {
        true
    }

    /// Fails unless this login leads to a session that can write.
    #[doc(hidden)]
    fn log_in(&self, version: &EngineVersion, _login: &Login) -> Result<()> {
        anyhow::bail!("there is no client for {version}")
    }

    // An instance that a host agent manages.

    /// Fails unless a server would start with this line of a declaration's rules.
    #[doc(hidden)]
    fn check_rule(&self, _line: &str) -> Result<()> {
        anyhow::bail!("{} has no authentication rules", self.profile().server)
    }

    /// Names the first of the `changes`, which are a part of `all`, that may give access to the host.
    #[doc(hidden)]
    fn check_confined_declaration(&self, changes: &Declaration, _all: &Declaration) -> Result<()> {
        anyhow::ensure!(changes.is_empty(), "anything for {}", self.profile().server);
        Ok(())
    }

    /// The rules to add to a copy's own, so that it admits no client under the shared rules `now` that its source refused
    /// under those `then`. `None` stands for the default rules.
    #[doc(hidden)]
    fn rules_in_place_of_shared(
        &self,
        _then: Option<&registry::policy::RuleFiles>,
        _now: Option<&registry::policy::RuleFiles>,
    ) -> Vec<String> {
        Vec::new()
    }

    /// Fails unless each version that is installed here would start with these shared rules.
    #[doc(hidden)]
    fn check_shared_rules(&self, _rules: &registry::policy::RuleFiles) -> Result<()> {
        Ok(())
    }

    /// Returns when a running server uses these shared rules. `reload` has the daemon read its files again.
    #[doc(hidden)]
    fn load_shared_rules(
        &self,
        _place: &Place,
        _rules: &registry::policy::RuleFiles,
        _reload: &dyn Fn() -> Result<()>,
    ) -> Result<()> {
        Ok(())
    }

    /// See [`agent::Comparison`]. The rules are loaded only with `reload`, which has the daemon read its files again.
    #[doc(hidden)]
    fn enforce(
        &self,
        _place: &Place,
        _declared: &Declaration,
        _reload: Option<&dyn Fn() -> Result<()>>,
    ) -> Result<Outcome> {
        anyhow::bail!("{} takes no declaration", self.profile().server)
    }

    /// Adds the engine's own options to `sixfold compute`, after the user's parameters.
    fn command_line(&self, instance: &Instance, place: &Place, command: &mut Command)
    -> Result<()>;

    /// Creates or changes the master user, and creates its database.
    fn set_up(&self, place: &Place, master: &MasterUser, database: Option<&str>) -> Result<()>;

    /// Applies changed parameters to the running server. Returns whether all of them are now in force, or fails with
    /// [`agent::NotInForce`].
    fn reload(&self, instance: &Instance, place: &Place, changed: &[String]) -> Result<bool>;

    /// Where a running server has its certificate for clients.
    fn certificate_directory(&self, instance_dir: &Path) -> PathBuf;

    /// Adds the options that make the server use that certificate, if it does not find it by itself.
    fn use_certificate(&self, _instance: &Instance, _place: &Place, _command: &mut Command) {}

    /// The TLS files that a server's own settings name, over its parameters; `None` if its directory does not tell.
    #[doc(hidden)]
    fn altered_files(&self, _instance_dir: &Path) -> Option<Vec<PathBuf>> {
        Some(Vec::new())
    }

    /// Has the running server read its certificate again.
    fn reload_certificate(&self, place: &Place) -> Result<()>;

    // Backup and restore. The archiver does not know a volume's engine, so these see other engines' records and keys too.

    /// See [`backup::Engine::commit_time`].
    fn commit_time(&self, record: &[u8]) -> Option<Time>;

    /// The pages that a restore or a clone changes.
    fn pages_changed_by_restore(&self) -> Vec<PageKey> {
        Vec::new()
    }

    /// See [`backup::Engine::restored_page`].
    fn restored_page(&self, _key: &PageKey, page: Bytes) -> Bytes {
        page
    }

    /// A sentence on what only a writer's directory has, and so is lost when another instance or volume takes its place.
    fn switchover_note(&self) -> Option<&'static str> {
        None
    }

    /// Whether a sealed volume may lack commits that its last writer had acknowledged, as that did not shut down cleanly.
    fn may_lack_commits(&self, _volume: &VolumeInfo) -> Result<bool> {
        Ok(false)
    }

    /// A sentence on how a restored, rewound or cloned volume differs from its original, if it does.
    fn restore_note(&self) -> Option<&'static str> {
        None
    }

    // Replication to and from other servers.

    /// Whether a publisher keeps its consumers' positions in slots, as opposed to each consumer its own.
    fn has_replication_slots(&self) -> bool {
        false
    }

    /// A volume's slots; for one that is set aside, as an undo would leave them.
    fn replication_slots(
        &self,
        _control: &Client,
        _volume: &VolumeInfo,
    ) -> Result<ReplicationSlots> {
        Ok(ReplicationSlots::default())
    }

    /// The enabled subscriptions of the writer with this relay address.
    fn enabled_subscriptions(&self, _relay: &str) -> Result<Vec<String>> {
        Ok(Vec::new())
    }

    /// Fails if a writer with these parameters can have no replicas.
    #[doc(hidden)]
    fn check_replicas(&self, _parameters: &Parameters) -> Result<()> {
        Ok(())
    }
    /// How it imports, exports and upgrades. `None` for the default engine, for which the `migrate` crate does that.
    fn migration(&self) -> Option<&'static dyn crate::migration::Migration> {
        None
    }

    // Checks.

    /// What checks the tables in a restore drill.
    fn table_checker(&self) -> TableChecker;

    /// Checks every table and index. Fails at the first corruption, naming it.
    fn check_tables(&self, server: &ScratchServer<'_>, report: Report<'_>) -> Result<TableCounts>;

    /// Compares what storage gives with the files of the volume's writer.
    fn verify_volume(
        &self,
        control: &Client,
        volume: &str,
        tell: &mut dyn FnMut(&str),
    ) -> Result<Comparison>;

    /// The same, and also compares the copies of every page in storage with each other.
    #[doc(hidden)]
    fn verify_all_pages(
        &self,
        _control: &Client,
        _volume: &str,
        _tell: &mut dyn FnMut(&str),
    ) -> Result<Comparison> {
        anyhow::bail!("this engine has no --all; run the command without it")
    }
}
