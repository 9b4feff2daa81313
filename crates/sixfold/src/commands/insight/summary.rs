//! What the command shows of an instance's report. The serialized field names are a contract with scripts.

use std::collections::BTreeMap;

use backup::Time;
use serde::de::IgnoredAny;
use serde::{Deserialize, Serialize, Serializer};

/// The average number of sessions in each wait.
type Load = BTreeMap<String, f64>;

/// An instance's answer.
#[derive(Deserialize)]
struct Report {
    points: Vec<Point>,
    load: Load,
    statements: Vec<ReportedStatement>,
    /// The locks of the latest sample.
    blocked: Vec<Lock>,
    /// The longest of the period, which may include those.
    locks: Vec<Lock>,
}

#[derive(Deserialize)]
struct Point {
    time: i64,
    /// `None` if there were no samples.
    load: Option<IgnoredAny>,
}

#[derive(Deserialize)]
struct ReportedStatement {
    id: String,
    text: Option<String>,
    load: Load,
    longest_seconds: f64,
}

#[derive(Serialize)]
pub(super) struct Summary {
    /// The start of the period's first step that has samples.
    pub sampled_since: Option<String>,
    /// Those with the most load come first, in both lists.
    pub statements: Vec<Statement>,
    pub waits: Vec<Wait>,
    /// Those that still block come first, and then the longest.
    pub locks: Vec<Lock>,
}

#[derive(Serialize)]
pub(super) struct Statement {
    pub id: String,
    /// `None` if the caller may not see it.
    pub text: Option<String>,
    pub load: f64,
    pub main_wait: Option<String>,
    pub longest_seconds: f64,
}

#[derive(Serialize)]
pub(super) struct Wait {
    pub name: String,
    pub load: f64,
}

#[derive(Deserialize, Serialize)]
pub(super) struct Lock {
    #[serde(default)]
    pub is_current: bool,
    /// When it was last seen, in seconds since 1970.
    #[serde(serialize_with = "serialize_moment")]
    pub time: i64,
    /// How long the waiting statement had run by then.
    pub seconds: f64,
    pub wait: String,
    pub waiter: Session,
    /// `None` if that is no session, or the engine does not tell.
    pub holder: Option<Session>,
}

#[derive(Deserialize, Serialize)]
pub(super) struct Session {
    pub id: u64,
    pub client: String,
    pub is_idle: bool,
    /// Its latest statement; `None` if the caller may not see it.
    pub text: Option<String>,
}

impl Summary {
    pub fn of(report: serde_json::Value) -> serde_json::Result<Summary> {
        let report: Report = serde_json::from_value(report)?;
        let first = report.points.iter().find(|point| point.load.is_some());
        Ok(Summary {
            sampled_since: first.map(|point| moment(point.time)),
            statements: report.statements.into_iter().map(Statement::from).collect(),
            waits: heaviest_first(report.load),
            locks: merge(report.blocked, report.locks),
        })
    }
}

impl From<ReportedStatement> for Statement {
    fn from(ReportedStatement { id, text, load, longest_seconds }: ReportedStatement) -> Statement {
        let total = load.values().sum();
        let main_wait = heaviest_first(load).into_iter().next().map(|wait| wait.name);
        Statement { id, text, load: total, main_wait, longest_seconds }
    }
}

fn heaviest_first(load: Load) -> Vec<Wait> {
    let mut waits = Vec::from_iter(load.into_iter().map(|(name, load)| Wait { name, load }));
    waits.sort_by(|left, right| right.load.total_cmp(&left.load));
    waits
}

/// The current locks, and then the earlier ones that lasted at least a second.
fn merge(mut current: Vec<Lock>, mut earlier: Vec<Lock>) -> Vec<Lock> {
    let sessions = |lock: &Lock| (lock.waiter.id, lock.holder.as_ref().map(|holder| holder.id));
    earlier.retain(|lock| {
        lock.seconds >= 1.0 && current.iter().all(|now| sessions(now) != sessions(lock))
    });
    current.sort_by(|left, right| right.seconds.total_cmp(&left.seconds));
    current.into_iter().map(|lock| Lock { is_current: true, ..lock }).chain(earlier).collect()
}

/// Seconds since 1970 in the form of RFC 3339.
pub(super) fn moment(seconds: i64) -> String {
    Time(seconds.saturating_mul(1_000_000)).to_string().replace(".000000Z", "Z")
}

fn serialize_moment<S: Serializer>(seconds: &i64, serializer: S) -> Result<S::Ok, S::Error> {
    serializer.serialize_str(&moment(*seconds))
}
