//! Translates the command line's options into the request that creates or changes a cluster.

use std::collections::BTreeSet;

use std::time::Duration;

use anyhow::{Context as _, ensure};
use registry::pooling::Pooler;
use registry::sizes::class_edits;
use registry::{
    Client, ClusterEdits, ClusterRecord, ClusterUpdate, DISCARD_INHERITED, EngineProfile,
    EngineVersion, InstanceDefinition, Parameters,
};

use super::unreadable::drop_unreadable;
use crate::Progress;
use crate::backups::Retention;
use crate::cluster_settings::installed_engines;
use crate::declarations::Declared;
use crate::front_end::FrontEnd;
use crate::pooler;
use crate::request::{Credentials, NewCluster, ParameterChange, Request};
use crate::volumes::lookup;

/// What can be set at creation and changed later. It has no `Debug`, as it holds a password.
#[derive(Clone, Default)]
#[non_exhaustive]
pub struct Settings {
    /// The master user, if not the present one or the engine's administrator.
    pub user: Option<String>,
    /// Its password, if none is to be generated.
    pub password: Option<String>,
    /// Parameters to set.
    pub parameters: Vec<(String, String)>,
    /// The class of all its instances.
    pub class: Option<String>,
    /// How long the instances run without a client.
    pub auto_pause: Option<Duration>,
    /// Whether replicas forward writes.
    pub write_forwarding: Option<bool>,
    /// How far back its moments stay restorable.
    pub backup_retention: Option<Retention>,
    /// Whether it has pooled endpoints.
    #[doc(hidden)]
    pub pooler: Option<bool>,
    /// Their server connections; zero for the default.
    #[doc(hidden)]
    pub pooler_connections: Option<u32>,
    /// Its roles, databases and authentication rules.
    #[doc(hidden)]
    pub declared: Option<Declared>,
}

/// A new cluster.
#[derive(Clone, Default)]
#[non_exhaustive]
pub struct CreateOptions {
    /// Its number of instances.
    pub instances: usize,
    /// The engine's name or alias.
    pub engine: String,
    /// Its major version, if not the oldest that is installed.
    pub engine_version: Option<String>,
    /// The endpoints' port.
    pub port: Option<u16>,
    /// A database to create for the master user.
    pub database: Option<String>,
    /// The locale of its first databases.
    pub locale: Option<String>,
    /// Their encoding.
    pub encoding: Option<String>,
    /// Their ICU locale.
    pub icu_locale: Option<String>,
    /// Whether it takes the volume of its name, with that volume's engine and users.
    pub existing_volume: bool,
    /// Whether a new database gets a master user even if no option asks for one.
    pub requires_password: bool,
    /// The rest.
    pub settings: Settings,
}

/// A change of a cluster.
#[derive(Clone, Default)]
#[non_exhaustive]
pub struct ModifyOptions {
    /// What to set.
    pub settings: Settings,
    /// Parameters to remove.
    pub unset: Vec<String>,
    /// Whether to turn auto-pause off.
    pub no_auto_pause: bool,
    /// Whether to remove the stored values that cannot be read.
    #[doc(hidden)]
    pub drops_unreadable: bool,
}

/// A request that is stored, but has had no effect yet.
#[non_exhaustive]
pub struct Requested {
    /// The cluster.
    pub status: registry::ClusterStatus,
    /// The master user's password, if it was generated. It is stored nowhere.
    pub generated_password: Option<String>,
    pub(super) changed: Changed,
}

/// What a request has changed.
#[derive(Debug, Default)]
pub(super) struct Changed {
    /// The names of the parameters that it sets.
    pub names: BTreeSet<String>,
    /// The cluster's parameters before it, if it changes any.
    pub previous: Option<Parameters>,
    /// The names of those that it removes.
    pub unset: Vec<String>,
    /// Whether it sets write forwarding.
    pub forwarding: bool,
    /// Whether it changes something that the agents have to apply.
    pub instances: bool,
    pub master: bool,
    pub retention: bool,
    pub declaration: bool,
    /// Whether it turns the pooler on, or confirms that it is.
    pub pooler: bool,
}

/// Checks the options and requests a new cluster.
pub fn create(
    control: &Client,
    name: &str,
    options: &CreateOptions,
    progress: &dyn Progress,
) -> anyhow::Result<Requested> {
    let settings = &options.settings;
    let engine = engine(control, name, options)?;
    let mut request = settings.request();
    let is_asked =
        settings.user.is_some() || settings.password.is_some() || options.database.is_some();
    if is_asked || options.requires_password && !options.existing_volume {
        request.master = Some(settings.credentials(engine.profile().superuser)?);
    }
    request.parameters = ParameterChange::Replace(settings.parameters());
    request.pooler = settings.pooler(false)?;
    request.options = locale_edits(options, &engine)?;
    for name in free_names(control, name, options.instances)? {
        request.new_instances.push(instance_spec(name, settings.class.as_deref())?);
    }
    let new = NewCluster {
        name: name.to_owned(),
        engine,
        port: options.port,
        database: options.database.clone(),
        has_volume: options.existing_volume,
        is_secondary: false,
    };
    let status = request.create(&FrontEnd::command(control), &new, progress)?;
    let changed = Changed {
        pooler: settings.pooler == Some(true),
        retention: finish_retention(control, name, settings)?,
        declaration: settings.declared.is_some(),
        ..Changed::default()
    };
    Ok(Requested {
        status: status.into(),
        generated_password: settings.generated_password(&request),
        changed,
    })
}

impl Settings {
    /// With what needs no knowledge of the cluster.
    fn request(&self) -> Request {
        Request {
            auto_pause_seconds: self.auto_pause.map(|time| Some(time.as_secs())),
            forwards_locally: self.write_forwarding,
            forwards_globally: self.write_forwarding,
            backup_retention: self.backup_retention,
            declared: self.declared.clone(),
            ..Request::default()
        }
    }

    fn pooler(&self, was_on: bool) -> anyhow::Result<Option<pooler::Change>> {
        let is_on = self.pooler.unwrap_or(was_on);
        ensure!(
            is_on || self.pooler_connections.is_none(),
            "--pooler-connections needs --pooler on"
        );
        let connections = self.pooler_connections.map(|count| (count > 0).then_some(count));
        let change = if is_on { pooler::Change::On { connections } } else { pooler::Change::Off };
        let is_given = self.pooler.is_some() || self.pooler_connections.is_some();
        Ok(is_given.then_some(change))
    }

    fn parameters(&self) -> Parameters {
        self.parameters
            .iter()
            .map(|(name, value)| (name.to_ascii_lowercase(), value.clone()))
            .collect()
    }

    fn credentials(&self, default_user: &str) -> anyhow::Result<Credentials> {
        let user = self.user.as_deref().unwrap_or(default_user).to_owned();
        Ok(Credentials {
            user,
            password: self.password.clone().map_or_else(generate_password, Ok)?,
        })
    }

    fn generated_password(&self, request: &Request) -> Option<String> {
        request
            .master
            .as_ref()
            .filter(|_| self.password.is_none())
            .map(|master| master.password.clone())
    }
}

/// The request for an instance of this class.
#[doc(hidden)]
pub fn instance_spec(name: String, class: Option<&str>) -> anyhow::Result<InstanceDefinition> {
    let edits =
        class.map(|class| class_edits(class, None)).transpose().map_err(anyhow::Error::msg)?;
    let options = edits.unwrap_or_default().into();
    Ok(InstanceDefinition { name, options, ..InstanceDefinition::default() })
}

/// Checks the options and requests the changes.
pub fn modify(
    control: &Client,
    name: &str,
    options: &ModifyOptions,
    progress: &dyn Progress,
) -> anyhow::Result<Requested> {
    let settings = &options.settings;
    let request = translate(control, &control.observe_cluster(name)?.cluster, options, progress)?;
    let (status, before) = request.modify_latest(&FrontEnd::command(control), name, progress)?;
    let mut changed = Changed {
        pooler: settings.pooler == Some(true),
        instances: settings.write_forwarding.is_some()
            || settings.class.is_some()
            || settings.declared.is_some()
            || !matches!(request.parameters, ParameterChange::Keep),
        unset: options.unset.clone(),
        forwarding: settings.write_forwarding.is_some(),
        master: request.master.is_some(),
        declaration: settings.declared.is_some(),
        ..Changed::default()
    };
    if let ParameterChange::Edit { set, .. } = &request.parameters {
        changed.names = set.keys().cloned().collect();
        changed.previous = Some(before.parameters);
    }
    changed.retention = finish_retention(control, name, settings)?;
    Ok(Requested {
        status: status.into(),
        generated_password: settings.generated_password(&request),
        changed,
    })
}

fn translate(
    control: &Client,
    cluster: &ClusterRecord,
    options: &ModifyOptions,
    progress: &dyn Progress,
) -> anyhow::Result<Request> {
    let settings = &options.settings;
    let mut request = settings.request();
    request.pooler = settings.pooler(Pooler::of(cluster).is_some())?;
    let sets_parameters = !settings.parameters.is_empty() || !options.unset.is_empty();
    if sets_parameters {
        let mut set = settings.parameters();
        discard_inherited(control, cluster, &options.unset, &mut set)?;
        warn_of_unknown(cluster, &options.unset, &set, progress);
        request.parameters = ParameterChange::Edit { set, unset: options.unset.clone() };
    }
    if options.no_auto_pause {
        request.auto_pause_seconds.get_or_insert(None);
    }
    if options.drops_unreadable {
        drop_unreadable(cluster, &mut request, progress)?;
    }
    if let Some(class) = &settings.class {
        let edits = class_edits(class, None).map_err(anyhow::Error::msg)?;
        request.changes.extend(cluster.instances.iter().map(|instance| {
            ClusterUpdate::ModifyInstance {
                name: instance.name.clone(),
                tier: None,
                parameters: None,
                options: edits.clone(),
            }
        }));
    }
    if settings.user.is_some() || settings.password.is_some() {
        let known = cluster.master_name();
        let master = settings.credentials(known.unwrap_or(cluster.engine.profile().superuser))?;
        if settings.user.is_none() && known.is_none() {
            progress.say(&format!(
                "{} becomes the master user, and is created if it does not exist; --user names another",
                master.user
            ));
        }
        request.master = Some(master);
    }
    let is_given = [
        sets_parameters,
        options.drops_unreadable,
        request.master.is_some(),
        request.pooler.is_some(),
        request.declared.is_some(),
        request.auto_pause_seconds.is_some(),
        !request.changes.is_empty(),
        settings.write_forwarding.is_some(),
        settings.backup_retention.is_some(),
    ];
    ensure!(is_given.contains(&true), "nothing to change; see `sixfold cluster modify --help`");
    Ok(request)
}

/// Removes a retention that the cluster's volume has of its own, if the default is wanted. Returns whether any is.
fn finish_retention(control: &Client, name: &str, settings: &Settings) -> anyhow::Result<bool> {
    if settings.backup_retention == Some(Retention::Default) {
        Retention::Default.set_in_volume(control, name)?;
    }
    Ok(settings.backup_retention.is_some())
}

/// Adds to `set` what removes those of `unset` that the cluster has inherited from its volume's source.
fn discard_inherited(
    control: &Client,
    cluster: &ClusterRecord,
    unset: &[String],
    set: &mut Parameters,
) -> anyhow::Result<()> {
    let mut names: Vec<String> = unset.iter().map(|name| name.to_ascii_lowercase()).collect();
    names.retain(|name| !cluster.parameters.keys().any(|own| own.eq_ignore_ascii_case(name)));
    if names.is_empty() || !cluster.engine.profile().copies_inherit_parameters {
        return Ok(());
    }
    let Some(volume) = lookup(control, &cluster.name)?.filter(|volume| volume.initialized) else {
        return Ok(());
    };
    let all = crate::settings::show(control, &volume)?.settings;
    names.retain(|name| {
        all.iter().any(|value| value.name == *name && value.inherited_from.is_some())
    });
    if !names.is_empty() {
        let listed = set.get(DISCARD_INHERITED).or(cluster.parameters.get(DISCARD_INHERITED));
        names.extend(listed.into_iter().flat_map(|list| list.split(',')).map(str::to_owned));
        names.sort();
        names.dedup();
        set.insert(DISCARD_INHERITED.to_owned(), names.join(","));
    }
    Ok(())
}

/// Names those of `unset` that are neither the cluster's parameters nor discarded by `set`.
fn warn_of_unknown(
    cluster: &ClusterRecord,
    unset: &[String],
    set: &Parameters,
    progress: &dyn Progress,
) {
    let discarded = set.get(DISCARD_INHERITED).into_iter().flat_map(|list| list.split(','));
    let known: Vec<&str> = cluster.parameters.keys().map(String::as_str).chain(discarded).collect();
    for name in unset.iter().filter(|name| !known.iter().any(|own| own.eq_ignore_ascii_case(name)))
    {
        progress.say(&format!(
            "warning: {name} is not a parameter of cluster {}, so it stays as it is; `sixfold settings show` has its origin",
            cluster.name
        ));
    }
}

/// Unused instance names: the cluster's, with a number.
pub fn free_names(control: &Client, cluster: &str, count: usize) -> anyhow::Result<Vec<String>> {
    let (all, start) = (control.observe_clusters()?, cluster.get(..59).unwrap_or(cluster));
    let names = (1..1000).map(|number| format!("{start}-{number}"));
    let is_free = |name: &String| all.iter().all(|other| other.cluster.instance(name).is_none());
    Ok(names.filter(is_free).take(count).collect())
}

fn engine(control: &Client, name: &str, options: &CreateOptions) -> anyhow::Result<EngineVersion> {
    if options.existing_volume {
        let volume = lookup(control, name)?
            .with_context(|| format!("there is no volume {name}; see `sixfold volume list`"))?;
        return Ok(control.volume_with_engine(volume.id)?.engine);
    }
    let engine = options.engine.to_ascii_lowercase();
    let engine = EngineProfile::named(&engine).map_or(&*engine, |known| known.name);
    let oldest = installed_engines(control)?
        .into_iter()
        .find(|installed| installed.name == engine && !installed.profile().needs_version);
    // The control plane explains an engine that is not installed.
    let version = options.engine_version.clone().unwrap_or(oldest.unwrap_or_default().version);
    Ok(EngineVersion::new(engine, &version))
}

fn locale_edits(options: &CreateOptions, engine: &EngineVersion) -> anyhow::Result<ClusterEdits> {
    let values = [&options.locale, &options.encoding, &options.icu_locale];
    for (option, value) in agent::LOCALE_OPTIONS.into_iter().zip(values) {
        let Some(value) = value else { continue };
        ensure!(
            !options.existing_volume,
            "{option} is for a new volume; choose it for a database with CREATE DATABASE"
        );
        ensure!(
            crate::engines::of(engine).takes_locale(),
            "{option} is not available for {engine}; choose the character set and collation with --set"
        );
        ensure!(!value.is_empty() && !value.contains(char::is_control), "{option} needs a name");
    }
    let [locale, encoding, icu_locale] = values.map(Clone::clone);
    Ok(ClusterEdits::default().locale(locale).encoding(encoding).icu_locale(icu_locale))
}

fn generate_password() -> anyhow::Result<String> {
    let bits = runtime::process::random_bits().context("cannot read /dev/urandom")?;
    Ok(format!("{bits:032x}"))
}
