//! The RDS API's part of a fixture: its stored resources, its actions with their parameters, and its replies.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Context as _, Result, ensure};
use serde_json::{Value, json};

use super::super::dev::Dev;
use super::super::outputs::{Lines, Tour, note};
use super::super::{Cluster as _, Release};

/// Each request is an action with its parameters.
const REPLIES: &[(Release, &str)] = &[
    (Release::V0_2, "DescribeDBClusters"),
    (Release::V0_2, "DescribeDBInstances"),
    (Release::V0_3, "DescribeCertificates"),
    (Release::V0_3, "DescribeDBClusterEndpoints"),
    (Release::V0_3, "DescribeDBClusterParameterGroups"),
    (Release::V0_3, "DescribeDBClusterParameters DBClusterParameterGroupName=tuned"),
    (Release::V0_3, "DescribeDBClusterSnapshots"),
    (Release::V0_3, "DescribeDBEngineVersions"),
    (Release::V0_3, "DescribeDBLogFiles DBInstanceIdentifier=local-1"),
    (Release::V0_3, "DescribeDBSubnetGroups"),
    (Release::V0_3, "DescribeOrderableDBInstanceOptions Engine=aurora-postgresql MaxRecords=20"),
];
const RESOURCES: [&str; 3] = [
    "CreateDBSubnetGroup DBSubnetGroupName=private DBSubnetGroupDescription=fixture \
     SubnetIds.member.1=subnet-a SubnetIds.member.2=subnet-b",
    "CreateDBClusterParameterGroup DBClusterParameterGroupName=tuned Description=fixture \
     DBParameterGroupFamily=aurora-postgresql18",
    "ModifyDBClusterParameterGroup DBClusterParameterGroupName=tuned Parameters.member.1.ParameterName=work_mem \
     Parameters.member.1.ParameterValue=9216 Parameters.member.1.ApplyMethod=immediate",
];
/// No action has it, so a request with it is refused before it runs.
const UNKNOWN_PARAMETER: &str = "NoSuchParameter";
/// A longer refusal would be cut short.
const PARAMETERS_PER_REQUEST: usize = 25;

/// A session of the console, which runs RDS actions without a signature.
pub struct Api {
    url: String,
    token: String,
}

impl Api {
    pub fn sign_in(dev: &Dev) -> Result<Api> {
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

    /// Runs an action, which is followed by its parameters as `NAME=VALUE`.
    pub fn call(&self, request: &str) -> Result<Value> {
        let fields =
            request.split(' ').map(|word| word.split_once('=').unwrap_or(("Action", word)));
        let reply = self.post("actions", &fields.collect())?;
        ensure!(reply.get("code").is_none(), "{request}: {reply}");
        Ok(reply)
    }

    /// Which of these parameters an action accepts; none if there is no such action.
    fn accepted<'a>(&self, action: &str, names: &'a [String]) -> Result<Option<Vec<&'a str>>> {
        let mut request = json!({ "Action": action, UNKNOWN_PARAMETER: "x" });
        names.iter().for_each(|name| request[name] = "x".into());
        let reply = self.post("actions", &request)?;
        if reply["code"] == "InvalidAction" {
            return Ok(None);
        }
        // A reason in parentheses may name other parameters.
        let parts = reply["message"].as_str().unwrap_or_default().split(['(', ')']);
        let refused: BTreeSet<_> = parts.step_by(2).flat_map(words).collect();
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
fn candidates(release: Release, expected: &Lines) -> Result<BTreeMap<String, Vec<String>>> {
    let mut candidates = BTreeMap::<_, Vec<_>>::new();
    for line in expected.iter().filter_map(|line| line.strip_prefix("rds action ")) {
        let mut names = line.split(" | ").map(str::to_owned);
        candidates.entry(names.next().unwrap_or_default()).or_default().extend(names);
    }
    if expected.is_empty() {
        let package = if release == Release::V0_2 { "crates/rds" } else { "crates/cluster/rds" };
        let mut text = String::new();
        for file in std::fs::read_dir(release.source()?.join(package).join("src/actions"))? {
            text += &std::fs::read_to_string(file?.path())?;
        }
        let names: Vec<_> = words(&text).into_iter().map(str::to_owned).collect();
        candidates.extend(names.iter().map(|name| (name.clone(), names.clone())));
    }
    Ok(candidates)
}

pub fn note_actions(
    tour: &mut Tour<'_>,
    api: &Api,
    release: Release,
    expected: &Lines,
) -> Result<()> {
    for (action, names) in candidates(release, expected)? {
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

pub fn note_replies(tour: &mut Tour<'_>, api: &Api, release: Release) -> Result<()> {
    for (_, request) in REPLIES.iter().filter(|(since, _)| *since <= release) {
        note(&mut tour.seen, &format!("rds reply {request}"), "", &api.call(request)?);
    }
    Ok(())
}

/// Stores resources that only the API has.
pub fn create_resources(dev: &Dev) -> Result<()> {
    let api = Api::sign_in(dev)?;
    RESOURCES.into_iter().try_for_each(|request| api.call(request).map(drop))
}

pub fn check_resources(dev: &Dev) -> Result<()> {
    let api = Api::sign_in(dev)?;
    for (request, stored) in [
        ("DescribeDBSubnetGroups DBSubnetGroupName=private", r#""SubnetIdentifier":"subnet-b""#),
        (
            "DescribeDBClusterParameters DBClusterParameterGroupName=tuned Source=user",
            r#""ParameterValue":"9216""#,
        ),
    ] {
        let reply = api.call(request)?.to_string();
        ensure!(reply.contains(stored), "{request}: {reply}");
    }
    Ok(())
}
