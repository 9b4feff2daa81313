//! The engine of a development cluster, and its port.

use anyhow::ensure;

use super::args::UpArgs;
use super::layout::Saved;
use admin::engines::EngineRef;

/// The engine that was given, else that of the last run; it cannot change.
pub(super) fn choose(args: &UpArgs, before: Option<&Saved>) -> anyhow::Result<EngineRef> {
    let Some(before) = before else { return Ok(args.engine.unwrap_or_default()) };
    let name = before.engine.profile().title;
    ensure!(
        args.engine.is_none_or(|given| given == before.engine),
        "this directory holds a {name} cluster; omit --engine, or choose another --dir"
    );
    Ok(before.engine)
}

/// The port that was given, else the engine's usual one for a new cluster.
pub(super) fn port(args: &UpArgs, engine: EngineRef, is_new: bool) -> Option<u16> {
    args.port.or(is_new.then_some(engine.profile().port))
}
