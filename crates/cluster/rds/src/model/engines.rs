//! Engines by the names that RDS gives them. Which ones exist is what the hosts have installed.

use input::abbreviate;
use registry::{Client, EngineVersion};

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

/// The installed engine that `Engine` and `EngineVersion` ask for.
pub(crate) fn choose(control: &Client, params: &Params) -> Result<EngineVersion> {
    let (wanted, version) = (params.required("Engine")?, params.text("EngineVersion"));
    let all = installed(control)?;
    let fits = |engine: &&EngineVersion| {
        name(engine).eq_ignore_ascii_case(wanted) && version.is_none_or(|it| it == engine.version)
    };
    all.iter().find(fits).cloned().ok_or_else(|| {
        let version = version.map(|it| format!(" with EngineVersion {}", abbreviate(it, 40)));
        let choices: Vec<_> = all.iter().map(|it| format!("{} {}", name(it), it.version)).collect();
        Error::combination(format!(
            "Engine {}{} is not available; the hosts have {}. Give only the major version, since each host runs the minor release that it has installed",
            abbreviate(wanted, 40),
            version.unwrap_or_default(),
            if choices.is_empty() { "no running agent".into() } else { choices.join(", ") },
        ))
    })
}

/// Checks that `Engine` and `EngineVersion`, where given, are those of an existing resource.
pub(crate) fn check_same(params: &Params, engine: &EngineVersion) -> Result<()> {
    for (parameter, own) in [("Engine", name(engine)), ("EngineVersion", engine.version.clone())] {
        require(
            params.text(parameter).is_none_or(|given| given.eq_ignore_ascii_case(&own)),
            || {
                Error::combination(format!(
                    "{parameter} must be {own}; this action cannot change it"
                ))
            },
        )?;
    }
    Ok(())
}
