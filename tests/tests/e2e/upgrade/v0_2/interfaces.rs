//! Tours of the interfaces that 0.2.0 added: commands, routes, metrics, SQL functions and RDS actions.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use anyhow::{Context as _, Result, ensure};
use serde_json::{Value, json};
use tests::hard::{column, directory_for_postgres};

use super::super::dev::Dev;
use super::super::outputs::{Lines, Tour, note};
use super::super::{Build, Cluster as _, NODES, scratch};

const READING_COMMANDS: [&str; 10] = [
    "access-key list",
    "backup status --volume main",
    "cert list",
    "cluster hosts",
    "cluster list",
    "cluster show main",
    "dev env",
    "key status",
    "snapshot list",
    "volume files main",
];
const CHANGING_COMMANDS: [&str; 14] = [
    "snapshot create tuesday",
    "snapshot delete tuesday",
    "volume clone main copy",
    "cluster create copy --existing-volume",
    "cluster modify copy --auto-pause 1h",
    "cluster add-instance copy second",
    "cluster set-endpoint copy reports --members second",
    "cluster remove-endpoint copy reports",
    "cluster remove-instance copy second",
    "cluster stop copy",
    "cluster delete copy --yes",
    "cert issue operator",
    "cert revoke operator",
    "access-key create reader --read-only",
];
/// Asked for a thing that does not exist, and with a body that is not JSON: the status shows that the route is served.
const OTHER_ROUTES: [&str; 20] = [
    "GET /documents",
    "GET /hosts/{id}/assignments",
    "GET /hosts/{id}/routes",
    "POST /backup/heartbeats",
    "POST /clusters",
    "POST /clusters/{id}",
    "POST /documents",
    "POST /global",
    "POST /global/{id}",
    "POST /hosts",
    "POST /hosts/{id}/activity",
    "POST /hosts/{id}/heartbeat",
    "POST /regions/check",
    "POST /regions/sync",
    "POST /replication/heartbeats",
    "POST /replication/requests",
    "POST /volumes/seeded",
    "POST /volumes/{id}/restored",
    "POST /volumes/{id}/rewind",
    "POST /volumes/{id}/suspend",
];
const API_ROUTES: [&str; 7] = [
    "GET /",
    "GET /?Action=DescribeDBClusters",
    "POST /?Action=DescribeDBClusters",
    "GET /healthz",
    "POST /console/session",
    "GET /console/overview",
    "POST /console/actions",
];
const SQL_INTERFACE: &str = "
    select format('sql function | %s(%s) returns %s',
                  proname, pg_get_function_arguments(oid), pg_get_function_result(oid))
    from pg_proc where proname ~ '^(aurora|sixfold)_'
    union all select 'sql setting | ' || name from pg_settings where name ~ '^(rds|sixfold)\\.'";
/// No action has it, so a request with it is refused before it runs.
const UNKNOWN_PARAMETER: &str = "NoSuchParameter";
/// A longer refusal would be cut short.
const PARAMETERS_PER_REQUEST: usize = 40;

/// A session of the console, which runs RDS actions without a signature.
struct Api {
    url: String,
    token: String,
}

impl Api {
    fn sign_in(dev: &Dev) -> Result<Api> {
        let settings = dev.json("dev env")?;
        let url = format!("http://{}", dev.address("addresses", "api")?);
        let mut api = Api { url, token: String::new() };
        let (id, secret) = (&settings["AWS_ACCESS_KEY_ID"], &settings["AWS_SECRET_ACCESS_KEY"]);
        let session = api.post("session", &json!({ "id": id, "secret": secret }))?;
        session["token"].as_str().context("a token")?.clone_into(&mut api.token);
        Ok(api)
    }

    fn post(&self, route: &str, body: &Value) -> Result<Value> {
        let request = crate::security::agent(None).post(format!("{}/console/{route}", self.url));
        let request = request.header("Authorization", format!("Bearer {}", self.token));
        Ok(request.send_json(body)?.body_mut().read_json()?)
    }

    /// Which of these parameters an action accepts; none if there is no such action.
    fn accepted<'a>(&self, action: &str, names: &'a [String]) -> Result<Option<Vec<&'a str>>> {
        let mut request = json!({ "Action": action, UNKNOWN_PARAMETER: "x" });
        names.iter().for_each(|name| request[name] = "x".into());
        let reply = self.post("actions", &request)?;
        if reply["code"] == "InvalidAction" {
            return Ok(None);
        }
        let refused = words(reply["message"].as_str().unwrap_or_default());
        ensure!(refused.contains(UNKNOWN_PARAMETER) && refused.contains(action), "{reply}");
        Ok(Some(names.iter().map(String::as_str).filter(|name| !refused.contains(name)).collect()))
    }
}

/// The words of a text that could name an action or a parameter.
fn words(text: &str) -> BTreeSet<&str> {
    let all = text.split(|character: char| !character.is_ascii_alphanumeric());
    let is_name = |word: &&str| word.starts_with(|first: char| first.is_ascii_uppercase());
    all.filter(is_name).filter(|word| !["Action", "Version"].contains(word)).collect()
}

/// The actions to try, each with parameters: the released ones or, before there are any, all words in the release's source.
fn rds_candidates(expected: &Lines) -> Result<BTreeMap<String, Vec<String>>> {
    let mut candidates = BTreeMap::<_, Vec<_>>::new();
    for line in expected.iter().filter_map(|line| line.strip_prefix("rds action ")) {
        let mut names = line.split(" | ").map(str::to_owned);
        candidates.entry(names.next().unwrap_or_default()).or_default().extend(names);
    }
    if expected.is_empty() {
        let source =
            std::env::var_os("SIXFOLD_RELEASE_SOURCE").context("SIXFOLD_RELEASE_SOURCE")?;
        let mut text = String::new();
        for file in std::fs::read_dir(Path::new(&source).join("crates/rds/src/actions"))? {
            text += &std::fs::read_to_string(file?.path())?;
        }
        let names: Vec<_> = words(&text).into_iter().map(str::to_owned).collect();
        candidates.extend(names.iter().map(|name| (name.clone(), names.clone())));
    }
    Ok(candidates)
}

fn note_rds_actions(tour: &mut Tour<'_>, api: &Api, expected: &Lines) -> Result<()> {
    for (action, names) in rds_candidates(expected)? {
        if api.accepted(&action, &[])?.is_none() {
            continue;
        }
        tour.seen.insert(format!("rds action {action}"));
        for names in names.chunks(PARAMETERS_PER_REQUEST) {
            let accepted = api.accepted(&action, names)?.unwrap_or_default();
            tour.seen.extend(accepted.iter().map(|name| format!("rds action {action} | {name}")));
        }
    }
    Ok(())
}

/// Tours a local cluster that has backup and the API.
pub fn manage(tour: &mut Tour<'_>, expected: &Lines) -> Result<()> {
    let dev = tour.dev;
    let api = Api::sign_in(dev)?;
    let volume = dev.json("status")?["volume"]["id"].as_str().context("an id")?.to_owned();
    tour.settle(expected, |tour| {
        READING_COMMANDS.into_iter().try_for_each(|command| tour.run(command))?;
        for path in ["/backup", "/clusters", "/clusters/{id}", "/hosts"] {
            tour.get(path, "main")?;
        }
        tour.get("/volumes/{id}/instances", &volume)?;
        for action in ["DescribeDBClusters", "DescribeDBInstances"] {
            let reply = api.post("actions", &json!({ "Action": action }))?;
            note(&mut tour.seen, &format!("rds reply {action}"), "", &reply);
        }
        tour.metrics("api")?;
        NODES.into_iter().try_for_each(|node| tour.metrics_as("a node", node))
    })?;
    let (control, server) =
        (dev.address("addresses", "control")?, dev.address("addresses", "api")?);
    for (address, routes) in [(control, &OTHER_ROUTES[..]), (server, &API_ROUTES[..])] {
        routes.iter().try_for_each(|route| tour.request(&address, route, "none", "[").map(drop))?;
    }
    tour.seen.extend(column::<String>(&mut dev.connect()?, SQL_INTERFACE)?);
    note_rds_actions(tour, &api, expected)?;
    CHANGING_COMMANDS.into_iter().try_for_each(|command| tour.run(command))
}

/// Tours the commands that copy a whole database.
pub fn long_commands(build: &Build) -> Result<Lines> {
    let (scratch, exported) = (scratch()?, directory_for_postgres()?);
    let dev = Dev::up(build, &scratch.path().join("dev"), &["--pg-version=15", "--api=off"])?;
    let (mut tour, exported) = (Tour::new(&dev)?, exported.path().join("data"));
    dev.snapshot("monday")?;
    tour.run("backup verify")?;
    tour.run_as("export", &format!("export --to {}", exported.display()))?;
    tour.run_as("import", &format!("import --volume imported --from {}", exported.display()))?;
    tour.run("volume rewind main --snapshot monday")?;
    tour.run("volume upgrade main --to 18")?;
    dev.sixfold("dev kill control")?;
    tour.run("control recover --dry-run")?;
    Ok(tour.seen)
}
