//! Brings a running PgBouncer up to date with the server's rules, its TLS settings and its sessions' defaults.
//!
//! Rules are loaded at once. The rest needs the server connections to be replaced, which ends every server login that is under
//! way. PgBouncer takes that for a failure, and refuses the pool's clients until a login succeeds. So it waits for a moment without
//! logins, and brings one about by opening no further connections for a short time.

use std::time::{Duration, Instant};

use super::files::{Configuration, Tls, Tuning};
use super::process::PgBouncer;

const RETRY_AFTER: Duration = Duration::from_secs(2);
/// How long PgBouncer is kept from opening connections, once in [`RETRY_AFTER`] at first. If logins wait for the budget meanwhile,
/// the connections are also closed one by one, so even a try that fails replaces nearly all of them.
const QUIET_FOR: Duration = Duration::from_millis(500);
const RETRY_RARELY_AFTER: Duration = Duration::from_secs(10);
/// After this long, the connections are replaced in spite of logins.
const FORCE_AFTER: Duration = Duration::from_secs(600);
/// The same while clients cannot log in until then.
const FORCE_URGENTLY_AFTER: Duration = Duration::from_secs(3);

/// What one PgBouncer has loaded.
pub(super) struct Loaded {
    /// `None` after a reload that has failed.
    files: Option<Configuration>,
    tls: Option<Tls>,
    session_stamp: String,
    pub tls_restricted_at: Option<Instant>,
    pub failure: Option<(String, Instant)>,
    /// Since when it has been looking for a moment to replace the connections.
    reconnecting_since: Option<Instant>,
}

fn restrictions(tls: Option<&Tls>) -> Option<&str> {
    tls.map(|tls| tls.restrictions.as_str())
}

impl Loaded {
    pub fn at_start(files: &Configuration, session_stamp: &str) -> Loaded {
        Loaded {
            files: Some(files.clone()),
            tls: files.tls.clone(),
            session_stamp: session_stamp.to_owned(),
            tls_restricted_at: None,
            failure: None,
            reconnecting_since: None,
        }
    }

    /// Whether PgBouncer admits just the clients that `wanted` does. A new certificate can follow later.
    pub fn admits_as(&self, wanted: &Configuration) -> bool {
        self.files.as_ref() == Some(wanted)
            && self.failure.is_none()
            && restrictions(self.tls.as_ref()) == restrictions(wanted.tls.as_ref())
    }

    /// Loads everything that leaves the server connections alone.
    pub fn reload(&mut self, bouncer: &mut PgBouncer, wanted: &Configuration) {
        let is_too_soon = self.failure.as_ref().is_some_and(|(_, at)| at.elapsed() < RETRY_AFTER);
        if self.files.as_ref() == Some(wanted) || is_too_soon {
            return;
        }
        if let Err(error) = bouncer.reload(wanted) {
            return self.fail(&error);
        }
        self.files = Some(wanted.clone());
        if self.tls == wanted.tls {
            self.failure = None;
        } else if self.failure.is_some() {
            self.load_tls(bouncer);
        }
    }

    pub fn request_reconnect(&mut self) {
        self.session_stamp.clear();
    }

    /// Whether PgBouncer is to be kept quiet now for [`Loaded::reconnect`]. That is put off unless the servers are `settled`.
    pub fn wants_quiet(&mut self, session_stamp: &str, is_settled: bool) -> bool {
        let is_due = self.has_new_tls() || self.session_stamp != session_stamp;
        let since = self.reconnecting_since.unwrap_or_else(Instant::now);
        self.reconnecting_since = (is_due && is_settled).then_some(since);
        let waited = since.elapsed();
        let period = if waited < RETRY_RARELY_AFTER { RETRY_AFTER } else { RETRY_RARELY_AFTER };
        self.reconnecting_since.is_some()
            && waited.as_millis() % period.as_millis() < QUIET_FOR.as_millis()
    }

    /// Replaces the server connections unless a login is under way, and returns whether it did. PgBouncer then also forgets what the
    /// servers have told it, so the next client of each pool needs a login on the server.
    pub fn reconnect(
        &mut self,
        bouncer: &mut PgBouncer,
        session_stamp: &str,
        tuning: Tuning,
    ) -> anyhow::Result<bool> {
        // From 1.24 on, zero means no limit.
        bouncer.tune(Tuning { pool_size: u32::from(bouncer.version() >= (1, 24)), ..tuning })?;
        let is_urgent = self.files.as_ref().is_some_and(|files| !self.admits_as(files));
        let limit = if is_urgent { FORCE_URGENTLY_AFTER } else { FORCE_AFTER };
        let can_wait = self.reconnecting_since.is_some_and(|since| since.elapsed() < limit);
        if can_wait && bouncer.pools()?.iter().any(|pool| pool.logins > 0) {
            return Ok(false);
        }
        // Only one command may replace the connections: logins begin at once after it, and a second would end them.
        if !(self.has_new_tls() && self.load_tls(bouncer)) {
            bouncer.reconnect()?;
        }
        session_stamp.clone_into(&mut self.session_stamp);
        self.reconnecting_since = None;
        Ok(true)
    }

    fn has_new_tls(&self) -> bool {
        self.files.as_ref().is_some_and(|files| files.tls != self.tls)
    }

    fn load_tls(&mut self, bouncer: &mut PgBouncer) -> bool {
        if let Err(error) = bouncer.load_tls() {
            self.fail(&error);
            return false;
        }
        let new = self.files.as_ref().and_then(|files| files.tls.clone());
        if self.tls.is_some() && restrictions(self.tls.as_ref()) != restrictions(new.as_ref()) {
            self.tls_restricted_at = Some(Instant::now());
        }
        (self.tls, self.failure) = (new, None);
        true
    }

    fn fail(&mut self, error: &anyhow::Error) {
        self.files = None;
        self.failure = Some((format!("{error:#}"), Instant::now()));
    }
}
