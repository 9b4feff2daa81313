//! Checks that no database server is newer than the releases that this Sixfold was tested with.

use std::collections::{BTreeMap, BTreeSet};

use crate::doctor::facts::Facts;
use crate::doctor::finding::{Findings, Level};

/// A release's series and its last number: `15` and 18.
fn split(release: &str) -> Option<(&str, u32)> {
    let (series, last) = release.rsplit_once('.')?;
    Some((series, last.parse().ok()?))
}

/// Warns of each such release. Returns the checked ones, to follow the check's verdict.
pub(super) fn unchecked(facts: &Facts, findings: &mut Findings) -> String {
    let mut summary = String::new();
    for engine in admin::engines::all() {
        let (profile, checked) = (engine.profile(), engine.checked_releases());
        if checked.is_empty() {
            continue;
        }
        let mut hosts: BTreeMap<&str, BTreeSet<&str>> = BTreeMap::new();
        for (host, release) in installed(facts, profile.name) {
            hosts.entry(release).or_default().insert(host);
        }
        let (server, listed) = (profile.server, checked.join(", "));
        for (release, hosts) in hosts.into_iter().filter(|(release, _)| is_newer(release, &checked))
        {
            let hosts = Vec::from_iter(hosts).join(", ");
            findings.problem(
                Level::Warning,
                format!("{server} {release} ({hosts}) is newer than any release that this Sixfold was checked with: {listed}"),
                "update Sixfold, and until then try a failover and a restore on a clone; do not go back to a server without its security fixes",
            );
        }
        summary += &format!("; checked with {server} {listed}");
    }
    summary
}

fn is_newer(release: &str, checked: &[String]) -> bool {
    split(release).is_some_and(|(series, last)| {
        let known = checked.iter().filter_map(|known| split(known));
        known.filter(|(other, _)| *other == series).all(|(_, known)| known < last)
    })
}

/// Each host's releases of this engine. A host service's answer is fresher than its agent's report.
fn installed<'a>(facts: &'a Facts, engine: &str) -> Vec<(&'a str, &'a str)> {
    let mut found = Vec::new();
    for (host, answers) in facts.answers() {
        let own = answers.servers.iter().filter(|(server, _)| server.starts_with(engine));
        found.extend(own.map(|(_, release)| (host, release.as_str())));
    }
    for (host, engines) in &facts.releases {
        if facts.answers().all(|(answered, _)| answered != host) {
            let own = engines.get(engine).into_iter().flatten();
            found.extend(own.map(|release| (host.as_str(), release.as_str())));
        }
    }
    found
}
