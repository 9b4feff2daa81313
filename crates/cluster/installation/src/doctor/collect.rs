//! Asks the control plane, the nodes and the hosts. Whoever does not answer is a fact too, not an error.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{SocketAddr, TcpStream};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use admin::global::differing_rules;
use admin::nodes::Survey;
use admin::operation::{Record, State};
use registry::policy::Policy;
use registry::sizes::Resources;
use registry::{Client, HostMark, ProblemCode};

use super::checks;
use super::facts::{Control, Download, Facts, Host, HostAnswers, Setup};
use super::finding::Finding;
use crate::client::certificates;
use crate::client::checkup::{Checkup, now_ms};
use crate::client::jobs::{self, StoppedJob};
use crate::client::policy::{self, PolicyStatus};
use crate::client::remote::{
    RemoteHost, Unanswered, at_once, has_installed_names, is_administrator,
};
use crate::host::files::INTERNAL_PORTS;
use crate::host::plan::Plan;

const CONNECT_WITHIN: Duration = Duration::from_secs(2);
/// Longest wait for a new leader to hear from everybody.
const SETTLES_WITHIN: Duration = Duration::from_secs(6);
/// Hosts look for changes of the policy once a second, and then pass them on to their instances.
const FOLLOWS_WITHIN: Duration = Duration::from_secs(3);
const POLL_EVERY: Duration = Duration::from_millis(200);
/// A process with an older heartbeat is not asked.
const SEEN_WITHIN_MS: u64 = 10_000;
/// `sixfold init` gives a host's storage nodes these.
const NODE_PORTS: [u16; 2] = [7401, 7402];

/// What only this machine knows of a development cluster.
#[derive(Debug, Default)]
#[non_exhaustive]
pub struct DevelopmentFacts {
    /// The directories that hold its data.
    pub directories: Vec<PathBuf>,
    /// The directory of its CA, if it has TLS.
    pub tls: Option<PathBuf>,
    /// Its processes that do not run, other than nodes and instances.
    pub stopped_processes: Vec<String>,
    /// Its storage nodes' names and addresses.
    pub nodes: Vec<(String, String)>,
}

/// Checks the deployment of this control plane. On an installed host, `join_file` names the control hosts.
pub fn examine_deployment(control: &str, join_file: Option<&Path>) -> Vec<Finding> {
    let client = Client::new(control);
    let mut facts = common_facts(&client, control);
    // The chart's name for its control Services; this also works while they do not answer.
    if control.starts_with("sixfold-control-") && control.contains(".svc") {
        facts.setup = Setup::Kubernetes;
    }
    let is_installed =
        |control: &Control| has_installed_names(&control.survey.health, &control.agents);
    if join_file.is_some() || facts.control.as_ref().is_ok_and(is_installed) {
        add_installation(&mut facts, &client, join_file.and_then(|file| Plan::read(file).ok()));
    } else if let Some(credentials) = tls::installed() {
        facts.local.add_identity(&credentials);
    }
    checks::all(&facts)
}

/// Checks a development cluster.
pub fn examine_development(control: &str, development: DevelopmentFacts) -> Vec<Finding> {
    let mut facts = common_facts(&Client::new(control), control);
    add_development(&mut facts, development);
    checks::all(&facts)
}

fn common_facts(client: &Client, addresses: &str) -> Facts {
    let own_name = |address: &str| (address.to_owned(), address.to_owned());
    let answers = ask_control(client);
    let has_store_trouble =
        answers.as_ref().is_err_and(|error| error.code() == Some(ProblemCode::Internal));
    let answers = answers.map_err(|error| error.to_string());
    Facts {
        setup: Setup::Manual,
        version: env!("CARGO_PKG_VERSION").to_owned(),
        now: now_ms() / 1000,
        releases: answers
            .as_ref()
            .map(|control| reported_releases(client, control))
            .unwrap_or_default(),
        stopped_jobs: answers.as_ref().map(stopped_jobs).unwrap_or_default(),
        control: answers,
        has_store_trouble,
        awaits_joins: false,
        control_ports: probe(addresses.split(',').map(own_name).collect()),
        node_ports: BTreeMap::new(),
        hosts: Vec::new(),
        local: Checkup::default(),
        stopped_processes: Vec::new(),
        open_endpoints: BTreeMap::new(),
    }
}

/// Only a volume whose members were all seeded can be a lazy restore.
fn failed_downloads(survey: &Survey) -> Vec<(String, Download)> {
    let is_seeded = |volume: &&registry::VolumeInfo| {
        let mut members = volume.groups.iter().flat_map(|group| &group.members);
        members.all(|member| member.since > registry::first_members())
    };
    let failure = |volume: &registry::VolumeInfo| {
        Some((volume.name.clone(), failed_download(survey, volume.clone())?))
    };
    survey.status.volumes.iter().filter(is_seeded).filter_map(failure).collect()
}

/// Nodes that are down are not asked: each would cost a timeout, and another check reports them.
fn failed_download(survey: &Survey, mut volume: registry::VolumeInfo) -> Option<Download> {
    for group in &mut volume.groups {
        group.members.retain(|member| survey.check_up(member.node.as_str()).is_ok());
    }
    let nodes = match admin::volumes::Files::of(&volume) {
        Ok(files) => files.nodes,
        Err(error) => return Some(Download::Unknown(format!("{error:#}"))),
    };
    let problems = || nodes.iter().filter_map(|node| Some((node, node.problem.clone()?)));
    if let Some((node, why)) = problems().find(|(node, _)| node.remote_objects > 0) {
        return Some(Download::Failing { node: node.name.clone(), why });
    }
    if let Some(group) = volume.groups.iter().find(|group| group.members.is_empty()) {
        return Some(Download::Unknown(format!("no node of group {} is up", group.id)));
    }
    let (node, why) = problems().find(|(node, _)| !node.answers)?;
    Some(Download::Unknown(format!("node {}: {why}", node.name)))
}

fn interrupted_imports(client: &Client) -> Result<Vec<String>, registry::Error> {
    let mut all = Record::visible(client)?;
    all.retain(|record| record.is_import() && record.summary().state == State::Interrupted);
    Ok(all.into_iter().map(|record| record.name).collect())
}

fn ask_control(client: &Client) -> Result<Control, registry::Error> {
    let begun = Instant::now();
    while client.health()?.is_new_leader && begun.elapsed() < SETTLES_WITHIN {
        std::thread::sleep(POLL_EVERY);
    }
    let survey = Survey::take(client)?;
    let globals = match client.globals() {
        // A control plane from before global databases.
        Err(error) if error.code() == Some(ProblemCode::NotFound) => Vec::new(),
        views => views?,
    };
    Ok(Control {
        failed_downloads: failed_downloads(&survey),
        interrupted_imports: interrupted_imports(client)?,
        survey,
        clusters: client.observe_clusters()?,
        agents: client.hosts()?,
        marks: if is_administrator() { client.host_marks()? } else { Vec::new() },
        // An older control plane may lack these two routes.
        policy: is_administrator().then(|| client.policy().ok()).flatten(),
        settings_problem: client.backup_history().ok().and_then(|history| history.settings_problem),
        backup: client.backup()?,
        rule_differences: globals.iter().filter_map(|view| differing_rules(client, view)).collect(),
        globals,
        replicas: client.replicas()?,
        leader: client.leader(),
    })
}

/// Those of the processes that the control plane knows, and has heard from lately.
fn stopped_jobs(control: &Control) -> Vec<StoppedJob> {
    let status = &control.survey.status;
    let nodes =
        status.nodes.iter().filter(|node| node.seen_ms_ago.is_some_and(|ms| ms < SEEN_WITHIN_MS));
    let nodes = nodes.filter_map(|node| Some((format!("node {}", node.name), node.http.clone()?)));
    let instances =
        status.instances.iter().filter(|instance| instance.seen_ms_ago < SEEN_WITHIN_MS);
    let instances = instances.map(|instance| &instance.heartbeat);
    let instances = instances.filter_map(|beat| {
        Some((format!("instance {}", control.instance_name(&beat.name)), beat.http.clone()?))
    });
    let leader =
        ("the control plane".to_owned(), control.leader.trim_start_matches("http://").to_owned());
    jobs::ask(&nodes.chain(instances).chain([leader]).collect::<Vec<_>>())
}

/// Adds those of the hosts' other processes, such as name servers and routers.
fn add_stopped_jobs(facts: &mut Facts, hosts: &[RemoteHost]) {
    let answering: Vec<_> =
        hosts.iter().filter(|host| facts.answers().any(|(name, _)| name == host.name)).collect();
    // An older host service lacks the route.
    let answers = at_once(&answering, |host| {
        host.get::<Vec<StoppedJob>>(jobs::HOST_PATH).unwrap_or_default()
    });
    for (host, stopped) in answering.iter().zip(answers) {
        for job in stopped {
            let is_same = |known: &StoppedJob| {
                known.address == job.address && known.report.kind == job.report.kind
            };
            if !host.has(&job.address) || !facts.stopped_jobs.iter().any(is_same) {
                let process = format!("{} on {}", job.process, host.name);
                facts.stopped_jobs.push(StoppedJob { process, ..job });
            }
        }
    }
}

/// A removed host's report stays in the store.
fn reported_releases(
    client: &Client,
    control: &Control,
) -> BTreeMap<String, BTreeMap<String, Vec<String>>> {
    let is_in_use = |host: &String| {
        control.agents.iter().any(|agent| agent.host.name == *host)
            && !control.marks.contains(&(host.clone(), HostMark::Removed))
    };
    let reports = Resources::all(client).unwrap_or_default().into_iter();
    reports
        .filter(|(host, _)| is_in_use(host))
        .map(|(host, found)| (host, found.releases))
        .collect()
}

fn add_development(facts: &mut Facts, development: DevelopmentFacts) {
    facts.setup = Setup::Development;
    let installed = admin::engines::all().map(|engine| {
        let releases = engine.releases().into_iter().map(|(_, release)| release);
        (engine.profile().name.to_owned(), releases.collect())
    });
    facts.releases = [("this machine".to_owned(), installed.collect())].into();
    facts.local.add_disks(development.directories);
    if let Some(dir) = &development.tls {
        // An instance gets a new certificate when it starts, and old ones stay behind.
        facts.local.add_authority(dir, |_| false);
    }
    facts.stopped_processes = development.stopped_processes;
    if facts.control.is_err() {
        facts.node_ports = probe(development.nodes);
    }
}

/// Without the control plane, the join file names the three control hosts.
fn add_installation(facts: &mut Facts, client: &Client, plan: Option<Plan>) {
    facts.setup = Setup::Installed;
    facts.awaits_joins = facts.control.is_err() && plan.as_ref().is_some_and(|plan| !plan.has_run);
    let first = plan.map(|plan| plan.hosts).unwrap_or_default();
    let mut hosts =
        facts.control.is_ok().then(|| RemoteHost::all(client).ok()).flatten().unwrap_or_default();
    if hosts.is_empty() {
        hosts = first.iter().map(RemoteHost::planned).collect();
    }
    match &facts.control {
        Ok(control) => {
            hosts.retain(|host| !control.marks.contains(&(host.name.clone(), HostMark::Removed)));
        }
        Err(_) => {
            let nodes = first.iter().flat_map(|host| {
                host.nodes().into_iter().zip(NODE_PORTS.map(|port| host.at(port).to_string()))
            });
            facts.node_ports = probe(nodes.collect());
        }
    }
    if facts.control.as_ref().is_ok_and(|control| !control.clusters.is_empty()) {
        facts.open_endpoints = open_endpoints(&hosts);
    }
    if is_administrator() {
        let stored = facts.control.as_ref().ok().and_then(|control| control.policy.as_ref());
        facts.hosts = at_once(&hosts, |host| host_facts(host, stored));
        add_stopped_jobs(facts, &hosts);
    }
    if let Some(credentials) = tls::installed().filter(|_| facts.answers().next().is_none()) {
        facts.local.add_identity(&credentials);
    }
}

/// What each host's router serves. It lists a pooled endpoint only while the pooler runs.
fn open_endpoints(hosts: &[RemoteHost]) -> BTreeMap<String, BTreeSet<SocketAddr>> {
    let config = ureq::Agent::config_builder().proxy(None).timeout_global(Some(CONNECT_WITHIN));
    let agent = tls::http::agent(tls::installed(), tls::Expect::Anyone, config.build());
    let ask = |host: &RemoteHost| {
        let router = SocketAddr::new(host.address, INTERNAL_PORTS);
        let mut answer = agent.get(format!("http://{router}/listeners")).call().ok()?;
        Some((host.name.clone(), answer.body_mut().read_json::<BTreeSet<SocketAddr>>().ok()?))
    };
    at_once(hosts, ask).into_iter().flatten().collect()
}

/// The host's status, and whether it lacks any of the stored policy. A host gets a moment to follow a recent change.
fn ask_policy(host: &RemoteHost, stored: Option<&Policy>) -> anyhow::Result<(PolicyStatus, bool)> {
    let begun = Instant::now();
    loop {
        let copy: Policy = host.get(policy::POLICY)?;
        let status: PolicyStatus = host.get(policy::STATUS)?;
        let lacks_changes = stored.is_some_and(|stored| !stored.newer_than(&copy).is_empty());
        let is_settled = !lacks_changes && status.pending_instances.is_empty();
        if is_settled || begun.elapsed() >= FOLLOWS_WITHIN {
            return Ok((status, lacks_changes));
        }
        std::thread::sleep(POLL_EVERY);
    }
}

fn host_facts(host: &RemoteHost, stored: Option<&Policy>) -> Host {
    let answers = ask_host(host, stored);
    let silence = answers.as_ref().err().and_then(|error| error.downcast_ref::<Unanswered>());
    Host {
        name: host.name.clone(),
        address: host.address,
        is_unreachable: silence.is_some_and(|why| why.did_nothing),
        answers: answers.map_err(|error| format!("{error:#}")),
    }
}

fn ask_host(host: &RemoteHost, stored: Option<&Policy>) -> anyhow::Result<HostAnswers> {
    let asked = now_ms();
    let checkup: Checkup = host.get("/host/checkup")?;
    let ahead_of = |own_ms: u64| checkup.now_ms.cast_signed().saturating_sub(own_ms.cast_signed());
    let ahead_ms = (ahead_of(now_ms()), ahead_of(asked));
    let policy = ask_policy(host, stored).map_err(|error| format!("{error:#}"));
    Ok(HostAnswers {
        lacks_policy_changes: matches!(policy, Ok((_, true))),
        policy: policy.map(|(status, _)| status),
        report: host.report()?,
        servers: host.get("/host/servers")?,
        checkup,
        renewal: host.get(certificates::STATUS_PATH)?,
        ahead_ms,
    })
}

/// Whether each name's address accepts connections.
fn probe(addresses: Vec<(String, String)>) -> BTreeMap<String, bool> {
    let accepts = |address: &str| {
        let address = link::resolve(address);
        address.is_ok_and(|address| TcpStream::connect_timeout(&address, CONNECT_WITHIN).is_ok())
    };
    at_once(&addresses, |(name, address)| (name.clone(), accepts(address))).into_iter().collect()
}
