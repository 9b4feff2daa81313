//! One server of the API, and the steps that every action goes through.

use std::collections::BTreeMap;
use std::sync::Arc;

use prometheus_client::metrics::counter::Counter;
use registry::Client;
use serde_json::Value;
use telemetry::Metrics;
use tokio::sync::Semaphore;

use crate::actions::{self, overview};
use crate::keys::AccessKey;
use crate::model::defaults::Defaults;
use crate::model::discovery::Discovery;
use crate::model::names::SNAPSHOT;
use crate::model::snapshots::{self, Status};
use crate::model::state::State;
use crate::model::store::CONFLICT;
use crate::model::timelines::Timelines;
use crate::reconcile::{self, Wakeup};
use crate::{Backend, Error, Params, Result};

/// The region of a server that is given none.
pub const REGION_DEFAULT: &str = "us-east-1";

/// An action whose record was changed by another request starts again, so many times.
const CONFLICTS_MAX: usize = 8;
/// Requests that are served at a time.
const REQUESTS_MAX: usize = 64;

/// The settings of a server.
#[derive(Clone, Debug, Default)]
pub struct Config {
    /// The same across restarts, and different from that of every other server.
    pub name: String,
    /// The region that it serves.
    pub region: String,
    /// Where other regions reach this region's control plane.
    pub advertised_control: String,
    /// The control planes of other regions, by region.
    pub peers: BTreeMap<String, String>,
}

/// Who makes a request.
#[derive(Clone, Copy)]
pub struct Caller<'a> {
    /// The key that it has authenticated with.
    pub key: &'a AccessKey,
    /// Its address, for the audit log.
    pub address: &'a str,
}

/// One server.
pub struct Api {
    pub(crate) config: Config,
    pub(crate) control: Client,
    pub(crate) backend: Arc<dyn Backend>,
    pub(crate) timelines: Arc<Timelines>,
    discovery: Arc<Discovery>,
    pub(crate) defaults: Defaults,
    pub(crate) wakeup: Wakeup,
    slots: Arc<Semaphore>,
    actions: Counter,
    failures: Counter,
}

impl Api {
    /// A server. It finishes no long action until [`Api::start`].
    #[must_use]
    pub fn new(
        config: Config,
        control: Client,
        backend: Arc<dyn Backend>,
        metrics: &Metrics,
    ) -> Arc<Api> {
        Arc::new(Api {
            config,
            discovery: Arc::new(Discovery::new(control.clone(), Arc::clone(&backend))),
            control,
            timelines: Arc::new(Timelines::new(Arc::clone(&backend))),
            backend,
            defaults: Defaults::default(),
            wakeup: Wakeup::default(),
            slots: Arc::new(Semaphore::new(REQUESTS_MAX)),
            actions: metrics.counter("api_actions", "Authenticated requests for an action"),
            failures: metrics
                .counter("api_failures", "Those that failed through no fault of the caller"),
        })
    }

    /// Starts the reconciler, which runs until the process ends.
    ///
    /// # Errors
    /// When its thread cannot be started.
    pub fn start(self: Arc<Self>) -> std::io::Result<()> {
        std::thread::Builder::new()
            .name("reconciler".into())
            .spawn(move || reconcile::run(&self))
            .map(drop)
    }

    /// Its control plane.
    #[must_use]
    pub fn control(&self) -> &Client {
        &self.control
    }

    /// Runs a request's blocking work on a thread of its own.
    ///
    /// # Errors
    /// Those of the work, or `Throttling` when too many requests are being served.
    pub async fn blocking<T: Send + 'static>(
        self: Arc<Self>,
        work: impl FnOnce(&Api) -> Result<T> + Send + 'static,
    ) -> Result<T> {
        let slot = Arc::clone(&self.slots).try_acquire_owned().map_err(|_| {
            Error::new(
                "Throttling",
                format!("{REQUESTS_MAX} requests are being served; retry shortly"),
            )
        })?;
        let task = tokio::task::spawn_blocking(move || {
            let _slot = slot;
            work(&self)
        });
        task.await.map_err(|error| Error::new("InternalFailure", error))?
    }

    /// Carries out the action that the parameters name. The result has AWS's field names.
    ///
    /// # Errors
    /// When it is refused or fails.
    pub fn call(&self, caller: Caller<'_>, params: &Params) -> Result<Value> {
        self.actions.inc();
        let action = actions::find(params)?;
        let Caller { key, address } = caller;
        let described = format!("{} by key {} ({})", actions::summary(params), key.id, key.name);
        if key.read_only && action.needs_full_key() {
            tls::audit::refused(None, address, &described, "the key is read-only");
            let message =
                format!("access key {} is read-only and may not call {}", key.id, action.name);
            return Err(Error::new("AccessDenied", message));
        }
        let outcome = action.check(params).and_then(|()| {
            if action.concerns_snapshots(params) && !self.names_changing_snapshot(params)? {
                self.discovery.refresh();
            }
            let attempts = (0..CONFLICTS_MAX).map(|_| action.run(&State::load(self)?, params));
            let mut settled =
                attempts.filter(|outcome| !outcome.as_ref().is_err_and(|e| e.code == CONFLICT));
            settled
                .next()
                .unwrap_or_else(|| Err(Error::unavailable("the resource keeps changing; retry")))
        });
        if outcome.as_ref().is_err_and(|error| error.status() >= 500) {
            self.failures.inc();
        }
        if !action.only_reads() {
            self.wakeup.ring();
            let result = outcome.as_ref().map_or_else(|error| error.code, |_| "OK");
            tls::audit::changed(None, address, &described, result);
        }
        outcome
    }

    /// Whether the request is about a snapshot that is being taken or deleted. Waiters poll those, and reading the
    /// backup would not change their records.
    fn names_changing_snapshot(&self, params: &Params) -> Result<bool> {
        let Some(given) = params.text("DBClusterSnapshotIdentifier") else { return Ok(false) };
        let name = SNAPSHOT.name_in(&self.config.region, given);
        let all = snapshots::all(&self.control)?;
        Ok(matches!(
            snapshots::matching(&all, &name)[..],
            [only] if matches!(only.value.status, Status::Creating | Status::Deleting)
        ))
    }

    /// What an instance has done in the last so many seconds. Only a full key gets the statements' text.
    #[doc(hidden)]
    pub fn insight(&self, key: &AccessKey, instance: &str, seconds: u64) -> Result<Value> {
        actions::inside::report(&State::load(self)?, instance, seconds, !key.read_only)
    }

    /// Every resource, and the restorable periods and events of one cluster: this one if it exists, or else the first.
    ///
    /// # Errors
    /// When the control plane does not answer.
    pub fn overview(&self, cluster: &str) -> Result<Value> {
        self.discovery.refresh_in_background();
        overview::describe(&State::load(self)?, cluster)
    }
}
