//! When a writer's server may commit: within a global database's RPO limit (D105), not during a blue/green switchover,
//! and for clients not after one has replaced the volume.
//!
//! - D402: only the control plane's word that the attempt has failed ends a freeze. So blue commits nothing between the
//!   position that green has confirmed and the move of the name, whatever becomes of the process that runs the switchover.

use std::path::Path;
use std::sync::Mutex;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use axum::http::StatusCode;
use axum::response::IntoResponse as _;
use axum::routing::post;
use axum::{Json, Router};
use env::lock;
use registry::Client;
use registry::blue_green::Freeze;
use seam::SharedBoard;
use types::VolumeId;

use crate::pools;
use crate::server::attachment::Attachment;
use crate::server::worker::Worker;

/// The last writer of this daemon.
static WRITER: Mutex<Option<Writer>> = Mutex::new(None);

struct Writer {
    board: SharedBoard,
    volume: VolumeId,
    epoch: u64,
    attempt: Option<u64>,
    is_frozen: bool,
}

impl Writer {
    fn apply(&self) {
        let was_held = !self.board.may_commit();
        let left =
            if self.is_frozen { Some(Duration::ZERO) } else { daemon::region::commit_time_left() };
        self.board.set_refuses_commits(daemon::green::is_replaced());
        self.board.set_awaits_name(daemon::green::awaits_name());
        self.board.let_commit(left);
        if was_held && self.board.may_commit() {
            tracing::info!("commits continue");
        }
    }
}

/// For a writer that has just opened the volume. An earlier epoch's attempt can no longer succeed.
pub(crate) fn begin(board: SharedBoard, attachment: &Attachment) {
    let (volume, epoch) = (attachment.volume, attachment.epoch.0);
    lock(&WRITER).insert(Writer { board, volume, epoch, attempt: None, is_frozen: false }).apply();
}

/// Gives the server its deadline for commits.
pub(crate) fn limit() {
    lock(&WRITER).iter().for_each(Writer::apply);
}

pub(crate) fn routes(dir: &Path, control: &Client) -> Router {
    let (worker, control) = (Worker::new(dir), control.clone());
    let serve = move |Json(request)| async move {
        let frozen = tokio::task::spawn_blocking(move || freeze(&worker, control, request)).await;
        let frozen = frozen.context("the request failed").flatten();
        frozen
            .map(Json)
            .map_err(|error| (StatusCode::CONFLICT, format!("{error:#}")))
            .into_response()
    };
    Router::new().route("/freeze", post(serve))
}

fn freeze(worker: &Worker, control: Client, request: Freeze) -> anyhow::Result<u64> {
    let Freeze { attempt, epoch, drain_ms } = request;
    let mut guard = lock(&WRITER);
    let writer =
        guard.as_mut().filter(|writer| writer.epoch == epoch).context("the writer has changed")?;
    if writer.attempt != Some(attempt) {
        ensure!(writer.attempt.is_none(), "the previous attempt is still ending");
        let volume = writer.volume;
        std::thread::Builder::new()
            .name("freeze".to_owned())
            .spawn(move || thaw_later(&control, volume, request))?;
        writer.attempt = Some(attempt);
        pools::dismiss();
    }
    drop(guard);
    let limit = Duration::from_millis(drain_ms).min(pools::LEAVE_WITHIN);
    ensure!(pools::wait_until_left(limit), "a pooled transaction took more than {drain_ms} ms");

    let mut guard = lock(&WRITER);
    let writer = guard
        .as_mut()
        .filter(|writer| writer.attempt == Some(attempt))
        .context("the attempt has ended")?;
    writer.is_frozen = true;
    writer.apply();
    drop(guard);
    let position = worker.writer_status()?.inserted;
    worker.emit(1).map(|()| position)
}

fn thaw_later(control: &Client, volume: VolumeId, request: Freeze) {
    let is_frozen_for_it = |writer: &Writer| writer.attempt == Some(request.attempt);
    let is_wanted = || lock(&WRITER).as_ref().is_some_and(is_frozen_for_it);
    if daemon::green::has_attempt_failed(control, volume, request, is_wanted)
        && let Some(writer) = lock(&WRITER).as_mut().filter(|writer| is_frozen_for_it(writer))
    {
        (writer.attempt, writer.is_frozen) = (None, false);
        writer.apply();
        pools::readmit();
    }
}
