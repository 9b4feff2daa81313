//! A cluster started with `--secure`: what crosses its network, and what each kind of caller may do.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result, bail, ensure};
use link::{LinkError, Party};
use registry::VolumeInfo;
use serde_json::{Value, json};
use tests::cluster::PATIENCE;
use tests::hard::value;
use tests::{Cluster, Network, Options};
use tls::{Authority, Channel, Credentials, Expect, Request};
use wire::{Message, Refusal, Speaker};

use super::tables::{self, RESTRICTED, ROUTES, UNRESTRICTED, VOLUME, WRONG_VOLUME, name_of};
use super::{address, agent, eventually};

const MARKER: &str = "Zq7xK2mW9vT4bN6cR1yH8sL3dF5gJ0pA";

/// What a caller gets.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Verdict {
    Served,
    /// It is known, and may not do this.
    Forbidden,
    /// It is not accepted at all.
    Unknown,
}

struct Caller {
    name: &'static str,
    credentials: Option<Arc<Credentials>>,
    is_accepted: bool,
}

impl Caller {
    fn expects(&self, allowed: &[&str]) -> Verdict {
        match UNRESTRICTED.contains(&self.name) || allowed.contains(&self.name) {
            _ if !self.is_accepted => Verdict::Unknown,
            true => Verdict::Served,
            false => Verdict::Forbidden,
        }
    }
}

/// The cluster, and the volume that requests are about.
struct Target<'a> {
    cluster: &'a Cluster,
    authority: Authority,
    admin: Arc<Credentials>,
    volume: VolumeInfo,
}

impl Target<'_> {
    fn issue(&self, identity: &str) -> Result<Arc<Credentials>> {
        Ok(Credentials::load(&self.authority.issue(&Request::new(identity.parse()?))?.dir)?)
    }

    fn url(&self, process: &str, path: &str) -> Result<String> {
        let table = if process == "control" { "addresses" } else { "http" };
        Ok(format!("http://{}{path}", address(self.cluster, table, process)?))
    }

    fn link(&self, credentials: Option<&Arc<Credentials>>) -> Result<link::Client> {
        let (cluster, from) = (self.volume.cluster, Speaker::Control);
        let party = Party { cluster, from, az: None, az_latency: Duration::ZERO };
        let (node, at) = ("a1".parse()?, address(self.cluster, "addresses", "a1")?);
        Ok(link::Client::connect_with(credentials.cloned(), node, &at, &party, PATIENCE)?)
    }

    /// Revokes an identity, and waits until the processes that are called know it.
    fn revoke(&self, identity: &str, count: usize) -> Result<()> {
        self.cluster.sixfold(&["cert", "revoke", identity])?;
        let knows = |process: &str| {
            let mut answer = agent(Some(&self.admin)).get(self.url(process, "/metrics")?).call()?;
            let text = answer.body_mut().read_to_string()?;
            let is_it = |line: &&str| line.starts_with("sixfold_tls_revoked_certificates{");
            Ok(text.lines().find(is_it).is_some_and(|line| line.ends_with(&format!(" {count}"))))
        };
        let mut processes = ["control", "a1", "writer", "router"].into_iter();
        processes.try_for_each(|process| eventually("it is revoked", || knows(process)))
    }

    /// Those that are not accepted claim to be administrators, so only their certificates stand in their way.
    fn callers(&self) -> Result<Vec<Caller>> {
        let elsewhere = self.cluster.data_dir().with_file_name("foreign");
        let foreign =
            Authority::create(&elsewhere, None)?.issue(&Request::new("admin".parse()?))?;
        let trusted = |dir: &Path| std::fs::read(dir.join("ca.crt"));
        let both = [trusted(&foreign.dir)?, trusted(self.admin.directory())?].concat();
        std::fs::write(foreign.dir.join("ca.crt"), both)?;
        let expired =
            self.authority.issue_until(&Request::new("admin/expired".parse()?), 1 << 30)?;
        let revoked = self.issue("admin/revoked")?;
        self.revoke("admin/revoked", 1)?;
        let strangers = [
            ("no identity", None),
            ("foreign", Some(Credentials::load(&foreign.dir)?)),
            ("expired", Some(Credentials::load(&expired.dir)?)),
            ("revoked", Some(revoked)),
        ];
        let stranger = |(name, credentials)| Caller { name, credentials, is_accepted: false };
        let mut callers = Vec::from(strangers.map(stranger));
        for name in UNRESTRICTED.into_iter().chain(RESTRICTED) {
            callers.push(Caller { name, credentials: Some(self.issue(name)?), is_accepted: true });
        }
        Ok(callers)
    }

    /// Bodies are sent as plain text, which no route accepts: a request that is allowed changes nothing.
    fn request(&self, agent: &ureq::Agent, process: &str, route: &str) -> Result<Verdict> {
        let (method, path) = route.split_once(' ').context("METHOD PATH")?;
        let name = match path {
            "/nodes" => "a1",
            "/volumes" => VOLUME,
            _ => "db",
        };
        let id = self.volume.id.to_string();
        let url = self.url(process, &path.replace("{id}", &id).replace("{name}", "a1"))?;
        let answer = match method {
            "GET" => agent.get(url).call(),
            "POST" => agent
                .post(url)
                .send(json!({ "name": name, "node": "a1", "volume": id }).to_string()),
            _ => bail!("teach this test to send {method}"),
        };
        let mut answer = match answer {
            Err(ureq::Error::Io(_)) => return Ok(Verdict::Unknown),
            answer => answer?,
        };
        let body = answer.body_mut().read_to_string()?;
        ensure!(!body.contains("no such API path"), "{process} has no {route}");
        Ok(match answer.status().as_u16() {
            401 => Verdict::Unknown,
            403 => Verdict::Forbidden,
            _ => Verdict::Served,
        })
    }

    fn check_routes(&self, caller: &Caller) -> Result<()> {
        let agent = agent(caller.credentials.as_ref());
        for (processes, route, allowed) in ROUTES {
            let is_public = *route == "GET /healthz" && caller.credentials.is_none();
            let expected = if is_public { Verdict::Served } else { caller.expects(allowed) };
            for process in *processes {
                let found = self.request(&agent, process, route)?;
                ensure!(found == expected, "{}: {route} at {process} is {found:?}", caller.name);
            }
        }
        Ok(())
    }

    fn check_messages(&self, caller: &Caller) -> Result<()> {
        let mut link = self.link(caller.credentials.as_ref());
        for (message, allowed) in tables::messages(self.volume.id)? {
            let found = link.as_mut().map_or(Ok(Verdict::Unknown), |link| send(link, &message));
            let kind = name_of(&format!("{message:?}"));
            let found = found.with_context(|| format!("{}: {kind}", caller.name))?;
            ensure!(found == caller.expects(allowed), "{}: {kind} is {found:?}", caller.name);
        }
        Ok(())
    }

    /// The writer's relay belongs to volume `main`.
    fn check_relay(&self, caller: &Caller, relay: &str) -> Result<()> {
        let startup = b"\0\0\0\x17\0\x03\0\0user\0postgres\0\0";
        let socket = TcpStream::connect(relay)?;
        let mut reply = [0];
        let heard = Channel::connect(socket, caller.credentials.clone(), Expect::Anyone).and_then(
            |channel| {
                channel.clear_deadline()?;
                (&channel).write_all(startup)?;
                (&channel).read_exact(&mut reply)
            },
        );
        let is_served = heard.is_ok() && reply == *b"R";
        let expected = caller.expects(&[WRONG_VOLUME]) == Verdict::Served;
        ensure!(is_served == expected, "{}: the relay says {reply:?}, {heard:?}", caller.name);
        Ok(())
    }
}

fn send(link: &mut link::Client, message: &Message) -> Result<Verdict> {
    match link.call(message) {
        Err(LinkError::Refused { refusal: Refusal::Malformed(why), .. })
            if why.starts_with("permission denied") =>
        {
            Ok(Verdict::Forbidden)
        }
        Ok(_) | Err(LinkError::Refused { .. }) => Ok(Verdict::Served),
        Err(error) => Err(error.into()),
    }
}

/// The row goes to the nodes, and comes back from them to an instance without a cache.
fn a_row_never_crosses_the_network_in_the_clear(
    cluster: &Cluster,
    network: &Network,
) -> Result<()> {
    network.look_for(MARKER.as_bytes());
    let insert = format!("create table secret(row text); insert into secret values ('{MARKER}')");
    cluster.connect()?.batch_execute(&insert)?;
    cluster.sixfold(&["replica", "add"])?;
    eventually("a replica streams, and has read the row", || {
        let streams = "select count(*) from pg_stat_replication where state = 'streaming'";
        let mut reader = tests::cluster::connect_to(cluster.reader_port())?;
        Ok(value::<i64>(&mut cluster.connect()?, streams)? == 1
            && value::<bool>(&mut reader, "select pg_is_in_recovery()")?
            && value::<String>(&mut reader, "select row from secret")? == MARKER)
    })?;
    let seen = network.seen();
    ensure!(seen.tls > 0 && seen.plaintext == 0 && !seen.marker, "{seen:?}");
    // The relay does notice what is sent in the clear.
    agent(None).get(format!("http://{}/{MARKER}", network.address("control")?)).call()?;
    let seen = network.seen();
    ensure!(seen.plaintext == 1 && seen.marker, "{seen:?}");
    Ok(())
}

/// A connection that sends the first byte of a handshake and no more.
fn begin_a_handshake(address: &str) -> Result<TcpStream> {
    let mut socket = TcpStream::connect(address)?;
    socket.set_read_timeout(Some(PATIENCE))?;
    socket.write_all(&[0x16])?;
    Ok(socket)
}

fn revocation_ends_open_connections(target: &Target<'_>) -> Result<()> {
    let leaver = target.issue("operator/leaver")?;
    let (mut link, http) = (target.link(Some(&leaver))?, agent(Some(&leaver)));
    link.call(&Message::ListSegments)?;
    ensure!(target.request(&http, "control", "GET /status")? == Verdict::Served);
    target.revoke("operator/leaver", 2)?;
    ensure!(link.call(&Message::ListSegments).is_err_and(|error| error.refusal().is_none()));
    ensure!(target.request(&http, "control", "GET /status")? == Verdict::Unknown);
    let identity = leaver.directory().to_str().context("UTF-8")?;
    let refused = target.cluster.try_sixfold(&["volume", "list", "--tls", identity])?;
    let said = String::from_utf8(refused.stderr)?;
    ensure!(said.starts_with("sixfold: ") && said.contains("revoked"), "{said}");
    ensure!(!said.contains("does not answer"), "{said}");
    target.link(Some(&target.issue("operator/leaver")?))?.call(&Message::ListSegments)?;
    Ok(())
}

fn commands_act_as_their_identity(target: &Target<'_>) -> Result<()> {
    let dir = target.cluster.data_dir().join("tls/operator");
    let operator = dir.to_str().context("UTF-8")?;
    let status = target.cluster.sixfold(&["status", "--tls", operator])?;
    ensure!(status.contains("6 of 6 copies"), "{status}");
    let refused =
        target.cluster.try_sixfold(&["volume", "limit", VOLUME, "1GB", "--tls", operator])?;
    let said = String::from_utf8(refused.stderr)?;
    ensure!(said.contains("permission denied: operator may not"), "{said}");
    let control = target.cluster.control_address()?;
    let said =
        String::from_utf8(target.cluster.try_sixfold(&["status", "--control", &control])?.stderr)?;
    ensure!(said.contains("requires TLS"), "{said}");
    let instance = registry::Client::with_credentials(&control, Some(target.issue(WRONG_VOLUME)?));
    let names: Vec<String> = instance.volumes()?.into_iter().map(|volume| volume.name).collect();
    ensure!(names == ["main"], "an instance sees {names:?}");
    // A node cannot stand in for the control plane.
    let node = address(target.cluster, "http", "a1")?;
    let error = registry::Client::with_credentials(&node, Some(target.admin.clone())).topology();
    ensure!(error.is_err_and(|error| error.to_string().contains("expected role control")));
    Ok(())
}

fn the_audit_log_has_changes_and_refusals_and_no_log_has_a_key(cluster: &Cluster) -> Result<()> {
    let text = std::fs::read_to_string(cluster.data_dir().join("audit.log"))?;
    let records: Vec<Value> = text.lines().map(serde_json::from_str).collect::<Result<_, _>>()?;
    for (event, identity, words) in [
        ("change", "admin", r#"POST /volumes name="other""#),
        ("refusal", "anonymous", "requires TLS"),
        ("refusal", "anonymous", "not signed by a CA"),
        ("refusal", "anonymous", "has expired"),
        ("refusal", "anonymous", "is revoked"),
        ("refusal", tables::NODE, "may not send this message"),
        ("refusal", WRONG_VOLUME, "may not use another volume"),
    ] {
        let has =
            |record: &Value, field| record[field].as_str().is_some_and(|it| it.contains(words));
        let is_it = |record: &Value| {
            (record["event"] == event && record["identity"] == identity)
                && (has(record, "action") || has(record, "detail"))
        };
        ensure!(records.iter().any(is_it), "no {event} of {identity} with `{words}` in\n{text}");
    }
    let key = std::fs::read_to_string(cluster.data_dir().join("tls/node-a1/tls.key"))?;
    let secret = key.lines().nth(2).context("a line of the key")?;
    let mut shown = vec![text, cluster.status()?.to_string()];
    shown.push(std::fs::read_to_string(format!("/proc/{}/cmdline", cluster.pid("a1")?))?);
    shown.push(std::fs::read_to_string(cluster.data_dir().join("log/a1.log"))?);
    ensure!(shown.iter().all(|text| !text.contains(secret) && !text.contains("PRIVATE KEY")));
    Ok(())
}

#[test]
fn traffic_is_encrypted_and_each_identity_may_do_only_what_the_tables_say() -> Result<()> {
    let network = Network::new()?;
    let options = Options { network: Some(Arc::clone(&network)), ..Options::with(&["--secure"]) };
    let cluster = Cluster::up(options)?;
    let dir = cluster.data_dir().join("tls");
    let admin = Credentials::load(&dir.join("admin"))?;
    let control =
        registry::Client::with_credentials(&cluster.control_address()?, Some(admin.clone()));
    let mut instances = control.status()?.instances.into_iter().map(|instance| instance.heartbeat);
    let relay = instances.find(|beat| beat.name == "writer").context("the writer")?.relay;
    let listeners =
        [address(&cluster, "addresses", "a1")?, cluster.control_address()?, relay.clone()];
    let stalled = listeners.iter().map(|at| begin_a_handshake(at)).collect::<Result<Vec<_>>>()?;
    a_row_never_crosses_the_network_in_the_clear(&cluster, &network)?;

    cluster.sixfold(&["volume", "create", VOLUME])?;
    let volume = control.volumes()?.into_iter().find(|volume| volume.name == VOLUME);
    let (authority, volume) = (Authority::open(&dir)?, volume.context("the volume")?);
    let target = Target { cluster: &cluster, authority, admin, volume };

    let segment = types::SegmentId { volume: target.volume.id, group: types::GroupId(0) };
    let mut stranger = target.link(Some(&target.issue(WRONG_VOLUME)?))?;
    eventually("the node knows the volume's name", || {
        Ok(send(&mut stranger, &Message::AskStanding { segment })? == Verdict::Forbidden)
    })?;
    // The tables cause more refusals than the audit log records, so the one that it must show comes first.
    let http = agent(Some(&target.issue(WRONG_VOLUME)?));
    ensure!(target.request(&http, "control", "GET /volumes/{id}/use")? == Verdict::Forbidden);
    for caller in target.callers()? {
        target.check_messages(&caller)?;
        target.check_routes(&caller)?;
        target.check_relay(&caller, &relay)?;
    }
    revocation_ends_open_connections(&target)?;
    commands_act_as_their_identity(&target)?;
    the_audit_log_has_changes_and_refusals_and_no_log_has_a_key(&cluster)?;
    for mut socket in stalled {
        socket.read_to_end(&mut Vec::new()).context("a handshake that stalls is never ended")?;
    }
    Ok(cluster.connect()?.batch_execute("insert into secret values ('still writing')")?)
}
