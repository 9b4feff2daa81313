//! Keeps the volume's record of the writer's parameters up to date (D131). An agent changes them while the server
//! runs, in a file that they include, and waits for the acknowledgement (D132).

use std::io;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use crate::auxiliary::message::Carrier;
use crate::catalog::file;
use crate::daemon::config_files::replace_inherited;
use crate::daemon::host::Host;
use crate::ingest::payload::Rider;
use crate::ingest::state::Shared;
use crate::server::files::replace_file;
use crate::server::parameters::{Given, NOT_RECORDED, Owner, RECORDED_FILE, Record};
use crate::server::process::{Server, ServerConfig};

const LOOK_EVERY: Duration = Duration::from_millis(200);

/// See the module's description.
#[derive(Debug)]
pub(crate) struct Recorder {
    owner: Owner,
    parameters: Vec<(String, String)>,
    server: ServerConfig,
    acknowledgement: PathBuf,
    shared: Arc<Shared>,
    carrier: Arc<Carrier>,
    /// What is known to be durable.
    recorded: Mutex<Option<Given>>,
    /// From the first attempt to write the record on, the catalog may be ahead of what is durable.
    has_written: AtomicBool,
}

impl Recorder {
    /// Starts a thread that records changes while `is_ready`, and ends with `stop`.
    pub(crate) fn start(
        host: &Host<'_>,
        (shared, carrier): (Arc<Shared>, Arc<Carrier>),
        stop: Arc<AtomicBool>,
        is_ready: impl Fn() -> bool + Send + 'static,
    ) -> io::Result<Arc<Recorder>> {
        let recorder = Arc::new(Recorder {
            owner: host.owner(),
            parameters: host.config.settings.clone(),
            server: host.server.clone(),
            acknowledgement: host.config.dir.join(RECORDED_FILE),
            shared,
            carrier,
            recorded: Mutex::default(),
            has_written: AtomicBool::new(false),
        });
        // Without the file, an agent takes this for a daemon that records nothing, and does not wait.
        if let Err(error) = replace_file(&recorder.acknowledgement, NOT_RECORDED.as_bytes()) {
            let error = format!("{error:#}");
            tracing::warn!(error, "a parameter change may be reported before the volume has it");
        }
        let own = Arc::clone(&recorder);
        let run = move || {
            let mut has_failed = false;
            while !stop.load(Ordering::Relaxed) {
                let error = is_ready().then(|| own.record().err()).flatten();
                if let Some(error) = error.as_ref().filter(|_| !has_failed) {
                    let error = format!("{error:#}");
                    tracing::warn!(error, "cannot record the parameters in the volume; retrying");
                }
                has_failed = error.is_some();
                std::thread::sleep(LOOK_EVERY);
            }
        };
        std::thread::Builder::new().name("parameters".to_owned()).spawn(run)?;
        Ok(recorder)
    }

    /// Returns when the volume has the present parameters.
    pub(crate) fn record(&self) -> anyhow::Result<()> {
        let mut recorded = env::lock(&self.recorded);
        let pgdata = self.server.pgdata();
        let given = Given::new(self.owner.clone(), &self.parameters, &pgdata);
        if recorded.as_ref() == Some(&given) {
            return Ok(());
        }
        let stored = Record::of(&self.shared.router().catalog);
        let record = stored.with(&given);
        // If this attempt fails, the volume may have either the old parameters or the new.
        *recorded = None;
        if record != stored || self.has_written.load(Ordering::Relaxed) {
            self.has_written.store(true, Ordering::Relaxed);
            self.carrier.carry(vec![Rider::File(file::PARAMETERS, record.encode().into())])?;
        }
        if replace_inherited(&pgdata, &record, &given)?
            && let Some(server) = Server::running(&self.server)?
        {
            server.reload()?;
        }
        replace_file(&self.acknowledgement, given.lines().as_bytes())?;
        *recorded = Some(given);
        Ok(())
    }
}
