//! A global database's status, and what a failover could lose. Field names are a contract with scripts.

use backup::Time;
use registry::{GlobalView, KeptVolume, RegionState, RegionStatus};
use serde::Serialize;

/// A global database.
#[derive(Debug, Serialize)]
#[non_exhaustive]
pub struct Report {
    /// Its name.
    pub name: String,
    /// Its id.
    pub id: String,
    /// The primary region.
    pub primary: String,
    /// Rises with every change of the primary.
    pub term: u64,
    /// Commits wait while no secondary's RPO is within this.
    pub rpo_limit_ms: Option<u64>,
    /// Its regions.
    pub regions: Vec<Region>,
}

/// One region.
#[derive(Debug, Serialize)]
#[non_exhaustive]
pub struct Region {
    /// Its name.
    pub name: String,
    /// `primary` or `secondary`.
    pub role: &'static str,
    /// A [`RegionState`], or `unreachable`, `diverged` or `disconnected`.
    pub state: &'static str,
    /// Whether it answers.
    pub reachable: bool,
    /// Its control plane.
    pub control: Option<String>,
    /// Its volume.
    pub volume: Option<String>,
    /// The term that it knows.
    pub term: u64,
    /// How far its log is durable.
    pub durable_lsn: Option<String>,
    /// How long log takes to become durable there.
    pub lag_ms: Option<u64>,
    /// How much log it lacks.
    pub lag_bytes: Option<u64>,
    /// A failover to it loses no commit older than this.
    pub rpo_ms: Option<u64>,
    /// The same as a moment.
    pub safe_before: Option<String>,
    /// How much of its first copy it has.
    pub seeded_bytes: Option<u64>,
    /// Its writer.
    pub writer: Option<Writer>,
    /// Its number of replicas.
    pub replicas: u32,
    /// The storage node that replicates for it.
    pub node: Option<String>,
    /// Whether it encrypts at rest; `None` if it has not said.
    pub encrypted: Option<bool>,
    /// Volumes with commits that a failover has left behind.
    pub unreplicated: Vec<Unreplicated>,
    /// What keeps it from making progress.
    pub problem: Option<String>,
}

/// A region's writer.
#[derive(Debug, Serialize)]
#[non_exhaustive]
pub struct Writer {
    /// The instance.
    pub name: String,
    /// Where it listens.
    pub endpoint: String,
    /// Whether it takes writes.
    pub ready: bool,
}

/// Log that did not reach the new primary.
#[derive(Debug, Serialize)]
#[non_exhaustive]
pub struct Unreplicated {
    /// The volume that keeps it.
    pub volume: String,
    /// Where it begins.
    pub after_lsn: String,
    /// Where it ends.
    pub end_lsn: String,
}

impl Report {
    /// From one region's view.
    #[must_use]
    pub fn new(view: &GlobalView) -> Report {
        Report {
            name: view.config.name.clone(),
            id: view.config.id.clone(),
            primary: view.config.primary().to_owned(),
            term: view.config.term(),
            rpo_limit_ms: view.config.rpo_limit_ms,
            regions: view.regions.iter().map(|region| describe(view, region)).collect(),
        }
    }
}

fn describe(view: &GlobalView, region: &RegionStatus) -> Region {
    let unreplicated = |kept: &KeptVolume| {
        let after_lsn = kept.unreplicated_after?.to_string();
        Some(Unreplicated { volume: kept.name.clone(), after_lsn, end_lsn: kept.end.to_string() })
    };
    let (rpo_ms, safe_before) = recovery_point(view, region);
    let member = view.config.region(&region.name);
    let writer = region.writer.as_ref().filter(|_| region.is_reachable());
    Region {
        name: region.name.clone(),
        role: if view.config.primary() == region.name { "primary" } else { "secondary" },
        state: state(region),
        reachable: region.is_reachable(),
        control: member.map(|member| member.control.clone()),
        volume: member.map(|member| member.volume.clone()),
        term: region.term,
        durable_lsn: region.position.map(|position| position.to_string()),
        lag_ms: region.lag_ms,
        lag_bytes: region.lag_bytes,
        rpo_ms,
        safe_before: safe_before.map(|time| time.to_string()),
        seeded_bytes: region.seeded_bytes,
        writer: writer.map(|writer| Writer {
            name: writer.name.clone(),
            endpoint: writer.endpoint.clone(),
            ready: writer.ready,
        }),
        replicas: region.replicas,
        node: region.node.clone(),
        encrypted: region.encrypted,
        unreplicated: region.kept.iter().filter_map(unreplicated).collect(),
        problem: problem(view, region),
    }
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
             `sixfold global failover --to REGION --allow-data-loss --name {}`",
            view.config.name
        )),
        RegionState::Waiting if region.name != primary => {
            Some(format!("it has restarted, and rejoins when it hears of term {term}"))
        }
        _ => region.problem.clone(),
    }
}

/// Milliseconds, for people.
#[must_use]
pub fn format_ms(ms: u64) -> String {
    match ms {
        0..1_000 => format!("{ms} ms"),
        1_000..120_000 => format!("{:.1} s", ms.div_ceil(100) as f64 / 10.0),
        _ => format!("{} min", ms.div_ceil(60_000)),
    }
}

/// What a failover to the region whose view this is could lose.
#[must_use]
pub fn loss(view: &GlobalView) -> Vec<String> {
    let (to, primary) = (&view.region, view.config.primary());
    let Some(own) = view.status(to) else { return Vec::new() };
    let mut lines = vec![match recovery_point(view, own) {
        _ if primary == to => format!(
            "{to} keeps all its commits; if another region has taken over meanwhile, one side's commits are set aside"
        ),
        (Some(ms), Some(time)) => format!(
            "{to} has every commit acknowledged before {time}; at most the last {} can be lost",
            format_ms(ms)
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
                "{name} was up a moment ago; if it still is, `sixfold global switchover --to {to} --name {}` loses no commit", view.config.name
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
