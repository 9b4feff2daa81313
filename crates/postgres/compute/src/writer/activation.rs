//! A writer's background workers in a copy: which there are, and how they are released (D163).

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use anyhow::Context as _;
use daemon::activation::{Activator, Identity, Stamp, Workers};
use serde::Deserialize;

use crate::activation::gate::{self, Gate};
use crate::activation::stored::{self, Stored};
use crate::activation::{may_start_workers, unmarked, zero_limit};
use crate::auxiliary::message::Carrier;
use crate::catalog::file;
use crate::daemon::host::Host;
use crate::functions;
use crate::functions::scripts::Scripts;
use crate::ingest::payload::Rider;
use crate::ingest::state::Shared;
use crate::replication::decode_name;
use crate::server::attachment::Attachment;
use crate::server::effective::Effective;
use crate::server::worker::Worker;

/// It takes no connections, so it has nothing of a user's.
const TEMPLATE0: u32 = 4;
/// The library of PostgreSQL's own workers. Its launcher always runs, and acts only for subscriptions.
const CORE: &str = "postgres";
/// Mostly installed for its function. Its workers only fill the buffers, so it counts only where it is preloaded.
const PREWARM: &str = "pg_prewarm";

/// Leaves [`Found`]. Users' objects begin at 16384, and a database with a limit of -2 was being dropped. A subscription's
/// name is in the encoding of its own database, so only there can it be converted to `encoding`.
fn script(encoding: &str) -> String {
    format!(
        "SELECT set_config('sixfold.script_result', json_build_object(
        'databases', ARRAY(SELECT oid::int8 FROM pg_database WHERE datconnlimit <> -2),
        'subscriptions', ARRAY(SELECT encode(convert_to(
            subname::text || CASE WHEN subenabled THEN '' ELSE ' (disabled)' END, '{encoding}'), 'hex') FROM pg_subscription
            WHERE subdbid IN ({TEMPLATE0}, (SELECT oid FROM pg_database WHERE datname = current_database()))),
        'libraries', ARRAY(SELECT DISTINCT probin FROM pg_proc WHERE oid >= 16384 AND probin IS NOT NULL),
        'preloaded', current_setting('shared_preload_libraries'),
        'libdir', (SELECT setting FROM pg_config() WHERE name = 'PKGLIBDIR'),
        'search_path', current_setting('dynamic_library_path'))::text, false)"
    )
}

/// What one database says.
#[derive(Deserialize)]
struct Found {
    databases: BTreeSet<u32>,
    /// In hexadecimal.
    subscriptions: Vec<String>,
    /// Those of its functions. An instance that does not preload one of them may be followed by one that does.
    libraries: Vec<String>,
    preloaded: String,
    libdir: PathBuf,
    search_path: String,
}

impl Found {
    fn subscriptions(&self) -> impl Iterator<Item = String> {
        self.subscriptions.iter().map(|hex| decode_name(hex))
    }

    fn libraries(&self) -> impl Iterator<Item = &str> {
        let preloaded = self.preloaded.split(',').map(|name| name.trim().trim_matches('"'));
        let used = self.libraries.iter().map(String::as_str);
        preloaded.chain(used.filter(|name| short(name) != PREWARM)).filter(|name| !name.is_empty())
    }
}

/// A library's name without its directory and suffix.
fn short(library: &str) -> &str {
    library.rsplit('/').next().unwrap_or(library).trim_end_matches(".so")
}

struct ServerWorkers {
    /// `None` in a volume that was active from the start.
    gate: Option<Gate>,
    worker: Worker,
    scripts: Scripts,
    carrier: Arc<Carrier>,
    stop: Arc<AtomicBool>,
    /// Why a setting keeps workers from starting.
    zero_limit: Option<String>,
}

/// Holds the workers of a copy, has the volume's stamp stored with the next record, and starts the activator's thread.
/// Called before the log is shipped, and before the server starts or is promoted.
pub(super) fn start(
    host: &Host<'_>,
    attachment: &Attachment,
    (shared, carrier): (Arc<Shared>, Arc<Carrier>),
    stop: Arc<AtomicBool>,
) -> anyhow::Result<Arc<Activator>> {
    let identity = Identity::of_writer(&host.control, attachment.volume, &host.config.volume)?;
    let (stamp, settings) = restamp(&shared, identity);
    let gate = if stamp.is_active() {
        gate::prepare(&host.instance, false)?;
        None
    } else {
        Some(Gate::close(&host.instance)?)
    };
    let given = host.given();
    let effective = Effective::new(&shared.router().catalog, &given);
    let altered = if host.config.ignore_alter_system { "" } else { &settings };
    let mut workers = ServerWorkers {
        gate,
        worker: host.server.worker(),
        scripts: Scripts::new(host, shared),
        carrier,
        stop: Arc::clone(&stop),
        zero_limit: zero_limit(effective.entries(), altered),
    };
    let activator = Arc::new(Activator::new(stamp, attachment.epoch.0));
    functions::activation::serve(&activator);
    let (running, control) = (Arc::clone(&activator), host.control.clone());
    let thread = std::thread::Builder::new().name("activation".to_owned());
    thread.spawn(move || running.run(&control, &mut workers, &stop))?;
    Ok(activator)
}

/// Returns the volume's stamp and its `ALTER SYSTEM` settings, as they are from the next record on.
fn restamp(shared: &Shared, identity: Identity) -> (Stamp, String) {
    let router = &mut *shared.router_mut();
    let before = Stored::of(&router.catalog);
    let stamp = before.decide(identity);
    let encoded = stored::encode(&stamp);
    if before.stamp != Some(&encoded) {
        router.riders.add_early_file(file::ACTIVATION, encoded);
    }
    let settings = router.riders.early_file(file::AUTO_CONF).or(before.settings);
    let settings = settings.cloned().unwrap_or_default();
    let kept = unmarked(&settings);
    let text = String::from_utf8_lossy(&kept).into_owned();
    if kept != settings {
        router.riders.add_early_file(file::AUTO_CONF, kept.into());
    }
    (stamp, text)
}

impl Workers for ServerWorkers {
    fn is_up(&mut self) -> bool {
        self.worker.writer_status().is_ok()
    }

    fn find(&mut self) -> anyhow::Result<Vec<String>> {
        let (mut held, mut judged) = (BTreeSet::new(), BTreeSet::new());
        let mut starting = BTreeSet::new();
        let mut take = |result: &str| {
            let found: Found = serde_json::from_str(result)?;
            held.extend(found.subscriptions().map(|name| format!("subscription {name}")));
            for library in found.libraries().filter(|library| judged.insert((*library).to_owned()))
            {
                if may_start_workers(library, &found.libdir, &found.search_path) {
                    starting.insert(short(library).to_owned());
                }
            }
            Ok(found.databases)
        };
        let may_go_on = || !self.stop.load(Ordering::Relaxed);
        let mut done = BTreeSet::from([TEMPLATE0]);
        let mut run = |encoding| {
            self.scripts.run_everywhere(&script(encoding), &mut done, &may_go_on, &mut take)
        };
        // Not every name has a UTF-8 form. The second attempt takes the remaining databases' names as they are.
        run("UTF8").or_else(|_| run("SQL_ASCII"))?;
        for (library, kind) in self.gate.as_ref().context("nothing is held")?.workers()? {
            if library != CORE && !starting.contains(short(&library)) {
                held.insert(format!("worker \"{kind}\""));
            }
        }
        held.extend(starting.iter().map(|library| format!("workers of {library}")));
        Ok(held.into_iter().collect())
    }

    fn store(&mut self, stamp: &Stamp) -> anyhow::Result<()> {
        self.carrier.carry(vec![Rider::File(file::ACTIVATION, stored::encode(stamp))])
    }

    fn release(&mut self) -> anyhow::Result<()> {
        self.gate.as_ref().map_or(Ok(()), Gate::open)
    }

    fn obstacle(&mut self) -> Option<String> {
        self.zero_limit.clone()
    }
}
