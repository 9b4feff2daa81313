//! Turns options into requests that create or change a cluster.

use std::collections::BTreeSet;
use std::fs::File;
use std::io::Read as _;
use std::time::Duration;

use anyhow::{Context as _, bail, ensure};
use registry::sizes::class_edits;
use registry::{
    Client, ClusterChange, ClusterSpec, ClusterStatus, DISCARD_INHERITED, DbCluster, EngineProfile,
    EngineVersion, GlobalDatabase, InstanceSpec, MasterUser, Parameters, ProblemCode,
    WriteForwarding,
};

use crate::Progress;
use crate::backups::Retention;
use crate::cluster_settings::{
    Unchecked, check_parameters, installed_engines, master_name, master_user,
};
use crate::global::unreachable_region;
use crate::volumes::lookup;

/// A change of parameters is given up when other changes have come first so many times.
pub(super) const CONFLICTS_MAX: usize = 16;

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
}

/// A request that is stored, but has had no effect yet.
#[non_exhaustive]
pub struct Requested {
    /// The cluster.
    pub status: ClusterStatus,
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
    pub master: bool,
    pub retention: bool,
}

/// Checks the options and requests a new cluster.
pub fn create(
    control: &Client,
    name: &str,
    options: &CreateOptions,
    progress: &dyn Progress,
) -> anyhow::Result<Requested> {
    let (settings, engine) = (&options.settings, engine(control, name, options)?);
    let is_asked =
        settings.user.is_some() || settings.password.is_some() || options.database.is_some();
    let is_needed = options.requires_password && !options.existing_volume;
    let master = (is_asked || is_needed).then(|| master(settings, &engine, None)).transpose()?;
    let (master, generated) = master.unzip();
    let names = free_names(control, name, options.instances)?.into_iter();
    let retention =
        settings.backup_retention.map(|wanted| wanted.annotation(control)).transpose()?;
    let mut annotations = locale_annotations(options, &engine)?;
    annotations.extend(retention.and_then(|(key, value)| Some((key, value?))));
    let parameters = parameters(settings, &engine, progress)?;
    check_instances(&engine, &parameters, options.instances)?;
    let status = control.create_cluster(&ClusterSpec {
        name: name.to_owned(),
        parameters,
        engine,
        existing_volume: options.existing_volume,
        port: options.port,
        master,
        database: options.database.clone(),
        auto_pause_seconds: settings.auto_pause.map(|time| time.as_secs()),
        write_forwarding: write_forwarding(settings).unwrap_or_default(),
        instances: names
            .map(|name| instance_spec(name, settings.class.as_deref()))
            .collect::<anyhow::Result<_>>()?,
        annotations,
        ..ClusterSpec::default()
    })?;
    let changed =
        Changed { retention: finish_retention(control, name, settings)?, ..Changed::default() };
    Ok(Requested { status, generated_password: generated.flatten(), changed })
}

/// Fails unless a cluster with these parameters can have so many instances.
#[doc(hidden)]
pub fn check_instances(
    engine: &EngineVersion,
    parameters: &Parameters,
    count: usize,
) -> anyhow::Result<()> {
    if count > 1 { crate::engines::of(engine).check_replicas(parameters) } else { Ok(()) }
}

/// Refuses parameters that would stop the replicas of a secondary region.
pub(super) fn check_other_regions(
    control: &Client,
    cluster: &DbCluster,
    parameters: &Parameters,
) -> anyhow::Result<()> {
    let Some(volume) = cluster.volume.filter(|_| !cluster.secondary) else { return Ok(()) };
    let Err(refusal) = crate::engines::of(&cluster.engine).check_replicas(parameters) else {
        return Ok(());
    };
    let mut regions = control.global_of(volume, None)?.into_iter().flat_map(|view| view.regions);
    match regions.find(|region| region.replicas > 0) {
        Some(region) => Err(refusal.context(format!("region {} has a replica", region.name))),
        None => Ok(()),
    }
}

/// The request for an instance of this class.
#[doc(hidden)]
pub fn instance_spec(name: String, class: Option<&str>) -> anyhow::Result<InstanceSpec> {
    let edits =
        class.map(|class| class_edits(class, None)).transpose().map_err(anyhow::Error::msg)?;
    let annotations =
        edits.into_iter().flatten().filter_map(|(key, value)| Some((key, value?))).collect();
    Ok(InstanceSpec { name, annotations, ..InstanceSpec::default() })
}

/// Checks the options and requests the changes.
pub fn modify(
    control: &Client,
    name: &str,
    options: &ModifyOptions,
    progress: &dyn Progress,
) -> anyhow::Result<Requested> {
    let (settings, cluster) = (&options.settings, control.cluster(name)?.cluster);
    let (mut changes, mut generated_password) = (Vec::new(), None);
    let sets_parameters = !settings.parameters.is_empty() || !options.unset.is_empty();
    let set =
        sets_parameters.then(|| parameters(settings, &cluster.engine, progress)).transpose()?;
    if settings.auto_pause.is_some() || options.no_auto_pause {
        changes.push(ClusterChange::AutoPause(settings.auto_pause.map(|time| time.as_secs())));
    }
    if let Some(class) = &settings.class {
        let edits = class_edits(class, None).map_err(anyhow::Error::msg)?;
        changes.extend(cluster.instances.iter().map(|instance| ClusterChange::ModifyInstance {
            name: instance.name.clone(),
            tier: None,
            parameters: None,
            annotations: edits.clone(),
        }));
    }
    changes.extend(write_forwarding(settings).map(ClusterChange::WriteForwarding));
    if let Some(wanted) = settings.backup_retention {
        changes.push(ClusterChange::Annotate([wanted.annotation(control)?].into()));
    }
    if settings.user.is_some() || settings.password.is_some() {
        check_regions_answer(control, &cluster)?;
        let (master, generated) = master(settings, &cluster.engine, master_name(&cluster))?;
        if settings.user.is_none() && master_name(&cluster).is_none() {
            progress.say(&format!(
                "{} becomes the master user, and is created if it does not exist; --user names another",
                master.name
            ));
        }
        changes.push(ClusterChange::Master(master));
        generated_password = generated;
    }
    ensure!(
        sets_parameters || !changes.is_empty(),
        "nothing to change; see `sixfold cluster modify --help`"
    );
    let master = settings.user.is_some() || settings.password.is_some();
    let mut changed = Changed { master, ..Changed::default() };
    let status = match set {
        Some(mut set) => {
            check_instances(&cluster.engine, &set, cluster.instances.len())?;
            check_other_regions(control, &cluster, &set)?;
            discard_inherited(control, &cluster, &options.unset, &mut set)?;
            warn_of_unknown(&cluster, &options.unset, &set, progress);
            let (status, previous) =
                change_parameters(control, name, &set, &options.unset, &changes)?;
            (changed.names, changed.previous) = (set.into_keys().collect(), Some(previous));
            status
        }
        None => control.change_cluster(name, changes)?,
    };
    changed.retention = finish_retention(control, name, settings)?;
    Ok(Requested { status, generated_password, changed })
}

/// Refuses a new password that a secondary region would not get now.
fn check_regions_answer(control: &Client, cluster: &DbCluster) -> anyhow::Result<()> {
    let Some(volume) = cluster.volume.filter(|_| !cluster.secondary) else { return Ok(()) };
    let Some(view) = control.global_of(volume, None)? else { return Ok(()) };
    let database = GlobalDatabase::new(vec![control.clone()], &view.config.id);
    if let Some(away) = unreachable_region(&database, &view) {
        bail!(
            "region {away} is unreachable and would keep the old password, so nothing was changed; bring it \
             back, or set the password in SQL, which reaches {away} when it returns"
        );
    }
    Ok(())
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
    cluster: &DbCluster,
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
    cluster: &DbCluster,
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

/// Changes some parameters along with `others`, without undoing what a parameter group changes meanwhile. Also returns
/// the previous parameters.
fn change_parameters(
    control: &Client,
    name: &str,
    set: &Parameters,
    unset: &[String],
    others: &[ClusterChange],
) -> anyhow::Result<(ClusterStatus, Parameters)> {
    for _ in 0..CONFLICTS_MAX {
        let cluster = control.cluster(name)?.cluster;
        let mut all = cluster.parameters.clone();
        all.retain(|name, _| !unset.iter().any(|unset| unset.eq_ignore_ascii_case(name)));
        all.extend(set.clone());
        let changes = [&[ClusterChange::Parameters(all)], others].concat();
        match control.change_cluster_at(name, Some(cluster.version), changes) {
            Err(error) if error.code() == Some(ProblemCode::Changed) => {}
            outcome => return Ok((outcome?, cluster.parameters)),
        }
    }
    bail!("cluster {name} keeps changing; try again")
}

/// Unused instance names: the cluster's, with a number.
pub fn free_names(control: &Client, cluster: &str, count: usize) -> anyhow::Result<Vec<String>> {
    let (all, start) = (control.clusters()?, cluster.get(..59).unwrap_or(cluster));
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
    let oldest = installed_engines(control)?.into_iter().find(|installed| installed.name == engine);
    // The control plane explains an engine that is not installed.
    let version = options.engine_version.clone().unwrap_or(oldest.unwrap_or_default().version);
    Ok(EngineVersion::new(engine, &version))
}

fn locale_annotations(
    options: &CreateOptions,
    engine: &EngineVersion,
) -> anyhow::Result<Parameters> {
    let values = [&options.locale, &options.encoding, &options.icu_locale];
    let mut annotations = Parameters::new();
    for ((key, option), value) in agent::LOCALE_ANNOTATIONS.into_iter().zip(values) {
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
        annotations.insert(key.to_owned(), value.clone());
    }
    Ok(annotations)
}

/// The master user, and its password if that was generated.
fn master(
    settings: &Settings,
    engine: &EngineVersion,
    known: Option<&str>,
) -> anyhow::Result<(MasterUser, Option<String>)> {
    let name = settings.user.as_deref().or(known).unwrap_or(engine.profile().superuser);
    let password = settings.password.clone().map_or_else(generate_password, Ok)?;
    Ok((master_user(engine, name, &password)?, settings.password.is_none().then_some(password)))
}

fn generate_password() -> anyhow::Result<String> {
    let mut bytes = [0; 16];
    File::open("/dev/urandom")
        .and_then(|mut source| source.read_exact(&mut bytes))
        .context("cannot read /dev/urandom")?;
    Ok(format!("{:032x}", u128::from_be_bytes(bytes)))
}

fn write_forwarding(settings: &Settings) -> Option<WriteForwarding> {
    settings.write_forwarding.map(|is_on| WriteForwarding { local: is_on, global: is_on })
}

fn parameters(
    settings: &Settings,
    engine: &EngineVersion,
    progress: &dyn Progress,
) -> anyhow::Result<Parameters> {
    let all =
        settings.parameters.iter().map(|(name, value)| (name.to_ascii_lowercase(), value.clone()));
    let all: Parameters = all.collect();
    check_parameters(engine, &all, Unchecked::Warn(progress))?;
    Ok(all)
}
