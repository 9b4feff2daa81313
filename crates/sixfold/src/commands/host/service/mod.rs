//! The host service: the one root process of a host that administrators' commands can ask to look at the host, change
//! its files and restart its services. It is on no data path, and keeps no state of its own.
//!
//! [`manager`] speaks to systemd or `sixfold services run`, and [`inspect`] builds the report.

pub(crate) mod certificates;
mod domain;
mod inspect;
pub(crate) mod manager;
pub(crate) mod secrets;

use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use anyhow::{Context as _, ensure};
use axum::extract::{Request, State};
use axum::http::StatusCode;
use axum::middleware::{Next, from_fn};
use axum::response::{IntoResponse as _, Response};
use axum::routing::{get, post};
use axum::{Json, Router};
use env::{RealDisk, recipes};
use manager::Manager;
use registry::{Client, HostMark, Problem, ProblemCode};
use serde::Serialize;
use serde_json::Value;
use telemetry::{Caller, Metrics, forbidden};
use tls::{Identity, Role};

use super::checkup::Checkup;
use super::etcd::Etcd;
use super::instances::stopped_file;
use super::local::LocalHost;
use super::report::{HOST_PORT, Restart};
use crate::cli::FileArg;
use crate::cli::security::ServiceTls;
use crate::commands::init::plan::{ETCD_PORT, Plan};
use crate::commands::service::begin;
use crate::commands::services::paths::Paths;
use system::signals;

const MARK_CHECK_EVERY: Duration = Duration::from_millis(500);

/// What the routes and threads share.
#[derive(Debug)]
pub(crate) struct Context {
    pub paths: Paths,
    pub name: String,
    pub address: IpAddr,
    pub manager: Manager,
    /// Found at the start: after an upgrade, this process's own executable has no name any more.
    program: PathBuf,
    join_file: Mutex<()>,
}

impl Context {
    /// Changes the join file atomically. Fields that `change` leaves alone stay, even if this version does not know them.
    pub fn update_join_file(&self, change: impl FnOnce(&mut Value)) -> anyhow::Result<()> {
        let _alone = self.join_file.lock().unwrap_or_else(PoisonError::into_inner);
        let file = self.paths.join_file();
        let failed = || format!("cannot read {}", file.display());
        let bytes = std::fs::read(&file).with_context(failed)?;
        let mut plan: Value = serde_json::from_slice(&bytes).with_context(failed)?;
        ensure!(plan.is_object(), "{} is not a join file", file.display());
        change(&mut plan);
        Ok(recipes::replace(&RealDisk, &file, format!("{plan:#}\n").as_bytes())?)
    }
}

/// Answers a request with the outcome of work that may block.
pub(crate) async fn respond<A: Serialize + Send + 'static>(
    context: Arc<Context>,
    work: impl FnOnce(&Context) -> anyhow::Result<A> + Send + 'static,
) -> Response {
    let outcome = tokio::task::spawn_blocking(move || work(&context)).await;
    match outcome.map_err(anyhow::Error::from).flatten() {
        Ok(answer) => Json(answer).into_response(),
        Err(error) => {
            let problem = Problem { code: ProblemCode::Internal, message: format!("{error:#}") };
            (StatusCode::INTERNAL_SERVER_ERROR, Json(problem)).into_response()
        }
    }
}

fn routes() -> Router<Arc<Context>> {
    let restart = |State(context), Json(Restart { name })| {
        respond(context, move |context| context.manager.restart(&context.paths, &name))
    };
    let retire =
        |State(context)| respond(context, |context| context.manager.retire(&context.paths));
    Router::new()
        .route("/host", get(|State(context)| respond(context, inspect::report)))
        .route("/host/servers", get(|State(context)| respond(context, |_| Ok(inspect::servers()))))
        .route(
            "/host/checkup",
            get(|State(context)| respond(context, |context| Checkup::of_host(&context.paths))),
        )
        .route("/host/restart", post(restart))
        .route("/host/retire", post(retire))
        .merge(certificates::routes())
        .merge(secrets::routes())
        .merge(domain::routes())
        .route_layer(from_fn(only_hosts_administrators))
}

/// Other servers also admit control processes, and plaintext while `sixfold cert mode` allows it. The API server is an
/// administrator too, but its key belongs to the services' user, who must not act as root through this service.
async fn only_hosts_administrators(request: Request, next: Next) -> Response {
    let caller = request.extensions().get::<Caller>().and_then(|caller| caller.identity.as_ref());
    let is_api =
        |identity: &Identity| identity.name().is_some_and(|name| name.starts_with("api-host"));
    if caller.is_some_and(|identity| identity.role() == Role::Admin && !is_api(identity)) {
        return next.run(request).await;
    }
    forbidden("the host service is only for administrators, over TLS".to_owned())
}

/// Runs the service until it is asked to stop.
pub(super) fn run(paths: Paths) -> anyhow::Result<()> {
    let LocalHost { name, address, control, identity } = LocalHost::read(&paths)?;
    begin("host", &name, &FileArg { config: None })?;
    signals::install()?;
    ensure!(
        identity.is_some(),
        "the host service needs TLS; set `tls` in {}",
        paths.config("agent").display()
    );
    certificates::renewal::renew(&paths).warn();
    ServiceTls { tls: identity, audit_log: None }.install("admin")?;
    let program = std::env::current_exe().context("cannot locate the sixfold executable")?;
    let (manager, metrics) = (Manager::find(&paths), Metrics::new("host", &name));
    let context =
        Arc::new(Context { paths, name, address, manager, program, join_file: Mutex::default() });
    certificates::renewal::start(&context, &metrics)?;
    let listen = SocketAddr::new(address, HOST_PORT).to_string();
    let _server = telemetry::serve_http(&listen, &metrics, routes().with_state(context.clone()))?;
    let control = Client::new(&control);
    let noted = Arc::clone(&context);
    let thread = std::thread::Builder::new().name("etcd".into());
    thread.spawn(move || note_etcd_has_run(&noted)).context("cannot start a thread")?;
    let clear = move || clear_stopped_mark(&context, &control);
    std::thread::Builder::new()
        .name("mark".into())
        .spawn(clear)
        .context("cannot start a thread")?;
    tracing::info!(listen, "host service is running");
    signals::wait();
    Ok(())
}

/// Records in the join file that etcd has had a quorum, so that a host that joins with it later cannot take the
/// installation for a new one.
fn note_etcd_has_run(context: &Context) {
    let is_noted = || Plan::read(&context.paths.join_file()).is_ok_and(|plan| plan.has_run);
    let address = SocketAddr::new(context.address, ETCD_PORT);
    while context.paths.config("etcd").exists() && !is_noted() {
        if Etcd::new(&context.paths, &context.name, address).is_ok_and(|etcd| etcd.is_healthy())
            && let Err(error) = context.update_join_file(|plan| plan["has_run"] = true.into())
        {
            tracing::warn!(error = format!("{error:#}"), "cannot update the join file; retrying");
        }
        std::thread::sleep(MARK_CHECK_EVERY);
    }
}

/// Tells the control plane whenever this host has been started again after a stop.
fn clear_stopped_mark(context: &Context, control: &Client) {
    let (file, key) = (stopped_file(&context.paths.agent()), HostMark::Stopped.key(&context.name));
    loop {
        // The file is read last, since a stop creates it before the mark.
        if matches!(control.document(&key), Ok(Some(_))) && !file.exists() {
            match control.mark_host(&context.name, HostMark::Stopped, false) {
                Ok(()) => tracing::info!("this host is back in service"),
                Err(error) => {
                    tracing::warn!(%error, "cannot return this host to service; retrying")
                }
            }
        }
        std::thread::sleep(MARK_CHECK_EVERY);
    }
}
