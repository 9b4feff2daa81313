//! `dev.json`: what is remembered between a development cluster's runs.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io::ErrorKind;
use std::path::PathBuf;

use admin::engines::EngineRef;
use anyhow::{Context as _, bail, ensure};
use installation::host::identity::act_as;
use serde::{Deserialize, Serialize};
use system::say;

use super::layout::Layout;
use super::names::{
    API, CONTROL, MAIN_VOLUME, NODES, OWN_BACKUP, OWN_KEY, REPLICAS, SPARES, WRITER,
};
use super::saved_duration::{Milliseconds, Seconds};

/// Layout of the directory; another one is refused by name.
pub(crate) const FORMAT: u32 = 1;
/// What is made before `dev.json` says that a directory is a cluster's.
const LEFT_BEFORE_BEGUN: [&str; 6] = ["run", "log", "tls", "nodes", "instances", "dev.json.new"];

/// What `dev.json` remembers.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Saved {
    pub(crate) format: u32,
    /// Version of the program that wrote it last.
    pub(crate) version: String,
    #[serde(default, skip_serializing_if = "EngineRef::is_default")]
    pub(crate) engine: EngineRef,
    /// The writer endpoint's port; the reader endpoint's is the next.
    pub(crate) port: u16,
    /// Address of every process but the router, by name; an instance's is its PostgreSQL's.
    pub(crate) addresses: BTreeMap<String, String>,
    /// Where each serves metrics, by name.
    pub(crate) http: BTreeMap<String, String>,
    /// Where the instances' caches are: where PostgreSQL's user can reach them.
    pub(crate) instances: PathBuf,
    pub(crate) group_size: Option<u64>,
    pub(crate) cache_size: Option<u64>,
    #[serde(default)]
    pub(crate) cache_limit: Option<u64>,
    #[serde(default)]
    pub(crate) write_forwarding: bool,
    pub(crate) az_latency: Milliseconds,
    /// Whether there is a third node in each zone.
    #[serde(default)]
    pub(crate) spares: bool,
    /// Seconds of silence after which a node is taken for lost.
    #[serde(default)]
    pub(crate) replace_after: Option<Seconds>,
    /// Seconds of slowness after which it is replaced, too.
    #[serde(default)]
    pub(crate) replace_slow_after: Option<Seconds>,
    /// The read replicas and their ports, by name.
    #[serde(default)]
    pub(crate) replicas: BTreeMap<String, u16>,
    /// Where others are to reach a process, by name, when that is not where it listens.
    #[serde(default)]
    pub(crate) through: BTreeMap<String, String>,
    pub(crate) settings: BTreeMap<String, String>,
    /// The master key file, absolute or below the cluster's directory; none without encryption at rest.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) master_key: Option<PathBuf>,
    /// Options with which the database is created, by their names on the command line.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) locale: BTreeMap<String, String>,
    #[serde(default, skip_serializing_if = "Regions::is_empty")]
    pub(crate) regions: Regions,
    /// The cluster, once the control plane has been asked.
    #[serde(default)]
    pub(crate) cluster: Option<String>,
    /// Where backups go: a URL, or [`OWN_BACKUP`].
    #[serde(default)]
    pub(crate) backup: Option<String>,
    #[serde(default)]
    pub(crate) backup_retention: Option<Seconds>,
    /// The clusters of `dev serve`, by their daemons' names.
    #[serde(default)]
    pub(crate) served: BTreeMap<String, Served>,
    /// Whether its processes use TLS.
    #[serde(default)]
    pub(crate) tls: bool,
    /// Whether `--secure` was ever given.
    #[serde(default)]
    pub(crate) secure: bool,
    /// Whether it has an API server; none until a version that has one has run.
    pub(crate) api: Option<bool>,
    /// The id of the cluster `main`, once it has been given these options. From then on its record decides.
    #[serde(default)]
    pub(crate) main_id: Option<u64>,
    #[serde(default)]
    pub(crate) pending: Pending,
    /// The daemon that was to be the writer when `dev up` last failed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) failed_writer: Option<String>,
}

/// The options that `dev up` was given, and with which the cluster has not started yet.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Pending {
    pub(crate) settings: BTreeSet<String>,
    pub(crate) write_forwarding: bool,
    pub(crate) replicas: bool,
}

/// A cluster of `dev serve`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Served {
    pub(crate) volume: String,
    pub(crate) port: u16,
    #[serde(default, skip_serializing_if = "EngineRef::is_default")]
    pub(crate) engine: EngineRef,
}

/// Between the ports of two regions.
pub(crate) const PORT_STEP: u16 = 100;

/// The regions of a global database.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Regions {
    /// This cluster's region.
    pub(crate) name: String,
    /// All of them; none in a cluster without regions.
    pub(crate) all: Vec<String>,
    pub(crate) latency: Milliseconds,
    /// How many have been made members. One that an operator removes is not added again.
    pub(crate) joined: usize,
}

impl Regions {
    pub(crate) fn is_empty(&self) -> bool {
        self.all.is_empty()
    }

    fn index(&self) -> usize {
        self.all.iter().position(|name| *name == self.name).unwrap_or(0)
    }

    /// Whether this cluster began as a secondary, and so has no instance called `writer`.
    pub(crate) fn is_later(&self) -> bool {
        self.index() > 0
    }

    /// The writer and reader ports of all regions, if this one's writer port is `port`.
    pub(crate) fn ports(&self, port: u16) -> impl Iterator<Item = u16> + use<> {
        let first = port.saturating_sub(PORT_STEP * self.index() as u16);
        let writers =
            (0..self.all.len() as u16).map(move |at| first.saturating_add(PORT_STEP * at));
        writers.flat_map(|port| [port, port.saturating_add(1)])
    }

    /// The regions that this cluster's `dev up` starts.
    pub(crate) fn children(&self) -> &[String] {
        self.all.get(1..).filter(|_| !self.is_later()).unwrap_or_default()
    }
}

impl Layout {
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
                        || entry.file_name() == OWN_KEY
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
            // A command also comes to the default directory when nothing has selected an installation.
            let is_default = self.dir.ends_with("sixfold-dev");
            let given = tls::installed();
            if is_default && given.is_some_and(|own| own.snapshot().control_addresses().is_empty())
            {
                return format!(
                    "your identity does not name the control hosts, and there is no cluster in {dir}; give \
                     --control HOST:7300, or have the identity issued again on a control host"
                );
            }
            let otherwise = if is_default {
                ". To use an installation instead, set SIXFOLD_TLS to your identity's directory, or set this host up \
                 with `sixfold init` or `sixfold join`"
            } else {
                ""
            };
            format!(
                "there is no cluster in {dir}; start one with `sixfold dev up --dir {dir}`{otherwise}"
            )
        };
        if !self.saved_file().exists() {
            bail!(none());
        }
        let saved = self.load()?.with_context(none)?;
        act_as_admin(self, &saved).map(|()| saved)
    }

    /// Writes `dev.json`, whole or not at all.
    pub(crate) fn save(&self, saved: &Saved) -> anyhow::Result<()> {
        let text = serde_json::to_string_pretty(saved).context("options are plain values")? + "\n";
        Ok(durable::replace(&self.saved_file(), text)?)
    }
}

impl Saved {
    /// Its read replicas.
    pub(crate) fn replicas(&self) -> impl Iterator<Item = &'static str> + use<> {
        let known: Vec<_> =
            REPLICAS.into_iter().filter(|name| self.replicas.contains_key(*name)).collect();
        known.into_iter()
    }

    /// The daemons of the instances that `main` begins with.
    pub(crate) fn daemons(&self) -> impl Iterator<Item = &'static str> + use<> {
        (!self.regions.is_later()).then_some(WRITER).into_iter().chain(self.replicas())
    }

    /// Its storage nodes.
    pub(crate) fn nodes(&self) -> impl Iterator<Item = &'static str> + use<> {
        let spares = if self.spares { &SPARES[..] } else { &[] };
        NODES.iter().chain(spares).copied()
    }

    /// Its storage nodes' addresses.
    pub fn node_addresses(&self) -> Vec<String> {
        self.nodes().map(|name| self.address(name).to_owned()).collect()
    }

    /// The size of a protection group, if one was given.
    pub fn group_size(&self) -> Option<u64> {
        self.group_size
    }

    /// The port on which a volume takes writes, if `dev up` or `dev serve` has chosen one.
    pub fn port_of(&self, volume: &str) -> Option<u16> {
        let served = self.served.values().find(|served| served.volume == volume);
        served.map(|served| served.port).or((volume == MAIN_VOLUME).then_some(self.port))
    }

    /// The control plane's address.
    pub fn control(&self) -> &str {
        self.address(CONTROL)
    }

    /// A process's address.
    pub(crate) fn address(&self, name: &str) -> &str {
        self.addresses.get(name).map_or("", String::as_str)
    }

    /// The port of an instance's PostgreSQL.
    pub(crate) fn instance_port(&self, name: &str) -> u16 {
        let known = || self.address(name).rsplit_once(':')?.1.parse().ok();
        self.replicas.get(name).copied().or_else(known).unwrap_or(0)
    }

    /// The name of the API server, if the cluster has one.
    pub(crate) fn api_member(&self) -> Option<&'static str> {
        (self.api == Some(true)).then_some(API)
    }

    /// The master key file, if the cluster is encrypted.
    pub fn master_key_file(&self, layout: &Layout) -> Option<PathBuf> {
        self.master_key.as_ref().map(|file| layout.dir.join(file))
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
    pub(crate) fn hba(&self) -> PathBuf {
        self.instances.join("pg_hba.conf")
    }

    /// Where clients connect that write.
    pub(crate) fn endpoint(&self) -> String {
        format!("127.0.0.1:{}", self.port)
    }

    /// Where clients connect that only read.
    pub(crate) fn reader_endpoint(&self) -> String {
        format!("127.0.0.1:{}", self.port.saturating_add(1))
    }
}

/// Has a command act as the cluster's administrator.
fn act_as_admin(layout: &Layout, saved: &Saved) -> anyhow::Result<()> {
    if !saved.tls {
        return Ok(());
    }
    match act_as(&layout.tls().join("admin")) {
        // The control plane still answers, but the storage nodes do not.
        Err(error) if !saved.secure => say(&format!("warning: {error:#}")),
        outcome => outcome?,
    }
    Ok(())
}
