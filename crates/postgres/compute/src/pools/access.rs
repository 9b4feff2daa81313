//! Reads who may log in to the server, and how. Pools that ask at about the same time share one reading.

use std::hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use anyhow::{Context as _, ensure};
use env::lock;
use postgres::Client;
use registry::pool_access::{Access, TlsSettings};
use serde::Deserialize;

use super::expand::{self, Meanings};
use super::loaded::{LoadedRules, query_json};
use crate::server::{private_key, process, session};

const SESSION: &str = "-c search_path=pg_catalog -c role=none -c statement_timeout=4s -c log_statement=none -c jit=off \
    -c default_transaction_isolation=read\\ committed -c idle_in_transaction_session_timeout=0";
const ANSWERS_WITHIN: Duration = Duration::from_secs(5);

#[derive(Clone)]
pub(super) struct Reading {
    /// It has every change that was in force by then.
    pub begun: Instant,
    /// The same for the same content.
    pub number: u64,
    pub access: Arc<Access>,
}

pub(super) struct Reader {
    latest: Mutex<Option<Reading>>,
    server: Arc<Mutex<Server>>,
}

/// What is remembered from one reading to the next.
#[derive(Default)]
struct Server {
    dir: PathBuf,
    rules: LoadedRules,
    /// With the time of the reload after which they were read. Like the server, pools take new files only at a reload.
    credentials: Option<(i64, Credentials)>,
    /// The last reading without a problem, with the `reloaded` and `catalog_version` for which it holds.
    complete: Option<((i64, String), Reading)>,
}

#[derive(Clone)]
struct Credentials {
    certificate: String,
    key: String,
    authorities: Option<String>,
}

#[derive(Deserialize)]
struct Settings {
    reloaded: i64,
    /// Changes with the roles and databases, and is far cheaper to read than they are.
    catalog_version: String,
    hba_file: PathBuf,
    /// Absent with `ssl = off`.
    tls_files: Option<TlsFiles>,
    tls: TlsSettings,
}

#[derive(Deserialize)]
struct TlsFiles {
    certificate: PathBuf,
    key: PathBuf,
    authorities: Option<PathBuf>,
    passphrase_command: String,
}

#[derive(Deserialize)]
struct Catalog {
    access: Access,
    meanings: Meanings,
    /// The databases that have one, and do not allow pooled logins in spite of it.
    login_triggers: Vec<String>,
}

impl Reader {
    pub fn new(dir: &Path) -> Reader {
        let server = Server { dir: dir.to_owned(), ..Server::default() };
        Reader { latest: Mutex::default(), server: Arc::new(Mutex::new(server)) }
    }

    /// A reading that began at `since` or later.
    pub fn read_since(&self, since: Instant) -> anyhow::Result<Reading> {
        let mut latest = lock(&self.latest);
        if let Some(reading) = latest.as_ref().filter(|reading| reading.begun >= since) {
            return Ok(reading.clone());
        }
        // Users' locks can block even a login, and further sessions would use up the server's connections.
        ensure!(self.server.try_lock().is_ok(), "the server does not answer");
        let (server, begun) = (Arc::clone(&self.server), Instant::now());
        let is_late = || begun.elapsed() > ANSWERS_WITHIN;
        let reading = process::ask(move || lock(&server).read(begun), &is_late)?;
        Ok(latest.insert(reading).clone())
    }
}

impl Server {
    fn read(&mut self, begun: Instant) -> anyhow::Result<Reading> {
        let client = &mut session::connect(&self.dir, "sixfold", SESSION)?;
        client.batch_execute("BEGIN ISOLATION LEVEL REPEATABLE READ READ ONLY")?;
        let reading = self.read_snapshot(client, begun)?;
        client.batch_execute("COMMIT")?;
        Ok(reading)
    }

    fn read_snapshot(&mut self, client: &mut Client, begun: Instant) -> anyhow::Result<Reading> {
        let settings: Settings = query_json(client, include_str!("settings.sql"), &[])?;
        let rules = self.rules.get(client, &settings.hba_file, settings.reloaded);
        let version = (settings.reloaded, settings.catalog_version.clone());
        if let Some((_, same)) =
            self.complete.as_ref().filter(|(known, _)| *known == version && rules.is_ok())
        {
            return Ok(Reading { begun, ..same.clone() });
        }
        let words = expand::words(rules.as_deref().unwrap_or_default());
        let words: Vec<&[u8]> = words.into_iter().map(str::as_bytes).collect();
        let Catalog { mut access, meanings, login_triggers } =
            query_json(client, include_str!("catalog.sql"), &[&words])?;
        // The roles are of use even without the rest: those that have lost their login lose their connections.
        match self.add_tls(settings, &mut access).and(rules) {
            Ok(rules) => {
                let first =
                    login_triggers.iter().map(|name| expand::reject_for_login_trigger(name));
                let expanded = rules.iter().flat_map(|rule| meanings.expand(rule));
                access.rules = first.chain(expanded).collect();
            }
            Err(error) => access.problem = Some(format!("{error:#}")),
        }
        let number = BuildHasherDefault::<DefaultHasher>::new().hash_one(&access);
        let reading = Reading { begun, number, access: Arc::new(access) };
        self.complete = reading.access.problem.is_none().then(|| (version, reading.clone()));
        Ok(reading)
    }

    fn add_tls(&mut self, settings: Settings, access: &mut Access) -> anyhow::Result<()> {
        let Some(files) = settings.tls_files else { return Ok(()) };
        let credentials = match self.credentials.take() {
            Some((reloaded, known)) if reloaded == settings.reloaded => known,
            _ => files.read(&self.dir.join("pgdata"))?,
        };
        self.credentials = Some((settings.reloaded, credentials.clone()));
        access.certificate = Some((credentials.certificate, credentials.key));
        access.client_authorities = credentials.authorities;
        access.tls = Some(settings.tls);
        Ok(())
    }
}

impl TlsFiles {
    fn read(&self, pgdata: &Path) -> anyhow::Result<Credentials> {
        let text = |path: &PathBuf| {
            let bytes = std::fs::read(pgdata.join(path));
            let bytes = bytes.with_context(|| format!("cannot read {}", path.display()))?;
            anyhow::Ok(String::from_utf8_lossy(&bytes).into_owned())
        };
        Ok(Credentials {
            certificate: text(&self.certificate)?,
            key: private_key::read(pgdata, &self.key, &self.passphrase_command)?,
            authorities: self.authorities.as_ref().map(text).transpose()?,
        })
    }
}
