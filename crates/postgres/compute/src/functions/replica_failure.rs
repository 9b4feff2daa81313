//! A replica's side of `aurora_inject_replica_failure`: it pauses its replay when another instance of its volume asks (D190).

use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering::SeqCst};
use std::time::{Duration, Instant};

use anyhow::{Context as _, anyhow, ensure};
use axum::extract::State;
use axum::http::StatusCode;
use axum::response::{IntoResponse as _, Response};
use axum::routing::post;
use axum::{Extension, Json, Router};
use telemetry::{Caller, Rule, forbidden};
use tls::Role;

use crate::server::worker::Worker;

pub(crate) const RULE: Rule = Rule::new("POST /replica-failure", &[Role::Instance]);
/// No fault lasts long enough for the control plane to replace a node.
const SECONDS_MAX: i64 = 120;

/// Counts failures and promotions. Each ends the failure before it.
static TURN: AtomicU64 = AtomicU64::new(0);

/// How long a fault lasts, and for how much of each second.
pub(super) fn extent(percentage: f64, seconds: i64) -> anyhow::Result<(Duration, Duration)> {
    ensure!((0.0..=100.0).contains(&percentage), "percentage_of_failure must be from 0 to 100");
    ensure!(
        (1..=SECONDS_MAX).contains(&seconds),
        "time_interval must be from 1 to {SECONDS_MAX} seconds"
    );
    Ok((Duration::from_secs(seconds.unsigned_abs()), Duration::from_secs_f64(percentage / 100.0)))
}

/// Leaves replay to a promotion, which resumes it.
pub(crate) fn end() {
    TURN.fetch_add(1, SeqCst);
}

pub(crate) fn routes(dir: &Path) -> Router {
    Router::new().route("/replica-failure", post(serve)).with_state(Worker::new(dir))
}

async fn serve(
    State(worker): State<Worker>,
    caller: Option<Extension<Caller>>,
    body: String,
) -> Response {
    let who = caller
        .and_then(|Extension(caller)| caller.identity)
        .filter(|who| who.role() == Role::Instance);
    if let Some((who, own)) = who.zip(tls::installed())
        && who.volume() != own.identity().volume()
    {
        return forbidden(format!("{who} is not an instance of this volume"));
    }
    let begun =
        tokio::task::spawn_blocking(move || begin(&worker, serde_json::from_str(&body)?)).await;
    let begun = begun.context("the request failed").flatten();
    begun.map(Json).map_err(|error| (StatusCode::BAD_REQUEST, format!("{error:#}"))).into_response()
}

fn begin(worker: &Worker, (percentage, seconds): (f64, i64)) -> anyhow::Result<()> {
    let ((duration, each_second), instance) = (extent(percentage, seconds)?, worker.instance()?);
    let (turn, begun) = (TURN.fetch_add(1, SeqCst) + 1, Instant::now());
    let pause = move |is_paused| {
        TURN.load(SeqCst) == turn && seam::sample::pause_replay(&instance, is_paused).is_ok()
    };
    ensure!(pause(true), "it is not a running replica");
    tracing::warn!(percentage, seconds, "injected fault: replay is paused");
    let rest = Duration::from_secs(1).saturating_sub(each_second);
    let run = move || {
        while begun.elapsed() < duration && pause(true) {
            std::thread::sleep(each_second);
            pause(rest.is_zero());
            std::thread::sleep(rest);
        }
        pause(false);
    };
    std::thread::Builder::new().name("fault".to_owned()).spawn(run).map(drop).map_err(|error| {
        pause(false);
        anyhow!("cannot start a thread: {error}")
    })
}
