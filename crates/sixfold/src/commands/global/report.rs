//! What `sixfold global` prints. The names of JSON fields are a contract with scripts.

use backup::Time;
use registry::{GlobalView, KeptVolume, RegionState, RegionStatus};
use serde_json::{Value, json};

use crate::output::{row, table};

/// Milliseconds, for people.
pub(super) fn duration(ms: u64) -> String {
    match ms {
        0..1_000 => format!("{ms} ms"),
        1_000..120_000 => format!("{:.1} s", ms.div_ceil(100) as f64 / 10.0),
        _ => format!("{} min", ms.div_ceil(60_000)),
    }
}

fn role(view: &GlobalView, region: &RegionStatus) -> &'static str {
    if view.config.primary() == region.name { "primary" } else { "secondary" }
}

fn state(region: &RegionStatus) -> &'static str {
    match region.state {
        _ if !region.is_reachable() => "unreachable",
        _ if region.conflict => "diverged",
        RegionState::Secondary if !region.connected => "disconnected",
        state => state.as_str(),
    }
}

/// The recovery point of a region that follows the current term. Another term's says nothing about this one's commits.
fn recovery_point(view: &GlobalView, region: &RegionStatus) -> (Option<u64>, Option<Time>) {
    let follows = region.term_id == view.config.term_id() && view.config.primary() != region.name;
    (region.rpo_ms.filter(|_| follows), region.safe_before_us.filter(|_| follows).map(Time))
}

/// What keeps a region from making progress. It may not know yet what the others do.
fn problem(view: &GlobalView, region: &RegionStatus) -> Option<String> {
    let (primary, term) = (view.config.primary(), view.config.term());
    match region.state {
        _ if !region.is_reachable() => region.problem.clone(),
        _ if region.conflict => Some(format!(
            "it follows another failover than {primary}; choose the region to keep with \
             `sixfold global failover --to REGION --allow-data-loss`"
        )),
        RegionState::Waiting if region.name != primary => {
            Some(format!("it has restarted, and rejoins when it hears of term {term}"))
        }
        _ => region.problem.clone(),
    }
}

pub(super) fn json(view: &GlobalView) -> Value {
    let kept = |kept: &KeptVolume| {
        let after = kept.unreplicated_after?.to_string();
        Some(json!({ "volume": kept.name, "after_lsn": after, "end_lsn": kept.end.to_string() }))
    };
    let region = |region: &RegionStatus| {
        let (member, (rpo_ms, safe_before)) =
            (view.config.region(&region.name), recovery_point(view, region));
        let writer = region.writer.as_ref().filter(|_| region.is_reachable());
        json!({
            "name": region.name,
            "role": role(view, region),
            "state": state(region),
            "reachable": region.is_reachable(),
            "control": member.map(|member| &member.control),
            "volume": member.map(|member| &member.volume),
            "term": region.term,
            "durable_lsn": region.position.map(|position| position.to_string()),
            "lag_ms": region.lag_ms,
            "lag_bytes": region.lag_bytes,
            "rpo_ms": rpo_ms,
            "safe_before": safe_before.map(|time| time.to_string()),
            "seeded_bytes": region.seeded_bytes,
            "writer": writer.map(|of| json!({ "name": of.name, "endpoint": of.endpoint, "ready": of.ready })),
            "replicas": region.replicas,
            "node": region.node,
            "unreplicated": region.kept.iter().filter_map(kept).collect::<Vec<_>>(),
            "problem": problem(view, region),
        })
    };
    json!({
        "name": view.config.name,
        "id": view.config.id,
        "primary": view.config.primary(),
        "term": view.config.term(),
        "rpo_limit_ms": view.config.rpo_limit_ms,
        "regions": view.regions.iter().map(region).collect::<Vec<_>>(),
    })
}

pub(super) fn text(view: &GlobalView) -> String {
    let config = &view.config;
    let limit = config.rpo_limit_ms.map_or_else(|| "off".to_owned(), duration);
    let (name, primary, term) = (&config.name, config.primary(), config.term());
    let mut out =
        format!("global database {name}: primary {primary}, term {term}, RPO limit {limit}\n");
    let mut rows =
        vec![row(["region", "role", "state", "durable", "lag", "rpo", "writer", "replicas"])];
    let mut notes = String::new();
    for region in &view.regions {
        let or_dash = |text: Option<String>| text.unwrap_or_else(|| "-".to_owned());
        let writer = region.writer.as_ref().filter(|of| of.ready && region.is_reachable());
        rows.push(row([
            &region.name,
            role(view, region),
            state(region),
            &or_dash(region.position.map(|position| position.to_string())),
            &or_dash(region.lag_ms.map(duration)),
            &or_dash(recovery_point(view, region).0.map(duration)),
            &or_dash(writer.map(|writer| writer.name.clone())),
            &region.replicas.to_string(),
        ]));
        let copied = region.seeded_bytes.map(|bytes| format!("{} MB copied so far", bytes >> 20));
        let kept = region.kept.iter().filter_map(
            |KeptVolume { name, unreplicated_after, end, .. }| {
                let after = (*unreplicated_after)?;
                Some(format!("volume {name} has its unreplicated log, from {after} to {end}"))
            },
        );
        for note in copied.into_iter().chain(problem(view, region)).chain(kept) {
            notes += &format!("{}: {note}\n", region.name);
        }
    }
    table(&mut out, &rows);
    format!("{out}\n{notes}")
}

/// One line about a region's own part in its global database.
pub(crate) fn summary(view: &GlobalView) -> Option<String> {
    let own = view.status(&view.region)?;
    let rpo = recovery_point(view, own).0.map(|ms| format!(", RPO {}", duration(ms)));
    let (region, name, rpo) = (&own.name, &view.config.name, rpo.unwrap_or_default());
    Some(format!(
        "region {region} of global database {name}: {}{rpo}; see `sixfold global status`",
        state(own)
    ))
}

/// What a failover to the region whose view this is could lose.
pub(super) fn loss(view: &GlobalView) -> Vec<String> {
    let (to, primary) = (&view.region, view.config.primary());
    let Some(own) = view.status(to) else { return Vec::new() };
    let mut lines = vec![match recovery_point(view, own) {
        _ if primary == to => format!(
            "{to} keeps all its commits; if another region has taken over meanwhile, one side's commits are set aside"
        ),
        (Some(ms), Some(time)) => format!(
            "{to} has every commit acknowledged before {time}; at most the last {} can be lost",
            duration(ms)
        ),
        (None, Some(time)) => {
            format!("{to} has every commit acknowledged before {time}; later ones can be lost")
        }
        (_, None) => {
            format!("{to} has not confirmed any commit of this term; all of them can be lost")
        }
    }];
    for other in view.regions.iter().filter(|other| other.name != *to && other.is_reachable()) {
        let name = &other.name;
        if other.conflict {
            lines.push(format!("{name} has diverged; its commits since then will be set aside"));
        } else if other.name == primary && other.state == RegionState::Primary && own.connected {
            lines.push(format!(
                "{name} was up a moment ago; if it still is, `sixfold global switchover --to {to}` loses nothing"
            ));
        } else if other.state == RegionState::Secondary
            && other.position > own.position
            && primary != to
        {
            lines.push(format!(
                "{name} has more of the log than {to}, so a failover to it would lose less"
            ));
        }
    }
    lines
}
