//! This host's certificates. [`renewal`] keeps them valid without any other host. [`rotation`] takes the steps that
//! replace the CAs, and [`observe`] checks that the running processes have followed.

pub(crate) mod observe;
pub(super) mod renewal;
pub(crate) mod rotation;

use std::cell::RefCell;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use anyhow::Context as _;
use axum::extract::State;
use axum::routing::get;
use axum::{Json, Router};
use observe::{Listener, Pending, etcd_listeners, listeners};
use rotation::{Record, Step, StepRequest, authorities, own_cas};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use tls::{Authority, Certificate, Identity, Renewable, Role};

use super::{Context, respond};
use crate::commands::host::report::HOST_PORT;
use crate::commands::init::plan::Ca;

/// `GET` returns a [`Status`].
pub(crate) const STATUS_PATH: &str = "/host/certificates";
/// `POST` takes a [`StepRequest`], and `GET` returns what is still [`Pending`].
pub(crate) const ROTATION_PATH: &str = "/host/certificates/rotation";
/// A day less than the default, which is a year.
const LASTING: Duration = Duration::from_secs(364 * 24 * 60 * 60);

/// What a rotation needs to know of a host before it begins or continues.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Status {
    /// The host's latest rotation.
    pub rotation: Option<Progress>,
    /// The names of trusted CAs that belong to other installations, such as other regions.
    pub foreign_cas: Vec<String>,
    /// Why certificates cannot be renewed.
    pub problems: Vec<String>,
}

/// A host's [`Record`], without its secrets.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Progress {
    pub id: String,
    pub step: Step,
    pub has_own_ca: bool,
}

/// The identities that `init` and `join` create for services name the host's address.
fn is_of_person(role: Role, certificate: &Certificate) -> bool {
    matches!(role, Role::Admin | Role::Operator) && certificate.hosts.is_empty()
}

/// Whether a certificate is meant to end: a person's that was issued for less than a year.
pub(crate) fn is_meant_to_end(role: Role, certificate: &Certificate, valid_for: Duration) -> bool {
    is_of_person(role, certificate) && valid_for < LASTING
}

fn is_personal(one: &Renewable) -> bool {
    is_of_person(one.identity.role(), &one.certificate)
}

fn is_temporary(one: &Renewable) -> bool {
    is_meant_to_end(one.identity.role(), &one.certificate, one.valid_for)
}

/// The identities beside a host's CA that are meant to end.
pub(crate) fn temporary_identities(authority: &Authority) -> anyhow::Result<Vec<Identity>> {
    let found = RefCell::new(Vec::new());
    // Every identity is shown to the closure, and none is renewed.
    authority.renew_due(|one| {
        found.borrow_mut().extend(is_temporary(one).then(|| one.identity.clone()));
        true
    })?;
    Ok(found.into_inner())
}

/// Held while the CAs or their copies in the join file change.
fn lock() -> MutexGuard<'static, ()> {
    static CHANGING: Mutex<()> = Mutex::new(());
    CHANGING.lock().unwrap_or_else(PoisonError::into_inner)
}

pub(super) fn routes() -> Router<Arc<Context>> {
    let take = |State(context), Json(request): Json<StepRequest>| {
        respond(context, move |context| {
            let _alone = lock();
            Record::advance(&context.paths, request)?;
            update_join_file(context)
        })
    };
    Router::new()
        .route(STATUS_PATH, get(|State(context)| respond(context, status)))
        .route(ROTATION_PATH, get(|State(context)| respond(context, pending)).post(take))
}

/// Puts the CAs that sign into the join file, for the hosts that join later.
fn update_join_file(context: &Context) -> anyhow::Result<()> {
    let (file, [ca, etcd_ca]) = (context.paths.join_file(), authorities(&context.paths)?);
    let current = [("ca", ca.signer()?), ("etcd_ca", etcd_ca.signer()?)];
    let bytes = std::fs::read(&file).with_context(|| format!("cannot read {}", file.display()))?;
    let plan: Value = serde_json::from_slice(&bytes).unwrap_or_default();
    if current.iter().all(|(key, signer)| plan[key]["certificate"] == signer.certificate_pem()) {
        return Ok(());
    }
    context.update_join_file(|plan| {
        for (key, signer) in &current {
            plan[key] = json!(Ca::from(signer));
        }
    })
}

fn status(context: &Context) -> anyhow::Result<Status> {
    let _alone = lock();
    let (record, [authority, _]) = (Record::read(&context.paths)?, authorities(&context.paths)?);
    let mut own = own_cas(&authority)?;
    if let Some(record) = &record {
        let [wanted, _] = record.wanted()?;
        own.extend(wanted.old.into_iter().chain([wanted.new]));
    }
    let mut foreign = authority.trusted()?;
    foreign.retain(|ca| !own.iter().any(|own| own.certificate().is_same_ca(ca)));
    Ok(Status {
        rotation: record.map(|Record { step, rotation, .. }| Progress {
            id: rotation.id,
            step,
            has_own_ca: rotation.has_own_ca,
        }),
        foreign_cas: foreign.into_iter().map(|ca| ca.name).collect(),
        problems: renewal::renew(&context.paths).problems,
    })
}

fn pending(context: &Context) -> anyhow::Result<Pending> {
    let record = Record::read(&context.paths)?.context("this host has begun no rotation")?;
    let ([sixfold, etcd], mut processes) = (record.wanted()?, listeners(&context.paths)?);
    let address = (context.address, HOST_PORT).into();
    processes.push(Listener { name: "the host service".to_owned(), address });
    let members = etcd_listeners(&context.paths, context.address)?;
    Pending::observe([(&processes, &sixfold), (&members, &etcd)])
}
