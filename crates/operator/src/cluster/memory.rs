//! Refuses parameters that cannot fit the container's memory. The kernel would kill the server once its buffers fill, and then
//! each replica that takes over. Pure.

use input::size;
use registry::sizes::Size;
use registry::{EngineVersion, Parameters};

use super::spec::Spec;
use crate::api::{Condition, invalid};

/// For the daemon, the server's own processes and a few sessions.
const OVERHEAD_BYTES: u64 = 192 << 20;
/// What a MySQL server takes beyond that, mostly for its performance schema and its log buffer.
const MYSQL_SERVER_BYTES: u64 = 384 << 20;

fn overhead_bytes(spec: &Spec, engine: &EngineVersion) -> u64 {
    if !engine.profile().needs_version {
        return OVERHEAD_BYTES;
    }
    // A replica runs two servers while it moves.
    let servers = if spec.instances > 1 { 2 } else { 1 };
    OVERHEAD_BYTES + servers * MYSQL_SERVER_BYTES
}

pub fn check(spec: &Spec, engine: &EngineVersion) -> Result<(), Condition> {
    let Some(limit) = spec.memory_limit()? else { return Ok(()) };
    let size = spec.size()?;
    let defaults = engine.profile().class_defaults.iter().filter(|_| size.is_some());
    let mut common = Parameters::from_iter(
        defaults.map(|(name, formula)| (name.to_string(), formula.to_string())),
    );
    common.extend(spec.parameters()?);
    let overhead = overhead_bytes(spec, engine);
    if overhead > limit {
        let why = format!("{engine} needs {} beside its buffer pool", size::format(overhead));
        return Err(invalid("resources.limits.memory", why));
    }
    let fit = |all: &Parameters| fits(all, engine, size.unwrap_or(Size::SMALLEST), overhead, limit);
    fit(&common).map_err(|why| invalid("parameters", why))?;
    for (number, own) in spec.instance_parameters()? {
        fit(&common.clone().into_iter().chain(own).collect())
            .map_err(|why| invalid(&format!("instanceParameters.{number}"), why))?;
    }
    Ok(())
}

fn fits(
    all: &Parameters,
    engine: &EngineVersion,
    class: Size,
    overhead: u64,
    limit: u64,
) -> Result<(), String> {
    // The server's own check explains a value that is no size.
    let need = |&(name, unit): &(&'static str, u64)| {
        let value = class.resolve(all.get(name)?, engine.default_port()).ok()?;
        let value = value.trim_matches(['\'', ' ']);
        let bytes = value
            .parse()
            .map(|count: f64| (count * unit as f64) as u64)
            .or_else(|_| size::parse(value));
        Some((name, bytes.ok()?))
    };
    let shared = Vec::from_iter(engine.profile().shared_memory.iter().filter_map(need));
    // A statement seldom takes all that it may, so only a value above the whole limit is refused.
    let mut statements = engine.profile().statement_memory.iter().filter_map(need);
    let total = shared.iter().fold(overhead, |sum, (_, bytes)| sum.saturating_add(*bytes));
    let shown = |(name, bytes): &(&str, u64)| format!("{name} ({})", size::format(*bytes));
    let excess = if total > limit {
        Some(format!(
            "{} and the processes themselves ({})",
            Vec::from_iter(shared.iter().map(shown)).join(", "),
            size::format(overhead)
        ))
    } else {
        statements.find(|(_, bytes)| *bytes > limit).as_ref().map(shown)
    };
    excess.map_or(Ok(()), |what| Err(format!("{what} cannot fit the memory limit of {}; lower that, or raise spec.resources.limits.memory", size::format(limit))))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn every_spelling_of_too_much_is_refused() {
        for (engine, name, fitting, excessive) in [
            ("postgresql", "shared_buffers", "768MB", "1500MB"),
            ("postgresql", "shared_buffers", "65536", "131072"),
            ("postgresql", "shared_buffers", "'0.5 GB'", "{DBInstanceClassMemory/8192}"),
            ("postgresql", "wal_buffers", "-1", "400MB"),
            ("postgresql", "max_connections", "500", "20000"),
            ("postgresql", "work_mem", "1GB", "2GB"),
            ("mysql", "innodb_buffer_pool_size", "600M", "1G"),
        ] {
            let outcome = |value| {
                let spec = json!({ "resources": { "limits": { "memory": "1Gi" } }, "instanceParameters": { "2": { name: value } } });
                check(&Spec::parse(spec).unwrap(), &EngineVersion::new(engine, ""))
            };
            assert_eq!(outcome(fitting), Ok(()));
            assert!(
                outcome(excessive).is_err_and(|refusal| refusal.message.contains(name)),
                "{name} = {excessive}"
            );
        }
    }
}
