//! Engines by the names that RDS gives them. Which ones exist is what the hosts have installed.

use input::abbreviate;
use registry::sizes::Resources;
use registry::{Client, ClusterRecord, EngineVersion};

use crate::protocol::error::require;
use crate::{Error, Params, Result};

pub(crate) fn name(engine: &EngineVersion) -> String {
    format!("aurora-{}", engine.name)
}

pub(crate) fn family(engine: &EngineVersion) -> String {
    format!("{}{}", name(engine), engine.version)
}

/// By name, then oldest version first. The first of each name is its default.
pub(crate) fn installed(control: &Client) -> Result<Vec<EngineVersion>> {
    Ok(admin::clusters::installed_engines(control)?)
}

/// The major version of Aurora's that the text begins with, as in `8.0.mysql_aurora.3.08.0`.
pub(crate) fn aurora_version(engine: &EngineVersion, given: &str) -> Option<&'static str> {
    let begins = |major: &&str| {
        given.strip_prefix(major).is_some_and(|rest| rest.is_empty() || rest.starts_with('.'))
    };
    engine.profile().aurora_versions.iter().copied().find(begins).filter(|_| given.len() <= 63)
}

fn minor(engine: &EngineVersion, given: &str) -> Option<u32> {
    given.strip_prefix(&engine.version)?.strip_prefix('.')?.parse().ok()
}

/// Whether an `EngineVersion` means this major version.
pub(crate) fn stands_for(given: &str, engine: &EngineVersion) -> bool {
    given == engine.version
        || minor(engine, given).is_some()
        || aurora_version(engine, given).is_some()
}

/// The version that was asked for, while it still means the engine's. Terraform takes any other for a change.
pub(crate) fn shown<'a>(label: Option<&'a str>, engine: &'a EngineVersion) -> &'a str {
    label.filter(|label| stands_for(label, engine)).unwrap_or(&engine.version)
}

pub(crate) fn version_of(cluster: &ClusterRecord) -> &str {
    shown(cluster.options.engine_version.as_deref(), &cluster.engine)
}

/// The family that goes with a version as it was asked for.
pub(crate) fn family_for(engine: &EngineVersion, given: &str) -> String {
    format!("{}{}", name(engine), aurora_version(engine, given).unwrap_or(&engine.version))
}

/// The oldest minor version that any host has of it.
pub(crate) fn installed_minor(control: &Client, engine: &EngineVersion) -> Result<Option<u32>> {
    let (hosts, all) = (control.hosts()?, Resources::all(control)?);
    let releases =
        hosts.iter().filter_map(|status| all.get(&status.host.name)?.releases.get(&engine.name));
    Ok(releases.flatten().filter_map(|release| minor(engine, release)).min())
}

/// A minor version is a minimum, since each host runs the one that it has installed.
pub(crate) fn check_minor(control: &Client, engine: &EngineVersion, given: &str) -> Result<()> {
    let Some(wanted) = minor(engine, given) else { return Ok(()) };
    let (major, found) = (&engine.version, installed_minor(control, engine)?);
    require(found >= Some(wanted), || {
        let why = found.map_or("no agent reports its minor version".to_owned(), |found| {
            format!("a host has only {major}.{found}")
        });
        Error::combination(format!(
            "EngineVersion {given} is not available: {why}; upgrade the packages, or ask for {major}"
        ))
    })
}

/// The installed engine that a name and a version ask for.
pub(crate) fn find(control: &Client, wanted: &str, version: Option<&str>) -> Result<EngineVersion> {
    let all = installed(control)?;
    let mut named = all.iter().filter(|engine| name(engine).eq_ignore_ascii_case(wanted));
    let found = match version {
        Some(version) => named.rfind(|engine| stands_for(version, engine)),
        None => named.find(|engine| !engine.profile().needs_version),
    };
    let found = found.ok_or_else(|| {
        let version = version.map(|it| format!(" with EngineVersion {}", abbreviate(it, 40)));
        let choices: Vec<_> = all.iter().map(|it| format!("{} {}", name(it), it.version)).collect();
        Error::combination(format!(
            "Engine {}{} is not available; the hosts have {}",
            abbreviate(wanted, 40),
            version.unwrap_or_default(),
            if choices.is_empty() { "no running agent".into() } else { choices.join(", ") },
        ))
    })?;
    check_minor(control, found, version.unwrap_or_default()).map(|()| found.clone())
}

/// The same for `Engine` and `EngineVersion`.
pub(crate) fn choose(control: &Client, params: &Params) -> Result<EngineVersion> {
    find(control, params.required("Engine")?, params.text("EngineVersion"))
}

/// The installed engine of a parameter group family.
pub(crate) fn of_family(control: &Client, given: &str) -> Result<EngineVersion> {
    let all = installed(control)?;
    all.iter().rfind(|engine| has_family(engine, given)).cloned().ok_or_else(|| {
        let families: Vec<String> = all.iter().map(family).collect();
        Error::value(format!("DBParameterGroupFamily must be one of {}", families.join(", ")))
    })
}

pub(crate) fn has_family(engine: &EngineVersion, given: &str) -> bool {
    let mut versions = engine.profile().aurora_versions.iter().chain(&[""]);
    versions.any(|version| family_for(engine, version).eq_ignore_ascii_case(given))
}

/// Checks that `Engine` and `EngineVersion`, where given, are those of an existing resource.
pub(crate) fn check_same(params: &Params, engine: &EngineVersion) -> Result<()> {
    let refuse = |parameter: &str, own: &str| {
        Error::combination(format!("{parameter} must be {own}; this action cannot change it"))
    };
    require(
        params.text("Engine").is_none_or(|given| given.eq_ignore_ascii_case(&name(engine))),
        || refuse("Engine", &name(engine)),
    )?;
    require(params.text("EngineVersion").is_none_or(|given| stands_for(given, engine)), || {
        refuse("EngineVersion", &engine.version)
    })
}
