//! Keeps one PgBouncer admitting the clients that the server would, and none while that is in doubt.
//!
//! When the server's roles or rules change, the order is: hold the lookups, note who is connected, reload PgBouncer, end the
//! connections of revoked roles, and let the lookups go on.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use registry::pool_access::Access;
use registry::pooling::{Pooler, Warnings};
use tokio::sync::watch;

use super::accounts::Accounts;
use super::daemons::Reading;
use super::files::{self, Configuration, Tuning, Version};
use super::forwarding::restrict;
use super::lookup::Directory;
use super::process::{PgBouncer, Program};
use super::reload::Loaded;
use super::revocation::Revocations;
use super::source::Source;
use super::stuck::Look;

/// Every heartbeat of the router carries them.
const WARNINGS_MAX: usize = 10;

/// All that decides who may log in.
#[derive(Clone)]
pub(super) struct Inputs {
    pooler: Pooler,
    reading: Reading,
    local: Option<(u64, Arc<Access>)>,
    /// Of the writer to which writes are forwarded.
    writers: Option<Reading>,
}

impl Inputs {
    pub fn new(pooler: &Pooler, reading: &Reading, source: &Source) -> Inputs {
        Inputs {
            pooler: pooler.clone(),
            reading: reading.clone(),
            local: source.local.clone(),
            writers: source.forwarding_target.as_ref().and_then(|target| target.reading.clone()),
        }
    }

    fn version(&self) -> (&Pooler, u64, Option<u64>, Option<u64>) {
        let writers = self.writers.as_ref().map(|reading| reading.number);
        (&self.pooler, self.reading.number, self.local.as_ref().map(|(number, _)| *number), writers)
    }

    /// The server's rules, less the clients whose forwarded writes the writer would refuse.
    fn access(&self) -> anyhow::Result<Arc<Access>> {
        let own = &self.reading.access;
        match &self.writers {
            Some(writers) => restrict(own, &writers.access).map(Arc::new),
            None => Ok(Arc::clone(own)),
        }
    }
}

/// [`Inputs`] in the forms that PgBouncer and the lookups need.
struct Policy {
    inputs: Inputs,
    accounts: Arc<Accounts>,
    writers_accounts: Option<Arc<Accounts>>,
    configuration: Result<Configuration, String>,
    unsupported: Vec<String>,
}

impl Policy {
    fn new(version: Version, inputs: &Inputs) -> Policy {
        let access = &inputs.reading.access;
        let local = inputs.local.as_ref().map_or(access, |(_, local)| local);
        let mut unsupported = Vec::new();
        let configuration = inputs.access().and_then(|access| {
            Configuration::new(version, &inputs.pooler, &access, local, &mut unsupported)
        });
        let configuration = configuration.map_err(|error| format!("{error:#}"));
        let accounts = Arc::new(Accounts::new(access, &mut unsupported));
        let writers_accounts = inputs
            .writers
            .as_ref()
            .map(|reading| Arc::new(Accounts::new(&reading.access, &mut Vec::new())));
        unsupported.dedup();
        Policy { inputs: inputs.clone(), accounts, writers_accounts, configuration, unsupported }
    }

    /// The configuration, or why the server's is not known.
    fn wanted(&self) -> Result<&Configuration, &String> {
        self.inputs.reading.access.problem.as_ref().map_or(self.configuration.as_ref(), Err)
    }
}

pub(super) struct Logins {
    policy: Policy,
    loaded: Loaded,
    revocations: Revocations,
    /// A replica's rules from before writes were forwarded, until they have been compared with the writer's.
    before_forwarding: Option<Arc<Access>>,
}

impl Logins {
    /// Starts a PgBouncer that listens on `listen` and connects to `servers`.
    pub fn start(
        listen: SocketAddr,
        servers: SocketAddr,
        lookup_query: &str,
        inputs: &Inputs,
    ) -> anyhow::Result<(PgBouncer, Logins)> {
        let program = Program::find()?;
        let policy = Policy::new(program.version, inputs);
        let configuration = policy.configuration.clone().map_err(anyhow::Error::msg)?;
        let bouncer = PgBouncer::start(&program, listen, servers, lookup_query, &configuration)?;
        tracing::info!(address = %listen, pid = bouncer.pid(), "pooler started");
        let loaded = Loaded::at_start(&configuration, &inputs.reading.access.session_stamp);
        Ok((
            bouncer,
            Logins { policy, loaded, revocations: Revocations::default(), before_forwarding: None },
        ))
    }

    pub fn accounts(&self) -> Arc<Accounts> {
        Arc::clone(&self.policy.accounts)
    }

    /// Whether write forwarding has begun, and the writer might refuse some of the clients that are connected.
    pub fn has_unfit_clients(&self, inputs: &Inputs, source: &Source) -> bool {
        let (Some(own), Some(_)) = (&self.before_forwarding, &source.forwarding_target) else {
            return false;
        };
        match &inputs.writers {
            Some(writers) => !restrict(own, &writers.access).is_ok_and(|both| both == **own),
            None => source.failure.is_some(),
        }
    }

    /// Returns the pools, and the roles whose server connections the caller must end before it calls [`Logins::publish`].
    pub fn update(
        &mut self,
        bouncer: &mut PgBouncer,
        inputs: &Inputs,
        directory: &watch::Sender<Directory>,
    ) -> anyhow::Result<(Vec<Look>, BTreeSet<String>)> {
        let (before, writers_before) = (self.accounts(), self.policy.writers_accounts.clone());
        if inputs.version() != self.policy.inputs.version() {
            directory.send_modify(|directory| directory.current_at = None);
            let policy = Policy::new(bouncer.version(), inputs);
            let has_new_rules = policy.configuration != self.policy.configuration;
            self.revocations
                .suspect(|role| has_new_rules || before.role(role) != policy.accounts.role(role));
            self.policy = policy;
        }
        let pools = bouncer.pools()?;
        self.revocations.observe(&pools, &before);
        if let Ok(wanted) = self.policy.wanted() {
            self.loaded.reload(bouncer, wanted);
        }
        let mut revoked = self.revocations.reused(&self.policy.accounts);
        if !revoked.is_empty() {
            bouncer.disconnect_clients(&revoked)?;
            self.revocations.observe(&bouncer.pools()?, &before);
        }
        let roles = pools.iter().map(|pool| &pool.name.role);
        let at_writer = writers_before.as_ref().zip(self.policy.writers_accounts.as_ref());
        for (old, new) in at_writer.into_iter().chain([(&before, &self.policy.accounts)]) {
            revoked.extend(roles.clone().filter(|role| old.is_revoked_by(new, role)).cloned());
        }
        Ok((pools, revoked))
    }

    pub fn publish(
        &mut self,
        inputs: &Inputs,
        source: &Source,
        directory: &watch::Sender<Directory>,
    ) {
        if source.forwarding_target.is_none() && !source.is_from_writer {
            self.before_forwarding = Some(Arc::clone(&inputs.reading.access));
        } else if inputs.writers.is_some() {
            self.before_forwarding = None;
        }
        let is_loaded = self.policy.wanted().is_ok_and(|wanted| self.loaded.admits_as(wanted));
        directory.send_replace(Directory {
            accounts: self.accounts(),
            writers_accounts: self.policy.writers_accounts.clone(),
            current_at: source.current_at().filter(|_| is_loaded),
            barred: self.revocations.barred(&self.policy.accounts),
            reused: self.revocations.reused(&self.policy.accounts),
            tls_changed_at: self.loaded.tls_restricted_at,
            is_blocked: self.blocker(source).is_some(),
            wait: Duration::from_secs(files::login_seconds(&inputs.pooler).into()),
        });
    }

    /// Returns true if PgBouncer is being kept quiet for a later try, with a tuning that the caller must leave alone.
    pub fn reconnect_if_due(
        &mut self,
        bouncer: &mut PgBouncer,
        is_settled: bool,
        tuning: Tuning,
    ) -> anyhow::Result<bool> {
        if self.revocations.has_stale_pool {
            self.loaded.request_reconnect();
        }
        let stamp = &self.policy.inputs.reading.access.session_stamp;
        if !self.loaded.wants_quiet(stamp, is_settled) {
            return Ok(false);
        }
        let is_done = self.loaded.reconnect(bouncer, stamp, tuning)?;
        if is_done {
            self.revocations.note_reconnect();
        }
        Ok(!is_done)
    }

    pub fn warnings(&self, source: &Source) -> Warnings {
        let reused = self.revocations.reused(&self.policy.accounts).into_iter().map(|role| {
            format!("role {role:?} is rejected while clients of an earlier role with that name are connected; close them, or install PgBouncer 1.24")
        });
        let lasting = source.warning.iter().chain(&self.policy.unsupported).cloned();
        let unsupported = reused.chain(lasting).take(WARNINGS_MAX).collect();
        Warnings { logins_blocked: self.blocker(source).cloned(), unsupported }
    }

    fn blocker<'a>(&'a self, source: &'a Source) -> Option<&'a String> {
        let not_loaded = self.loaded.failure.as_ref().map(|(why, _)| why);
        source.failure.as_ref().or(self.policy.wanted().err()).or(not_loaded)
    }
}
