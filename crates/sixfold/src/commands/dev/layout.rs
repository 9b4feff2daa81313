//! Where everything of a development cluster lies, and what is remembered between its runs.
//! ```text
//! DIR/dev.json          addresses and options           DIR/run/dev.lock   held by `dev up`
//! DIR/control           the control plane's store       DIR/run/dev.sock   `dev start` asks here
//! DIR/nodes/NAME        a storage node's disk           DIR/run/NAME.pid   number and start time
//! DIR/instances/NAME    an instance's cache             DIR/log/NAME.log
//! DIR/instances/pg_hba.conf   who may log in to any of them; a pg_ident.conf beside it is used too
//! DIR/backup            backups, unless --backup says otherwise      DIR/tls   the CA and identities
//! ```

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io::ErrorKind;
use std::net::{Ipv4Addr, TcpListener};
use std::path::{Path, PathBuf};

use anyhow::{Context as _, bail, ensure};
use env::{RealDisk, recipes};
use serde::{Deserialize, Serialize};

use super::args::DevNodes;
use super::saved_duration::{Milliseconds, SavedDuration, Seconds};
use crate::commands::compute::args::Tuning;
use admin::engines::EngineRef;
use system::privileges::{User, is_root};

/// Layout of the directory; another one is refused by name.
const FORMAT: u32 = 1;
/// Names of the six nodes; the letter is the zone.
pub(crate) const NODES: [&str; 6] = ["a1", "a2", "b1", "b2", "c1", "c2"];
/// A third node in each zone, to move segments to.
pub(crate) const SPARES: [&str; 3] = ["a3", "b3", "c3"];
/// The volume of the cluster's own instances and router.
pub(crate) const MAIN_VOLUME: &str = "main";
pub(crate) const CONTROL: &str = "control";
pub(crate) const WRITER: &str = "writer";
/// As many read replicas as a volume can have, by name.
pub(crate) const REPLICAS: [&str; 15] = [
    "replica-1",
    "replica-2",
    "replica-3",
    "replica-4",
    "replica-5",
    "replica-6",
    "replica-7",
    "replica-8",
    "replica-9",
    "replica-10",
    "replica-11",
    "replica-12",
    "replica-13",
    "replica-14",
    "replica-15",
];
pub(crate) const ROUTER: &str = "router";
/// The folder in the cluster's directory that backups go to by default.
pub(crate) const OWN_BACKUP: &str = "backup";
pub(crate) const DEFAULT_PORT: u16 = 5432;
/// A path longer than this leaves no room for PostgreSQL's socket below it (the system's limit is 107).
const INSTANCES_PATH_MAX: usize = 64;
/// What is made before `dev.json` says that a directory is a cluster's.
const LEFT_BEFORE_BEGUN: [&str; 6] = ["run", "log", "tls", "nodes", "instances", "dev.json.new"];
/// Below the range from which the system takes ports for outgoing connections.
const PORTS: std::ops::Range<u16> = 12_000..32_000;

/// The directory of a cluster.
#[derive(Clone, Debug)]
pub(crate) struct Layout {
    pub dir: PathBuf,
}

/// What `dev.json` remembers.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Saved {
    pub format: u32,
    /// Version of the program that wrote it last.
    pub version: String,
    #[serde(default, skip_serializing_if = "EngineRef::is_default")]
    pub engine: EngineRef,
    /// The writer endpoint's port; the reader endpoint's is the next.
    pub port: u16,
    /// Address of every process but the router, by name; an instance's is its PostgreSQL's.
    pub addresses: BTreeMap<String, String>,
    /// Where each serves metrics, by name.
    pub http: BTreeMap<String, String>,
    /// Where the instances' caches are: where PostgreSQL's user can reach them.
    pub instances: PathBuf,
    pub group_size: Option<u64>,
    pub cache_size: Option<u64>,
    #[serde(default)]
    pub cache_limit: Option<u64>,
    #[serde(default)]
    pub write_forwarding: bool,
    pub az_latency: Milliseconds,
    /// Whether there is a third node in each zone.
    #[serde(default)]
    pub spares: bool,
    /// Seconds of silence after which a node is taken for lost.
    #[serde(default)]
    pub replace_after: Option<Seconds>,
    /// Seconds of slowness after which it is replaced, too.
    #[serde(default)]
    pub replace_slow_after: Option<Seconds>,
    /// The read replicas and their ports, by name.
    #[serde(default)]
    pub replicas: BTreeMap<String, u16>,
    /// Where others are to reach a process, by name, when that is not where it listens.
    #[serde(default)]
    pub through: BTreeMap<String, String>,
    pub settings: BTreeMap<String, String>,
    /// The master key file, absolute or below the cluster's directory; none without encryption at rest.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub master_key: Option<PathBuf>,
    /// Options with which the database is created, by their names on the command line.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub locale: BTreeMap<String, String>,
    #[serde(default, skip_serializing_if = "super::regions::Regions::is_empty")]
    pub regions: super::regions::Regions,
    /// The cluster, once the control plane has been asked.
    #[serde(default)]
    pub cluster: Option<String>,
    /// Where backups go: a URL, or [`OWN_BACKUP`].
    #[serde(default)]
    pub backup: Option<String>,
    #[serde(default)]
    pub backup_retention: Option<Seconds>,
    /// The instances of `dev serve`, by name.
    #[serde(default)]
    pub served: BTreeMap<String, Served>,
    /// Whether its processes use TLS.
    #[serde(default)]
    pub tls: bool,
    /// Whether `--secure` was ever given.
    #[serde(default)]
    pub secure: bool,
    /// Whether it has an API server; none until a version that has one has run.
    pub api: Option<bool>,
}

/// An instance on another volume.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Served {
    pub volume: String,
    pub port: u16,
    #[serde(default, skip_serializing_if = "EngineRef::is_default")]
    pub engine: EngineRef,
}

impl Layout {
    /// The layout of this directory, which need not exist.
    pub fn new(dir: &Path) -> anyhow::Result<Layout> {
        let absolute = std::path::absolute(dir).context("cannot find the current directory")?;
        Ok(Layout { dir: absolute.canonicalize().unwrap_or(absolute) })
    }

    /// The directory as it can be pasted into a shell.
    pub fn shell_word(&self) -> String {
        let dir = self.dir.to_string_lossy();
        match dir.chars().all(|c| c.is_alphanumeric() || "/._-".contains(c)) {
            true => dir.into_owned(),
            false => format!("'{}'", dir.replace('\'', r"'\''")),
        }
    }

    pub fn saved_file(&self) -> PathBuf {
        self.dir.join("dev.json")
    }

    pub fn run(&self) -> PathBuf {
        self.dir.join("run")
    }

    pub fn logs(&self) -> PathBuf {
        self.dir.join("log")
    }

    pub fn log(&self, name: &str) -> PathBuf {
        self.logs().join(format!("{name}.log"))
    }

    pub fn pid_file(&self, name: &str) -> PathBuf {
        self.run().join(format!("{name}.pid"))
    }

    pub fn control(&self) -> PathBuf {
        self.dir.join(CONTROL)
    }

    pub fn node(&self, name: &str) -> PathBuf {
        self.dir.join("nodes").join(name)
    }

    /// What is remembered; none when nothing is there yet. A directory of anything else is refused.
    pub fn load(&self) -> anyhow::Result<Option<Saved>> {
        let path = self.saved_file();
        let text = match fs::read_to_string(&path) {
            Ok(text) => text,
            Err(error)
                if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) =>
            {
                return self.check_empty().map(|()| None);
            }
            Err(error) => {
                return Err(error).with_context(|| format!("cannot read {}", path.display()));
            }
        };
        let damaged =
            || format!("{} is damaged; restore it, or choose another --dir", path.display());
        let json: serde_json::Value = serde_json::from_str(&text).with_context(damaged)?;
        let format = json.get("format").and_then(serde_json::Value::as_u64);
        ensure!(
            format == Some(FORMAT.into()),
            "{} was written by another version (format {}, this version reads {FORMAT}); run that \
             version, or choose another --dir",
            path.display(),
            format.map_or_else(|| "unknown".to_owned(), |format| format.to_string()),
        );
        serde_json::from_value(json).map(Some).with_context(damaged)
    }

    fn check_empty(&self) -> anyhow::Result<()> {
        match fs::read_dir(&self.dir) {
            // A run that failed before it began, on a full disk perhaps, leaves nothing but these.
            Ok(mut entries) => ensure!(
                entries.all(|entry| entry.is_ok_and(|entry| {
                    LEFT_BEFORE_BEGUN.iter().any(|ours| entry.file_name() == *ours)
                        || entry.file_name() == super::master_key::OWN_KEY
                })),
                "{} is not empty and does not contain a Sixfold cluster; choose another --dir",
                self.dir.display()
            ),
            Err(error) if error.kind() == ErrorKind::NotFound => {}
            Err(error) => {
                let dir = self.dir.display();
                return Err(error)
                    .with_context(|| format!("cannot use {dir} as --dir; choose another"));
            }
        }
        Ok(())
    }

    /// What is remembered of a cluster that must be there. From here on this process acts as its administrator.
    pub fn require(&self) -> anyhow::Result<Saved> {
        let none = || {
            let dir = self.shell_word();
            format!("there is no cluster in {dir}; start one with `sixfold dev up --dir {dir}`")
        };
        if !self.saved_file().exists() {
            bail!(none());
        }
        let saved = self.load()?.with_context(none)?;
        super::credentials::act_as_admin(self, &saved).map(|()| saved)
    }

    /// Writes `dev.json`, whole or not at all.
    pub fn save(&self, saved: &Saved) -> anyhow::Result<()> {
        let text = serde_json::to_string_pretty(saved).context("options are plain values")? + "\n";
        Ok(recipes::replace(&RealDisk, &self.saved_file(), text.as_bytes())?)
    }
}

impl Saved {
    /// Options for a run: those given, else those of the last run, else the defaults.
    pub fn merge(
        layout: &Layout,
        before: Option<Saved>,
        port: Option<u16>,
        replicas: Option<u8>,
        nodes: &DevNodes,
        given: &Tuning,
    ) -> anyhow::Result<Saved> {
        let mut saved = match before {
            Some(saved) => saved,
            None => Saved {
                format: FORMAT,
                version: String::new(),
                engine: EngineRef::default(),
                port: DEFAULT_PORT,
                addresses: BTreeMap::new(),
                http: BTreeMap::new(),
                instances: instances_dir(layout)?,
                group_size: given.group_size,
                cache_size: None,
                cache_limit: None,
                write_forwarding: false,
                az_latency: Milliseconds::default(),
                spares: false,
                replace_after: None,
                replace_slow_after: None,
                replicas: BTreeMap::new(),
                through: BTreeMap::new(),
                settings: BTreeMap::new(),
                master_key: None,
                locale: BTreeMap::new(),
                regions: super::regions::Regions::default(),
                cluster: None,
                backup: None,
                backup_retention: None,
                served: BTreeMap::new(),
                tls: false,
                secure: false,
                api: None,
            },
        };
        if given.group_size.is_some() && given.group_size != saved.group_size {
            bail!(
                "the group size is fixed when the database is created (here {}); omit --group-size, or choose another --dir",
                saved
                    .group_size
                    .map_or_else(|| "10GB".to_owned(), |bytes| format!("{bytes} bytes"))
            );
        }
        env!("CARGO_PKG_VERSION").clone_into(&mut saved.version);
        saved.port = port.unwrap_or(saved.port);
        if let Some(count) = replicas {
            let names = REPLICAS.iter().take(count.into());
            let port = |name: &str| saved.replicas.get(name).copied().unwrap_or(0);
            saved.replicas = names.map(|name| ((*name).to_owned(), port(name))).collect();
        }
        saved.spares |= nodes.spares;
        saved.replace_after = nodes.replace_after.map(SavedDuration).or(saved.replace_after);
        saved.replace_slow_after =
            nodes.replace_slow_after.map(SavedDuration).or(saved.replace_slow_after);
        saved.through.extend(nodes.through.iter().cloned());
        saved.cache_size = given.cache_size.or(saved.cache_size);
        saved.cache_limit = given.cache_limit.or(saved.cache_limit);
        saved.write_forwarding = given.write_forwarding.unwrap_or(saved.write_forwarding);
        saved.az_latency = given.az_latency.map_or(saved.az_latency, SavedDuration);
        saved.settings.extend(given.set.iter().cloned());
        Ok(saved)
    }

    /// Gives every process addresses: the ones it had, unless somebody else has them now.
    pub fn assign_addresses(&mut self) -> anyhow::Result<()> {
        let mut held = Vec::new();
        let mut taken = BTreeSet::from([self.port, self.port.saturating_add(1)]);
        let mut next = PORTS.start + random()? % (PORTS.end - PORTS.start);
        taken.extend(self.regions.ports(self.port));
        let names = self.nodes().chain([CONTROL, WRITER]).chain(self.api_member());
        let listening: Vec<_> = names.map(|name| (name, true)).collect();
        let metrics: Vec<_> = self
            .nodes()
            .chain([WRITER, ROUTER])
            .chain(self.api_member())
            .chain(self.replicas())
            .map(|name| (name, false))
            .collect();
        for (name, is_listening) in listening.into_iter().chain(metrics) {
            let known = if is_listening { &mut self.addresses } else { &mut self.http };
            if let Some(listener) = known.get(name).and_then(|old| TcpListener::bind(old).ok()) {
                held.push(listener);
                continue;
            }
            let listener = free_port(&mut next, &mut taken)?;
            let address = listener.local_addr().context("a bound socket has an address")?;
            known.insert(name.to_owned(), address.to_string());
            held.push(listener);
        }
        for name in self.replicas() {
            held.push(self.place_replica(name, &mut next, &mut taken)?);
        }
        Ok(())
    }

    /// Gives a replica a port: the one that it had, or one behind the two endpoints where that is free and
    /// out of the way of outgoing connections.
    fn place_replica(
        &mut self,
        name: &str,
        next: &mut u16,
        taken: &mut BTreeSet<u16>,
    ) -> anyhow::Result<TcpListener> {
        let before = self.replicas.get(name).copied().filter(|port| *port > 0);
        let at = REPLICAS.iter().position(|known| *known == name).unwrap_or(0);
        let usual = u16::try_from(usize::from(self.port) + 2 + at).ok();
        let wanted = before.into_iter().chain(usual.filter(|usual| *usual < PORTS.end));
        let free = |port| TcpListener::bind((Ipv4Addr::LOCALHOST, port)).ok();
        let listener = match wanted.filter(|port| taken.insert(*port)).find_map(free) {
            Some(listener) => listener,
            None => free_port(next, taken)?,
        };
        let port = listener.local_addr().context("a bound socket has an address")?.port();
        self.replicas.insert(name.to_owned(), port);
        Ok(listener)
    }

    /// Adds a read replica of this name, or of the first free one, while the others run.
    pub fn add_replica(&mut self, name: Option<&str>) -> anyhow::Result<&'static str> {
        let free = |name: &&str| !self.replicas.contains_key(*name);
        let name = match name {
            None => REPLICAS.into_iter().find(free).context(
                "the volume already has the maximum of 15 replicas; remove one first with `sixfold replica remove NAME`",
            )?,
            Some(name) => {
                let known = REPLICAS.into_iter().find(|known| *known == name);
                let known = known.with_context(|| {
                    format!("`{name}` is not a valid replica name; use replica-1 to replica-15")
                })?;
                ensure!(free(&known), "{name} already exists; omit the name to get the first unused one");
                known
            }
        };
        let mut next = PORTS.start + random()? % (PORTS.end - PORTS.start);
        let mut taken = BTreeSet::from([self.port, self.port.saturating_add(1)]);
        taken.extend(self.replicas.values());
        let held = self.place_replica(name, &mut next, &mut taken)?;
        let http = free_port(&mut next, &mut taken)?;
        let address = http.local_addr().context("a bound socket has an address")?;
        self.http.insert(name.to_owned(), address.to_string());
        drop(held);
        Ok(name)
    }

    /// Its read replicas.
    pub fn replicas(&self) -> impl Iterator<Item = &'static str> + use<> {
        let known: Vec<_> =
            REPLICAS.into_iter().filter(|name| self.replicas.contains_key(*name)).collect();
        known.into_iter()
    }

    /// Its storage nodes.
    pub fn nodes(&self) -> impl Iterator<Item = &'static str> + use<> {
        let spares = if self.spares { &SPARES[..] } else { &[] };
        NODES.iter().chain(spares).copied()
    }

    /// The control plane's address.
    pub fn control(&self) -> &str {
        self.address(CONTROL)
    }

    /// A process's address.
    pub fn address(&self, name: &str) -> &str {
        self.addresses.get(name).map_or("", String::as_str)
    }

    /// The port of an instance's PostgreSQL.
    pub fn instance_port(&self, name: &str) -> u16 {
        let known = || self.address(name).rsplit_once(':')?.1.parse().ok();
        let served = self.served.get(name).map(|served| served.port);
        self.replicas.get(name).copied().or(served).or_else(known).unwrap_or(0)
    }

    /// Where backups go; `None` when they are off.
    pub fn backup_url(&self, layout: &Layout) -> Option<String> {
        self.backup.as_ref().map(|url| match url == OWN_BACKUP {
            true => format!("file://{}", layout.dir.join(OWN_BACKUP).display()),
            false => url.clone(),
        })
    }

    /// An instance's directory.
    pub fn instance(&self, name: &str) -> PathBuf {
        self.instances.join(name)
    }

    /// Who may log in to the instances; the user's once it is written.
    pub fn hba(&self) -> PathBuf {
        self.instances.join("pg_hba.conf")
    }

    /// Where clients connect that write.
    pub fn endpoint(&self) -> String {
        format!("127.0.0.1:{}", self.port)
    }

    /// Where clients connect that only read.
    pub fn reader_endpoint(&self) -> String {
        format!("127.0.0.1:{}", self.port.saturating_add(1))
    }
}

fn free_port(next: &mut u16, taken: &mut BTreeSet<u16>) -> anyhow::Result<TcpListener> {
    for _ in PORTS {
        let port = *next;
        *next = if port + 1 < PORTS.end { port + 1 } else { PORTS.start };
        if taken.insert(port)
            && let Ok(listener) = TcpListener::bind((Ipv4Addr::LOCALHOST, port))
        {
            return Ok(listener);
        }
    }
    bail!("no free port between {} and {} on 127.0.0.1", PORTS.start, PORTS.end)
}

fn random() -> anyhow::Result<u16> {
    use std::io::Read as _;
    let mut bytes = [0; 2];
    fs::File::open("/dev/urandom")
        .and_then(|mut source| source.read_exact(&mut bytes))
        .context("cannot read /dev/urandom")?;
    Ok(u16::from_le_bytes(bytes))
}

/// Where instances go: in the cluster's directory, unless PostgreSQL's user cannot get there (a
/// clone under /root) or the path is too long for its socket, or is not the UTF-8 that `dev.json` needs.
/// They are only a cache.
fn instances_dir(layout: &Layout) -> anyhow::Result<PathBuf> {
    let inside = layout.dir.join("instances");
    let reachable = if is_root() { User::find("postgres")?.reaches(&layout.dir) } else { true };
    if reachable && inside.to_str().is_some_and(|path| path.len() <= INSTANCES_PATH_MAX) {
        return Ok(inside);
    }
    let name = format!("sixfold-{:04x}{:04x}{:04x}", random()?, random()?, random()?);
    Ok(Path::new("/var/tmp").join(name))
}

#[cfg(test)]
pub(crate) mod tests;
