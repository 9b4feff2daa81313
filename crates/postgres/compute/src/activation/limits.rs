//! The settings that keep workers from starting in an active volume too. Pure.

use crate::server::conf::unquoted;
use crate::server::effective::{Entry, Origin};
use crate::server::settings::value_of;

/// Each with the least value at which a worker can start. Supervision and the launcher of subscriptions take a worker
/// process each. With one of these at 0, 0.2.0 paused a copy, and an export does.
const WORKER_LIMITS: [(&str, u32); 2] =
    [("max_logical_replication_workers", 1), ("max_worker_processes", 3)];

/// Names a limit that leaves no worker, and how to raise it. `altered` takes the place of the entries from `ALTER SYSTEM`.
pub(crate) fn zero_limit(entries: &[Entry], altered: &str) -> Option<String> {
    WORKER_LIMITS.into_iter().find_map(|(name, least)| {
        let (value, remedy) = if let Some(value) = value_of(&[altered], name) {
            (value, format!("run ALTER SYSTEM RESET {name}"))
        } else {
            let entry = entries.iter().rfind(|entry| {
                entry.name == name
                    && entry.left_out.is_none()
                    && entry.origin != Origin::AlterSystem
            })?;
            (entry.value.as_str(), format!("raise it with --set (its origin: {})", entry.origin))
        };
        let limit: u32 = unquoted(value).trim().parse().ok()?;
        (limit < least).then(|| {
            format!(
                "workers cannot start while {name} is {limit}; {remedy}, then restart the instances"
            )
        })
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_value_that_counts_is_judged_wherever_it_comes_from() {
        for (name, least) in WORKER_LIMITS {
            assert!(zero_limit(&[], &format!("{name} = {}", least - 1)).is_some());
            assert_eq!(zero_limit(&[], &format!("{name} = {least}")), None);
            let entry = |value: &str, origin| Entry {
                name: name.to_owned(),
                value: value.to_owned(),
                origin,
                left_out: None,
            };
            for origin in [Origin::Parameter, Origin::Import, Origin::Inherited("shop".into())] {
                let entries = [entry("8", Origin::Default), entry("0", origin.clone())];
                let said = zero_limit(&entries, "").expect("it is 0");
                assert!(said.contains(&format!("--set (its origin: {origin})")), "{said}");
                assert_eq!(zero_limit(&entries, &format!("{name} = '4'")), None);
            }
            let raised = [entry("0", Origin::Import), entry("4", Origin::Parameter)];
            assert_eq!(zero_limit(&raised, ""), None);
            let said = zero_limit(&raised, &format!("{name} = '0'")).expect("it is 0");
            assert!(said.contains("ALTER SYSTEM RESET"), "{said}");
            assert_eq!(zero_limit(&[entry("0", Origin::AlterSystem)], ""), None, "it is ignored");
        }
    }
}
