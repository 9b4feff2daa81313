//! The steps that every action goes through.

use admin::records::snapshots::{self, Status};
use registry::audit::acting_as;
use registry::scope::Level;
use serde_json::Value;

use crate::actions::{self, Action, access, overview};
use crate::errors::CONFLICT;
use crate::keys::{AccessKey, DENIED};
use crate::model::names::SNAPSHOT;
use crate::model::snapshot_names;
use crate::state::State;
use crate::trail::Trail;
use crate::{Api, Error, Params, Result};

/// An action whose record was changed by another request starts again, so many times.
const CONFLICTS_MAX: usize = 8;

/// Who makes a request.
#[derive(Clone, Copy)]
pub struct Caller<'a> {
    /// The key that it has authenticated with.
    pub key: &'a AccessKey,
    /// Its address, for the audit log.
    pub address: &'a str,
}

impl Api {
    /// Carries out the action that the parameters name. The result has AWS's field names.
    ///
    /// # Errors
    /// When it is refused or fails.
    pub fn call(&self, caller: Caller<'_>, params: &Params) -> Result<Value> {
        self.actions.inc();
        let action = actions::find(params)?;
        let Caller { key, address } = caller;
        let summary = actions::summary(params);
        let described = format!("{summary} by {}", key.actor());
        let mut trail = (!action.only_reads()).then(|| {
            Trail::new(&self.control, key, address, summary, access::recorded(action, params))
        });
        let outcome = self.refresh_snapshots(action, params).and_then(|()| {
            on_behalf_of(key, || {
                let attempts =
                    (0..CONFLICTS_MAX).map(|_| self.attempt(key, action, params, trail.as_mut()));
                let mut settled =
                    attempts.filter(|outcome| !outcome.as_ref().is_err_and(|e| e.code == CONFLICT));
                settled.next().unwrap_or_else(|| {
                    Err(Error::unavailable("the resource keeps changing; retry"))
                })
            })
        });
        let error = outcome.as_ref().err();
        if error.is_some_and(|error| error.status() >= 500) {
            self.failures.inc();
        }
        if let Some(denial) = error.filter(|error| error.code == DENIED) {
            tls::audit::refused(None, address, &described, &denial.message);
        } else if !action.only_reads() {
            self.wakeup.wake();
            tls::audit::changed(None, address, &described, error.map_or("OK", |error| error.code));
        }
        if let Some(trail) = trail {
            trail.end(error, &self.refusals);
        }
        outcome
    }

    /// Reads the state, and both authorizes and runs the action on that one reading (rule A12).
    fn attempt(
        &self,
        key: &AccessKey,
        action: &Action,
        params: &Params,
        mut trail: Option<&mut Trail<'_>>,
    ) -> Result<Value> {
        let state = State::load_for(self, key)?;
        let named = match state.is_limited() || trail.is_some() {
            true => {
                access::named(action, params, |kind, given| access::owners(&state, kind, given))?
            }
            false => Vec::new(),
        };
        if let Some(trail) = &mut trail {
            trail.file_under(access::first_owner(&named));
        }
        access::authorize(key, action, &named)?;
        action.check(params)?;
        match trail {
            Some(trail) => trail.begin().and_then(|()| action.run(&state, params)),
            None => action.run(&state.narrowed(), params),
        }
    }

    /// Makes the snapshots' records match the backup, if the action depends on them (rule A8).
    fn refresh_snapshots(&self, action: &Action, params: &Params) -> Result<()> {
        if action.concerns_snapshots(params)
            && action.check(params).is_ok()
            && !self.names_changing_snapshot(params)?
        {
            self.discovery.refresh();
        }
        Ok(())
    }

    /// Whether the request is about a snapshot that is being taken or deleted. Waiters poll those, and reading the
    /// backup would not change their records.
    fn names_changing_snapshot(&self, params: &Params) -> Result<bool> {
        let Some(given) = params.text("DBClusterSnapshotIdentifier") else { return Ok(false) };
        let name = SNAPSHOT.name_in(&self.config.region, given);
        let all = snapshots::all(&self.control)?;
        Ok(matches!(
            snapshot_names::matching(&all, &name)[..],
            [only] if matches!(only.value.status, Status::Creating | Status::Deleting)
        ))
    }

    /// What an instance has done in the last so many seconds. A key that may only read does not get the statements' text.
    #[doc(hidden)]
    pub fn insight(&self, key: &AccessKey, instance: &str, seconds: u64) -> Result<Value> {
        let state = State::load_for(self, key)?.narrowed();
        let (status, at) = state.instance(instance)?;
        let level = if key.has_level(Level::Operate) { Level::Operate } else { Level::Read };
        let (cluster, instance) = (&status.cluster, &status.cluster.instances[at]);
        actions::inside::instance_report(&self.control, cluster, instance, seconds, level)
    }

    /// Every resource, and the restorable periods and events of one cluster: this one if it exists, or else the first.
    ///
    /// # Errors
    /// When the control plane does not answer.
    pub fn overview(&self, cluster: &str) -> Result<Value> {
        self.discovery.refresh_in_background();
        overview::describe(&State::load(self)?, cluster)
    }

    /// The same as [`Api::overview`], with only what this key sees.
    #[doc(hidden)]
    pub fn overview_for(&self, key: &AccessKey, cluster: &str) -> Result<Value> {
        self.discovery.refresh_in_background();
        overview::describe(&State::load_for(self, key)?.narrowed(), cluster)
    }
}

/// Has the control plane record the work's changes as this key's, and `admin` refuse what a limited key may not set.
fn on_behalf_of<T>(key: &AccessKey, work: impl FnOnce() -> T) -> T {
    acting_as(&key.actor(), || {
        if key.scope.is_some() { admin::limited::as_limited(work) } else { work() }
    })
}
