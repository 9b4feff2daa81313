//! The routes that a daemon serves beside its metrics (rule I4).

use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::Context as _;
use axum::extract::{Query, State};
use axum::http::StatusCode;
use axum::routing::get;
use axum::{Json, Router};
use serde::Deserialize;
use serde_json::Value;
use telemetry::Rule;
use tls::Role;

use crate::cpu;
use crate::logs::{self, LogFiles};
use crate::sampler::Sampler;

/// Instances show each other's CPU in Aurora's status functions.
pub const CPU_RULE: Rule = Rule::new("GET /cpu", &[Role::Operator, Role::Instance]);

type Shared = State<(Arc<Sampler>, PathBuf, LogFiles)>;
type Answer = Result<Json<Value>, (StatusCode, String)>;

#[derive(Deserialize)]
struct Options {
    seconds: Option<u64>,
    name: Option<String>,
    from: Option<u64>,
    lines: Option<usize>,
}

pub fn routes(sampler: Arc<Sampler>, instance: &Path, files: LogFiles) -> Router {
    Router::new()
        .route("/cpu", get(|| async { Json(cpu::own_percent()) }))
        .route("/insight", get(report))
        .route("/logs", get(log))
        .with_state((sampler, instance.to_owned(), files))
}

async fn blocking(work: impl FnOnce() -> anyhow::Result<Value> + Send + 'static) -> Answer {
    let outcome = tokio::task::spawn_blocking(work).await.context("the request failed").flatten();
    outcome.map(Json).map_err(|error| (StatusCode::INTERNAL_SERVER_ERROR, format!("{error:#}")))
}

async fn report(State((sampler, ..)): Shared, Query(options): Query<Options>) -> Answer {
    blocking(move || Ok(sampler.report(options.seconds.unwrap_or(3600)))).await
}

/// The list, or a piece of the named file; null if there is none of that name.
async fn log(State((_, instance, files)): Shared, Query(options): Query<Options>) -> Answer {
    blocking(move || {
        let mut all = logs::open(files(&instance));
        let Some(wanted) = options.name else {
            return Ok(all.filter_map(logs::describe).collect());
        };
        let Some((_, file)) = all.find(|(name, _)| *name == wanted) else { return Ok(Value::Null) };
        logs::read(&file, options.from, options.lines.unwrap_or(usize::MAX))
            .context("cannot read the log")
    })
    .await
}
