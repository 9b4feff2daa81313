//! The releases' JSON fields and states, HTTP routes and metrics are still there.
//!
//! One tour of a local cluster turns what it sees into lines. The lines of 0.1.0 are in
//! `tests/released/outputs.txt`, those of later releases beside their archives; the current build may add to them.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use serde_json::Value;

use super::dev::Dev;
use super::{Build, Cluster as _, http, list, released_file, scratch};

/// Fields whose values are words that programs compare.
const WORDS: [&str; 5] = ["state", "role", "duty", "outcome", "code"];
const GETS: [&str; 6] = [
    "/status",
    "/topology",
    "/volumes",
    "/volumes/{id}",
    "/volumes/{id}/endpoints",
    "/volumes/{id}/use",
];
/// Routes that only Sixfold's own processes call; `rolling` tests their bodies.
const POSTS: [&str; 9] = [
    "/instances",
    "/nodes",
    "/volumes/{id}/groups",
    "/volumes/{id}/open",
    "/volumes/{id}/ready",
    "/volumes/{id}/replicas",
    "/volumes/{id}/rescue",
    "/volumes/{id}/switch",
    "/volumes/{id}/timeline",
];
/// Some fields are filled by a later heartbeat: how long they are waited for.
const SETTLE: Duration = Duration::from_secs(60);
/// How long a release is watched, when there are no lines to wait for yet.
const WATCH: Duration = Duration::from_secs(5);

pub type Lines = BTreeSet<String>;

/// Adds a line for each field of a value.
pub fn note(seen: &mut Lines, source: &str, path: &str, value: &Value) {
    let kind = match value {
        Value::Null => None,
        Value::Bool(_) => Some("boolean".to_owned()),
        Value::Number(_) => Some("number".to_owned()),
        Value::String(_) if path.rsplit('.').next().is_some_and(|key| WORDS.contains(&key)) => {
            Some(value.to_string())
        }
        Value::String(_) => Some("string".to_owned()),
        Value::Array(items) => {
            items.iter().for_each(|item| note(seen, source, &format!("{path}[]"), item));
            Some("array".to_owned())
        }
        Value::Object(fields) => {
            for (key, field) in fields {
                note(seen, source, &format!("{path}.{key}"), field);
            }
            return;
        }
    };
    seen.insert(format!("{source} | {path} {}", kind.as_deref().unwrap_or("null")));
}

/// Adds a line for each metric of a process.
pub fn note_metrics(seen: &mut Lines, source: &str, metrics: &str) {
    let types = metrics.lines().filter_map(|line| line.strip_prefix("# TYPE "));
    seen.extend(types.map(|metric| format!("metrics of {source} | {metric}")));
}

pub struct Tour<'a> {
    pub dev: &'a Dev,
    control: String,
    pub seen: Lines,
}

impl<'a> Tour<'a> {
    pub fn new(dev: &'a Dev) -> Result<Tour<'a>> {
        Ok(Tour { dev, control: dev.address("addresses", "control")?, seen: Lines::new() })
    }

    /// Repeats `look` until the expected lines of its sources have been seen, or for [`SETTLE`].
    pub fn settle(
        &mut self,
        expected: &Lines,
        look: impl Fn(&mut Self) -> Result<()>,
    ) -> Result<()> {
        let source = |line: &str| line.split(" | ").next().unwrap_or_default().to_owned();
        let (before, started) = (std::mem::take(&mut self.seen), Instant::now());
        while started.elapsed() < if expected.is_empty() { WATCH } else { SETTLE } {
            look(self)?;
            let sources: Lines = self.seen.iter().map(|line| source(line)).collect();
            let details = expected.iter().filter(|line| line.contains(" | "));
            let mut due = details.filter(|line| sources.contains(&source(line)));
            if !expected.is_empty() && due.all(|line| is_seen(&self.seen, line)) {
                break;
            }
            std::thread::sleep(Duration::from_millis(200));
        }
        self.seen.extend(before);
        Ok(())
    }

    pub fn run(&mut self, arguments: &str) -> Result<()> {
        self.run_as(arguments, arguments)
    }

    /// The same for a command whose arguments differ from run to run.
    pub fn run_as(&mut self, source: &str, arguments: &str) -> Result<()> {
        let output = self.dev.json(arguments)?;
        note(&mut self.seen, source, "", &output);
        Ok(())
    }

    /// Asks the control plane.
    pub fn get(&mut self, path: &str, id: &str) -> Result<()> {
        self.request(&self.control.clone(), &format!("GET {path}"), id, "").map(drop)
    }

    fn address(&self, process: &str) -> String {
        self.dev.http_address(process).unwrap_or_else(|_| self.control.clone())
    }

    pub fn metrics(&mut self, process: &str) -> Result<()> {
        self.metrics_as(process, process)
    }

    pub fn metrics_as(&mut self, source: &str, process: &str) -> Result<()> {
        let (_, metrics) = http(&self.address(process), "GET", "/metrics", "")?;
        note_metrics(&mut self.seen, source, &metrics);
        Ok(())
    }

    pub fn request(&mut self, address: &str, route: &str, id: &str, body: &str) -> Result<Value> {
        let (method, path) = route.split_once(' ').context("a method and a path")?;
        let (status, text) = http(address, method, &path.replace("{id}", id), body)?;
        let (source, reply) = (format!("{route} {status}"), serde_json::from_str(&text).ok());
        self.seen.insert(source.clone());
        reply.iter().for_each(|reply| note(&mut self.seen, &source, "", reply));
        Ok(reply.unwrap_or_default())
    }

    /// What changes nothing, of a healthy cluster.
    fn look(&mut self) -> Result<()> {
        for command in ["status", "node list", "volume list", "volume show main", "replica list"] {
            self.run(command)?;
        }
        let status = self.dev.json("status")?;
        let id = status["volume"]["id"].as_str().context("the volume's id")?;
        GETS.into_iter().try_for_each(|path| self.get(path, id))?;
        for process in ["control", "a1", "writer", "replica-1", "router"] {
            let (health, _) = http(&self.address(process), "GET", "/healthz", "")?;
            self.seen.insert(format!("GET /healthz {health} | {process}"));
            self.metrics(process)?;
        }
        self.dev.sixfold("dev kill replica-1 --signal TERM")?;
        self.get("/status", id)?;
        self.dev.sixfold("dev start replica-1")?;
        self.dev.wait_for_instance("replica-1", "replica").map(drop)
    }

    /// Operators' commands and requests that change something.
    fn administer(&mut self) -> Result<()> {
        for command in [
            "volume create tour --limit 64MB",
            "volume limit tour 128MB",
            "volume delete tour",
            "node drain a1 --cancel",
            "segment verify --node a1",
        ] {
            self.run(command)?;
        }
        // It exits with 1 if autovacuum kept it from comparing a page.
        let verified = self.dev.wait_for("verify-volume", "the volume is verified", |_| true)?;
        note(&mut self.seen, "verify-volume", "", &verified);
        let (control, node) = (self.control.clone(), self.dev.http_address("a1")?);
        let volume = r#"{"name": "by-http", "group_bytes": 8388608, "limit_bytes": 67108864}"#;
        let created = self.request(&control, "POST /volumes", "", volume)?;
        let id = created["id"].as_str().with_context(|| format!("no id in {created}"))?;
        for path in POSTS {
            self.request(&control, &format!("POST {path}"), id, "[")?;
        }
        self.request(&control, "POST /nodes/{id}/duty", "a1", r#"{"duty": "serving"}"#)?;
        self.request(&control, "POST /volumes/{id}/limit", id, r#"{"limit_bytes": 134217728}"#)?;
        self.request(&control, "POST /volumes/{id}/delete", id, r#"{"force": true}"#)?;
        self.request(&control, "GET /volumes/{id}", id, "")?;
        self.request(&node, "GET /check", "", "")?;
        self.request(&node, "POST /check", "", "[")?;
        self.run("failover")
    }

    /// The states of things that are down: each is waited for by its released name.
    fn disturb(&self) -> Result<()> {
        let has = |of: &Value, key: &str, state: &str| {
            list(of).iter().any(|one| one[key] == "c2" && one["state"] == state)
        };
        self.dev.sixfold("dev kill c2")?;
        self.dev.wait_for("status", "c2 is down", |status| {
            has(&status["processes"], "name", "down")
                && has(&status["groups"][0]["members"], "node", "down")
        })?;
        self.dev
            .wait_for("node list", "c2 is silent", |all| has(&all["nodes"], "name", "silent"))?;
        self.dev.sixfold("dev kill router --signal STOP")?;
        self.dev.wait_for("status", "the router is stopped", |status| {
            list(&status["processes"]).iter().any(|one| one["state"] == "stopped")
        })?;
        self.dev.sixfold("dev kill router --signal CONT").map(drop)
    }
}

/// Takes the tour of what 0.1.0 had.
pub fn tour(dev: &Dev, expected: &Lines) -> Result<Lines> {
    dev.sixfold("replica add")?;
    dev.wait_for_instance("replica-1", "replica")?;
    dev.sixfold("node wait")?;
    // Each look restarts the replica, which may then be too young to have measured its hold.
    if expected.contains("replica list | .replicas[].hold.node string") {
        dev.wait_for("replica list", "the replica's hold is known", |listed| {
            listed["replicas"][0]["hold"]["node"].is_string()
        })?;
    }
    let mut tour = Tour::new(dev)?;
    tour.settle(expected, Tour::look)?;
    tour.administer()?;
    tour.disturb()?;
    Ok(tour.seen)
}

/// Whether a released line was seen. A field that was null may have a value now.
pub fn is_seen(seen: &Lines, line: &str) -> bool {
    let field = line.strip_suffix(" null");
    let is_field = |field| {
        seen.iter()
            .any(|other| other.strip_prefix(field).is_some_and(|rest| rest.starts_with([' ', '.'])))
    };
    seen.contains(line) || field.is_some_and(is_field)
}

/// The lines of a build.
pub fn describe(build: &Build) -> Result<String> {
    let dir = scratch()?;
    let dev = Dev::up(build, &dir.path().join("dev"), &["--group-size", "8MB"])?;
    let seen = tour(&dev, &Lines::new())?;
    Ok(seen.into_iter().map(|line| line + "\n").collect())
}

/// The lines of a file in `tests/released`.
pub fn read(name: &str) -> Result<Lines> {
    Ok(std::fs::read_to_string(released_file(name))?.lines().map(str::to_owned).collect())
}

/// Checks that a cluster of the current build shows all lines of 0.1.0.
pub fn check(dev: &Dev) -> Result<()> {
    let released = read("outputs.txt")?;
    compare(&released, &tour(dev, &released)?)
}

pub fn compare(released: &Lines, seen: &Lines) -> Result<()> {
    let missing: Vec<_> = released.iter().filter(|line| !is_seen(seen, line)).cloned().collect();
    ensure!(missing.is_empty(), "the release had these:\n{}", missing.join("\n"));
    Ok(())
}

/// Words that a tour of a healthy cluster does not meet.
#[test]
fn released_error_codes_and_node_duties_keep_their_names() -> Result<()> {
    let codes = "invalid mismatch older_disk not_found changed fenced deleted in_use not_ready \
                 too_few_nodes not_leader internal";
    for code in codes.split(' ').map(Value::from) {
        let parsed: registry::ProblemCode = serde_json::from_value(code.clone())?;
        ensure!(serde_json::to_value(parsed)? == code);
    }
    for duty in ["serving", "draining", "lost"].map(Value::from) {
        let parsed: registry::Duty = serde_json::from_value(duty.clone())?;
        ensure!(serde_json::to_value(parsed)? == duty);
    }
    Ok(())
}
