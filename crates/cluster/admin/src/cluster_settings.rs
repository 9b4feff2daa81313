//! A cluster's engine, parameters and master user.

pub use agent::master_user;
use engine::ParameterCheck;
use registry::sizes::Size;
use registry::{Client, ClusterRecord, EngineVersion, Parameters};

use crate::{Progress, engines, limited};

/// What to do with parameters that cannot be checked in full, because this host lacks the engine's programs.
#[derive(Clone, Copy)]
#[non_exhaustive]
pub enum Unchecked<'a> {
    /// Accept them with a warning.
    Warn(&'a dyn Progress),
    /// Refuse them, as a server must whose clients would see no warning.
    Refuse,
}

/// Fails if a parameter would get another value than the one with which the cluster's volume was made.
pub(crate) fn check_permanent(cluster: &ClusterRecord, next: &Parameters) -> anyhow::Result<()> {
    let Some((name, default)) = cluster.engine.profile().permanent_parameter else { return Ok(()) };
    let value_in = |all: &Parameters| {
        all.iter()
            .find(|(given, _)| given.replace('-', "_").eq_ignore_ascii_case(name))
            .map(|(_, value)| value.clone())
    };
    let before = value_in(&cluster.parameters).unwrap_or(default.to_owned());
    anyhow::ensure!(
        value_in(next).is_none_or(|value| value == before),
        "cannot set {name}: a database keeps the value with which it was created; create a new cluster with it, and load a dump"
    );
    Ok(())
}

/// Fails with the first parameter that an instance could not start with.
pub fn check_parameters(
    engine: &EngineVersion,
    all: &Parameters,
    unchecked: Unchecked<'_>,
) -> anyhow::Result<()> {
    limited::check_changes(engine, &Parameters::new(), all)?;
    // The control plane explains an engine that does not exist.
    let Some(known) = engines::named(&engine.name) else { return Ok(()) };
    // They become options of the server's program.
    let is_word = |name: &&String| {
        name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"_.-".contains(&byte))
    };
    if let Some(name) = all.keys().find(|name| !is_word(name)) {
        anyhow::bail!("`{}` is not the name of a parameter", input::abbreviate(name, 80));
    }
    let resolve = |(name, value): (&String, &String)| match Size::USUAL
        .resolve(value, engine.default_port())
    {
        Ok(value) => Ok((name.clone(), value)),
        Err(why) => Err(anyhow::anyhow!("the formula of {name} is invalid: {why}")),
    };
    let all = &all.iter().map(resolve).collect::<anyhow::Result<_>>()?;
    // A simulation has no programs, and its servers take any parameter.
    if runtime::simulation::Process::current().is_some() {
        return Ok(());
    }
    if let ParameterCheck::ProgramsMissing(error) = known.check_parameters(engine, all)? {
        let Unchecked::Warn(progress) = unchecked else {
            return Err(
                error.context("the API server needs the engine's programs to check parameters")
            );
        };
        progress.say(&format!(
            "warning: {engine} is not installed here, so the parameters are only checked at a reboot"
        ));
    } else if let Unchecked::Warn(progress) = unchecked
        && let Err(missing) = known.check_libraries(engine, all)
    {
        // It is no refusal, because the instances' hosts may have libraries that this machine lacks.
        progress.say(&format!(
            "warning: {missing:#}. Only this machine was checked. An instance whose host lacks such a library fails at its next start, or refuses new sessions; correct the name, or install the library on every host"
        ));
    }
    Ok(())
}

/// The engines that the hosts have, by name and then oldest version first. The first of each name is its default.
pub fn installed_engines(control: &Client) -> Result<Vec<EngineVersion>, registry::Error> {
    let mut all: Vec<_> = control.hosts()?.into_iter().flat_map(|host| host.host.engines).collect();
    all.sort_by_key(|engine| {
        let numbers = engine.version.split('.').map(|number| number.parse::<u32>().ok());
        (engine.name.clone(), engine.profile().needs_version, numbers.collect::<Vec<_>>())
    });
    all.dedup();
    Ok(all)
}

/// Fails unless a cluster with these parameters can have so many instances.
pub(crate) fn check_instances(
    engine: &EngineVersion,
    parameters: &Parameters,
    count: usize,
) -> anyhow::Result<()> {
    if count > 1 { engines::of(engine).check_replicas(parameters) } else { Ok(()) }
}

/// Refuses parameters that would stop the replicas of a secondary region.
pub(crate) fn check_other_regions(
    control: &Client,
    cluster: &ClusterRecord,
    parameters: &Parameters,
) -> anyhow::Result<()> {
    let Some(volume) = cluster.volume.filter(|_| !cluster.secondary) else { return Ok(()) };
    let Err(refusal) = engines::of(&cluster.engine).check_replicas(parameters) else {
        return Ok(());
    };
    let mut regions = control.global_of(volume, None)?.into_iter().flat_map(|view| view.regions);
    match regions.find(|region| region.replicas > 0) {
        Some(region) => Err(refusal.context(format!("region {} has a replica", region.name))),
        None => Ok(()),
    }
}
