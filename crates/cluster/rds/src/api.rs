//! The steps that every action goes through.

use admin::records::snapshots::{self, Status};
use serde_json::Value;

use crate::actions::{self, overview};
use crate::errors::CONFLICT;
use crate::keys::AccessKey;
use crate::model::names::SNAPSHOT;
use crate::model::snapshot_names;
use crate::state::State;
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
            self.wakeup.wake();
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
            snapshot_names::matching(&all, &name)[..],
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
