//! What the agent needs from its host. The binary implements it with processes and SQL, and the tests in memory.

use registry::declarations::Outcome;
use registry::fitness::{Lack, Requirement};
use registry::sizes::{Resources, Size};
use registry::start_failures::Cause;
use registry::{
    ClusterRecord, EngineVersion, ExternalCluster, HostSpec, InheritedOptions, InstanceRecord,
    MasterUser, Parameters, ParametersReport,
};
use serde::{Deserialize, Serialize};

/// The daemon's options for a new database's locale, encoding and ICU locale.
#[doc(hidden)]
pub const LOCALE_OPTIONS: [&str; 3] = ["--locale", "--encoding", "--icu-locale"];

/// An instance, with what it takes from its cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Instance {
    /// Its record.
    pub record: registry::DbInstance,
    /// Its cluster's name, and its volume's. In a green cluster, the name that both get at the switchover.
    pub cluster: String,
    /// Its engine.
    pub engine: EngineVersion,
    /// It starts as a replica.
    pub secondary: bool,
    /// Its own parameters over the cluster's.
    pub parameters: Parameters,
    /// The master user.
    pub master: Option<MasterUser>,
    /// Whether the database has a master user, its own or one that came with its data.
    #[serde(default)]
    pub has_master: bool,
    /// Counts changes of that user.
    pub master_version: u64,
    /// That user's database, until it has been created.
    pub database: Option<String>,
    /// Whether its clients must be watched.
    pub auto_pause: bool,
    /// Whether it forwards writes while it is a replica.
    #[serde(default)]
    pub forwards_writes: bool,
}

impl Instance {
    /// One of a cluster's instances.
    #[doc(hidden)]
    #[must_use]
    pub fn of(cluster: &ClusterRecord, record: &InstanceRecord) -> Instance {
        let (options, parameters) = (&cluster.options, cluster.parameters_of(record));
        let given = |name| record.parameters.get(name).or(cluster.parameters.get(name));
        let formulas = parameters.iter().filter(|(name, value)| given(*name) != Some(value));
        let blue = options.green_of.clone();
        let mut declared = options.declaration.clone();
        // Green must have the same roles and databases as blue.
        if let Some(declared) = declared.as_mut().filter(|_| blue.is_some()) {
            declared.roles.clear();
            declared.databases.clear();
        }
        let inherited = InheritedOptions {
            cluster_id: Some(cluster.id),
            green_volume: cluster.volume.filter(|_| blue.is_some()),
            deferred_names: Some(cluster.deferred_parameters(record)),
            formulas: Some(formulas.map(|(name, _)| name.clone()).collect()),
            locale: options.locale.clone(),
            encoding: options.encoding.clone(),
            icu_locale: options.icu_locale.clone(),
            user_id: options.user_id,
            declaration: declared,
        };
        Instance {
            record: inherited.attach_to(record),
            cluster: blue.unwrap_or_else(|| cluster.name.clone()),
            engine: cluster.engine.clone(),
            secondary: cluster.secondary,
            parameters,
            master: cluster.master.clone(),
            has_master: cluster.master.is_some() || cluster.options.inherited_master.is_some(),
            master_version: cluster.master_version,
            database: cluster.database.clone().filter(|_| cluster.master_applied == 0),
            auto_pause: cluster.auto_pause_seconds.is_some(),
            forwards_writes: cluster.forwards_writes(),
        }
    }

    /// Its parameters for a server that runs with `loaded`: those that wait for a reboot stay as they are.
    /// So do formulas, while it has another size than it was `started` with.
    pub(crate) fn live_parameters(&self, started: &Instance, loaded: &Parameters) -> Parameters {
        let mut live = self.parameters.clone();
        let InheritedOptions { deferred_names, formulas, .. } = self.inherited();
        let formulas = formulas.filter(|_| started.size() != self.size());
        for name in deferred_names.into_iter().chain(formulas).flatten() {
            live.remove(&name);
            live.extend(loaded.get(&name).cloned().map(|value| (name, value)));
        }
        live
    }

    /// The daemon's options for the locale and encoding that its cluster was created with.
    pub fn locale_options(&self) -> impl Iterator<Item = String> {
        let InheritedOptions { locale, encoding, icu_locale, .. } = self.inherited();
        let all = LOCALE_OPTIONS.into_iter().zip([locale, encoding, icu_locale]);
        all.filter_map(|(option, value)| Some(format!("{option}={}", value?)))
    }

    /// What it has from its cluster's options.
    #[doc(hidden)]
    #[must_use]
    pub fn inherited(&self) -> InheritedOptions {
        InheritedOptions::detach_from(&self.record).0
    }

    /// Its own record, as the control plane has it.
    #[doc(hidden)]
    #[must_use]
    pub fn own_record(&self) -> InstanceRecord {
        InheritedOptions::detach_from(&self.record).1
    }

    /// The size that the control plane has given it.
    #[doc(hidden)]
    #[must_use]
    pub fn size(&self) -> Option<Size> {
        self.own_record().options.size
    }

    pub(crate) fn class(&self) -> String {
        registry::sizes::class_of(&self.own_record()).to_owned()
    }

    /// Its cluster's id, unless an earlier release has stored it without.
    #[must_use]
    pub fn cluster_id(&self) -> Option<u64> {
        self.inherited().cluster_id
    }
}

/// The error of [`Machine::reload`] for parameters that the server refuses or overrides. The others are applied.
#[derive(Debug)]
pub struct NotInForce {
    /// The reason for each name.
    reasons: Parameters,
    pub(crate) needs_reboot: bool,
}

impl NotInForce {
    /// With the reason for each name, and whether other parameters wait for a reboot.
    #[must_use]
    pub fn new(reasons: Parameters, needs_reboot: bool) -> NotInForce {
        NotInForce { reasons, needs_reboot }
    }

    pub(crate) fn names(&self) -> Vec<String> {
        self.reasons.keys().cloned().collect()
    }
}

impl std::fmt::Display for NotInForce {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let parts =
            self.reasons.iter().map(|(name, why)| ParametersReport::not_in_force(name, why));
        f.write_str(&parts.collect::<Vec<_>>().join("; "))
    }
}

impl std::error::Error for NotInForce {}

/// Compares a running server with its cluster's declaration, and corrects what differs. It fails if the server does not answer.
#[doc(hidden)]
pub type Comparison = Box<dyn FnOnce() -> anyhow::Result<Outcome> + Send>;

/// A host. Each instance has a thread of its own, so these may block. All of them may be repeated.
pub trait Machine: Send + Sync {
    /// What the host offers now. The second value is `None`; the control plane refuses any other.
    ///
    /// # Errors
    /// When that cannot be read.
    fn describe(&self) -> anyhow::Result<(HostSpec, Option<ExternalCluster>)>;

    /// What it has for instances with a class.
    #[doc(hidden)]
    fn resources(&self) -> Option<Resources> {
        None
    }

    /// Starts the host's router unless it runs.
    ///
    /// # Errors
    /// When it cannot be started.
    fn keep_router(&self) -> anyhow::Result<()>;

    /// The process id of the instance's daemon, even if an earlier agent started it.
    fn find(&self, instance: &Instance) -> Option<u32>;

    /// Whether the agent is to leave the daemon down. [`Machine::stop`] ends that.
    #[doc(hidden)]
    fn is_held(&self, _instance: &Instance) -> bool {
        false
    }

    /// Starts the daemon.
    ///
    /// # Errors
    /// When it cannot be started.
    fn start(&self, instance: &Instance) -> anyhow::Result<()>;

    /// Shuts the instance down, by force if that takes too long. Returns when all its processes are gone.
    ///
    /// # Errors
    /// When some remain.
    fn stop(&self, instance: &Instance) -> anyhow::Result<()>;

    /// Deletes the files of a stopped instance.
    ///
    /// # Errors
    /// When the file system refuses.
    fn remove(&self, instance: &Instance) -> anyhow::Result<()>;

    /// Deletes the credentials that an instance had under its cluster's earlier name.
    #[doc(hidden)]
    fn forget_identity(&self, _instance: &Instance) -> anyhow::Result<()> {
        Ok(())
    }

    /// Why the daemon exited, from its log.
    fn last_error(&self, instance: &Instance) -> String;

    /// Tries what an instance that does not run would need of the host. Returns what fails, also in words.
    #[doc(hidden)]
    fn obstacle(&self, _instance: &Instance) -> Option<(Cause, String)> {
        None
    }

    /// Which of these requirements a new server of this engine would find unmet.
    #[doc(hidden)]
    fn lacks(&self, _engine: &EngineVersion, _requirements: &[Requirement]) -> Vec<Lack> {
        Vec::new()
    }

    /// Applies the parameters to the running server as far as possible. Returns whether all of `changed` are in effect.
    ///
    /// # Errors
    /// When the server does not answer, or [`NotInForce`].
    fn reload(&self, instance: &Instance, changed: Vec<String>) -> anyhow::Result<bool>;

    /// Creates or updates the master user and its database.
    ///
    /// # Errors
    /// When the server does not answer, or refuses.
    fn set_up(&self, instance: &Instance) -> anyhow::Result<()>;

    /// The work for an instance with a declaration. `has_rules` if this run of its daemon is known to have loaded them.
    #[doc(hidden)]
    fn comparison(&self, _instance: &Instance, _has_rules: bool) -> Option<Comparison> {
        None
    }

    /// Whether a client is connected over TCP.
    fn has_clients(&self, instance: &Instance) -> bool;
}
