//! The daemon's side of pooled endpoints. Each pool keeps one question open here.
//!
//! - D400: pools learn who may log in from a daemon, and only while its cluster has pooled endpoints or belongs to a global database.
//! - D401: before a server ends its sessions in good order, the pools get a few seconds to finish their transactions and leave.
//! - `read-only-pools-leave`: before a replica is promoted, the pools that must never reach a writer leave it.
//!
//! Reading order: [`tokens`] and [`rule_files`] (the text of `pg_hba.conf`), [`loaded`] (the rules that the server has loaded),
//! [`expand`] (groups and patterns as lists of names), [`access`] (all that a pool is told).

mod access;
mod expand;
mod loaded;
mod rule_files;
mod tokens;

use std::collections::BTreeMap;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::sync::{Arc, LazyLock, Mutex, Weak};
use std::time::{Duration, Instant};

use axum::http::StatusCode;
use axum::response::{IntoResponse as _, Response};
use axum::routing::post;
use axum::{Extension, Json, Router};
use env::lock;
use registry::pool_access::{Access, Answer, Confirm, Confirmation, Question};
use registry::{Client, InstanceRole};
use telemetry::{Caller, Rule, forbidden};
use tls::Role;
use tokio::sync::watch;
use types::VolumeId;

use self::access::Reader;
use crate::ingest::state::Shared;

pub(crate) const RULE: Rule = Rule::new("POST /pooler", &[Role::Router]).routine();
pub(crate) const CONFIRM_RULE: Rule = Rule::new("POST /pooler/access", &[Role::Router]).routine();
/// How long pooled transactions may delay a stop.
pub(crate) const LEAVE_WITHIN: Duration = Duration::from_secs(5);
/// How long a router that does not react may delay a promotion.
const LEAVE_REPLICA_WITHIN: Duration = Duration::from_secs(2);
const ANSWER_WITHIN: Duration = Duration::from_secs(5);
/// A pool that has had no question open for so long is gone.
const GONE_AFTER: Duration = Duration::from_secs(1);
const POOLS_MAX: usize = 256;
const LOOK_EVERY: Duration = Duration::from_millis(25);
const LEAVE_POLL_EVERY: Duration = Duration::from_millis(2);
/// A change of these is usually followed by a reload.
const CONFIGURATION: [&str; 3] = ["pg_hba.conf", "postgresql.conf", "postgresql.auto.conf"];
/// Neither they nor the WAL show a changed certificate or an expired password.
const READ_EVERY: Duration = Duration::from_secs(10);
/// A commit is visible only a moment after it is logged, so a change is read again.
const READ_AGAIN_AFTER: [Duration; 2] = [Duration::from_millis(200), Duration::from_secs(1)];

static NEWS: LazyLock<watch::Sender<News>> = LazyLock::new(watch::Sender::default);
static POOLS: Mutex<BTreeMap<u64, Pool>> = Mutex::new(BTreeMap::new());
static SERVER: Mutex<Server> = Mutex::new(Server {
    volume: None,
    writer: Weak::new(),
    starts: 0,
    is_ending: false,
    is_pooled: false,
});

#[derive(Default)]
struct News {
    is_stopping: bool,
    is_writer: bool,
    access: Option<(u64, Arc<Access>)>,
}

impl News {
    fn must_leave(&self, question: &Question) -> bool {
        self.is_stopping || (self.is_writer && question.replicas_only)
    }
}

struct Pool {
    open_questions: usize,
    answered: Instant,
    has_left: bool,
    replicas_only: bool,
}

impl Pool {
    fn is_present(&self) -> bool {
        self.open_questions > 0 || self.answered.elapsed() < GONE_AFTER
    }
}

struct Server {
    volume: Option<VolumeId>,
    writer: Weak<Shared>,
    /// Counts the times that a server has become ready.
    starts: u64,
    is_ending: bool,
    /// The control plane's last word on whether routers may know the roles.
    is_pooled: bool,
}

/// A question that is not answered yet. It is also dropped when its caller hangs up.
struct Open(u64);

impl Drop for Open {
    fn drop(&mut self) {
        if let Some(pool) = lock(&POOLS).get_mut(&self.0) {
            pool.open_questions -= 1;
            pool.answered = Instant::now();
        }
    }
}

/// The routes for the instance in `dir`. Their thread starts with the first question.
pub(crate) fn routes(dir: &Path, control: &Client) -> Router {
    let reader = Arc::new(Reader::new(dir));
    let (pgdata, control, own_reader) = (dir.join("pgdata"), control.clone(), Arc::clone(&reader));
    let work = Arc::new(Mutex::new(Some(move || watch_access(&pgdata, &control, &own_reader))));
    let ask = move |caller, question| {
        if let Some(work) = lock(&work).take()
            && let Err(error) = std::thread::Builder::new().name("pools".to_owned()).spawn(work)
        {
            tracing::error!(%error, "cannot start a thread; pooled endpoints will admit nobody");
        }
        answer(caller, question)
    };
    let confirm = move |caller, request| confirm(Arc::clone(&reader), caller, request);
    Router::new().route("/pooler", post(ask)).route("/pooler/access", post(confirm))
}

/// The refusal for a router that serves only another cluster.
fn refuse_stranger(caller: Option<Extension<Caller>>) -> Option<Response> {
    let who = caller.and_then(|Extension(caller)| caller.identity)?;
    let is_stranger = Some(who.volume()?) != tls::installed()?.identity().volume();
    is_stranger.then(|| forbidden(format!("{who} serves another cluster")))
}

async fn confirm(
    reader: Arc<Reader>,
    caller: Option<Extension<Caller>>,
    Json(request): Json<Confirm>,
) -> Response {
    if let Some(refusal) = refuse_stranger(caller) {
        return refusal;
    }
    let arrived = Instant::now();
    let age_max = Duration::from_millis(request.age_ms_max.into());
    let read = tokio::task::spawn_blocking(move || {
        anyhow::ensure!(lock(&SERVER).is_pooled, "it has not heard that its cluster has a pooler");
        let reading = reader.read_since(arrived.checked_sub(age_max).unwrap_or(arrived))?;
        Ok(Confirmation {
            age_ms: u32::try_from(arrived.duration_since(reading.begun).as_millis())?,
            number: reading.number,
            access: (reading.number != request.known).then(|| Access::clone(&reading.access)),
        })
    });
    match read.await.unwrap_or_else(|error| Err(error.into())) {
        Ok(confirmation) => Json(confirmation).into_response(),
        Err(error) => (StatusCode::SERVICE_UNAVAILABLE, format!("{error:#}")).into_response(),
    }
}

async fn answer(caller: Option<Extension<Caller>>, Json(question): Json<Question>) -> Response {
    if let Some(refusal) = refuse_stranger(caller) {
        return refusal;
    }
    let Some(_open) = register(&question) else {
        return forbidden(format!("an instance serves at most {POOLS_MAX} pools"));
    };
    let is_newer =
        |news: &News| news.access.as_ref().is_some_and(|(number, _)| *number != question.access);
    // A pool that is still leaving asks again by itself.
    if !question.is_stopping || question.has_left {
        let mut news = NEWS.subscribe();
        let changed = news
            .wait_for(|news| news.must_leave(&question) != question.is_stopping || is_newer(news));
        tokio::time::timeout(ANSWER_WITHIN, changed).await.ok();
    }
    let news = NEWS.borrow();
    let access = news.access.as_ref().filter(|_| is_newer(&news));
    Json(Answer {
        is_stopping: news.must_leave(&question),
        is_writer: news.is_writer,
        can_confirm: true,
        access: access.map(|(number, access)| (*number, Access::clone(access))),
    })
    .into_response()
}

fn register(question: &Question) -> Option<Open> {
    let mut pools = lock(&POOLS);
    pools.retain(|_, pool| pool.is_present());
    if pools.len() >= POOLS_MAX && !pools.contains_key(&question.pool) {
        return None;
    }
    let open_questions = pools.get(&question.pool).map_or(0, |pool| pool.open_questions) + 1;
    pools.insert(
        question.pool,
        Pool {
            open_questions,
            answered: Instant::now(),
            has_left: question.has_left,
            replicas_only: question.replicas_only,
        },
    );
    Some(Open(question.pool))
}

pub(crate) fn set_volume(volume: VolumeId) {
    lock(&SERVER).volume = Some(volume);
}

/// The writer's log shows when roles change.
pub(crate) fn follow_writer(shared: &Arc<Shared>) {
    lock(&SERVER).writer = Arc::downgrade(shared);
}

/// Lets the pools use a server that has become ready.
pub(crate) fn admit(role: InstanceRole) {
    let mut server = lock(&SERVER);
    (server.starts, server.is_ending) = (server.starts + 1, false);
    NEWS.send_modify(|news| {
        news.is_stopping = false;
        news.is_writer = role == InstanceRole::Writer;
    });
}

/// Asks the pools that must never reach a writer to leave.
pub(crate) fn announce_promotion() {
    NEWS.send_modify(|news| news.is_writer = true);
}

/// Waits for them, as the last step before the promotion.
pub(crate) fn wait_for_read_only_pools() {
    if !wait_for(|pool| pool.replicas_only, LEAVE_REPLICA_WITHIN) {
        tracing::warn!("a read-only pool has not left this replica before its promotion");
    }
}

/// Takes [`dismiss`] back, unless the server is stopping by now.
pub(crate) fn readmit() {
    let server = lock(&SERVER);
    NEWS.send_modify(|news| news.is_stopping = server.is_ending);
}

/// Asks the pools to leave.
pub(crate) fn dismiss() {
    if !NEWS.borrow().is_stopping {
        // A pool that has left because this is the writer will not say so again.
        lock(&POOLS).values_mut().for_each(|pool| pool.has_left &= pool.replicas_only);
        NEWS.send_modify(|news| news.is_stopping = true);
    }
}

/// Returns whether all have left within `limit`.
pub(crate) fn wait_until_left(limit: Duration) -> bool {
    wait_for(|_| true, limit)
}

fn wait_for(must_leave: fn(&Pool) -> bool, limit: Duration) -> bool {
    let begun = Instant::now();
    while lock(&POOLS).values().any(|pool| must_leave(pool) && pool.is_present() && !pool.has_left)
    {
        if begun.elapsed() > limit {
            return false;
        }
        std::thread::sleep(LEAVE_POLL_EVERY);
    }
    true
}

/// Before a stop.
pub(crate) fn drain() {
    lock(&SERVER).is_ending = true;
    dismiss();
    if !wait_until_left(LEAVE_WITHIN) {
        tracing::warn!("some pooled transactions are still open and will be aborted");
    }
}

/// Keeps [`News::access`] current while there is a pool.
fn watch_access(pgdata: &Path, control: &Client, reader: &Reader) {
    let (mut seen, mut due, mut is_pooled) = (None, Vec::new(), false);
    loop {
        std::thread::sleep(LOOK_EVERY);
        if !lock(&POOLS).values().any(Pool::is_present) {
            seen = None;
            lock(&SERVER).is_pooled = false;
            NEWS.send_if_modified(|news| news.access.take().is_some());
            continue;
        }
        let server = lock(&SERVER);
        let (volume, writer, starts) = (server.volume, server.writer.upgrade(), server.starts);
        drop(server);
        let roles = writer.map(|shared| shared.router().riders.catalog_writes.role_changes);
        let files = CONFIGURATION.map(|name| {
            pgdata.join(name).metadata().ok().map(|file| (file.ctime(), file.ctime_nsec()))
        });
        let changes = Some((starts, roles, files));
        let now = Instant::now();
        if std::mem::replace(&mut seen, changes) != changes {
            due = READ_AGAIN_AFTER.iter().map(|after| now + *after).collect();
        } else if due.extract_if(.., |at| *at <= now).count() == 0 {
            continue;
        }
        // Without a control plane, its last answer holds.
        is_pooled = volume.and_then(|volume| control.is_pooled(volume).ok()).unwrap_or(is_pooled);
        lock(&SERVER).is_pooled = is_pooled;
        let mut pause = READ_AGAIN_AFTER[0];
        match is_pooled.then(|| reader.read_since(now)).transpose() {
            Ok(reading) => {
                let access = reading.map(|reading| (reading.number, reading.access));
                pause = if is_pooled { READ_EVERY } else { pause };
                NEWS.send_modify(|news| news.access = access);
            }
            Err(error) => {
                tracing::debug!(error = format!("{error:#}"), "cannot read the roles for the pools")
            }
        }
        if due.is_empty() {
            due.push(Instant::now() + pause);
        }
    }
}
