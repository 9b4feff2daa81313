//! One cluster for the tests that compare a forwarding replica's own port with the writer's.

use anyhow::{Context as _, Result};
use postgres::Client;
use tests::cluster::shared::{Shared, Taken};
use tests::cluster::{connect_to, port_of};
use tests::hard::value;
use tests::{Cluster, Options};

use super::eventually;
use super::raw::Raw;

static CLUSTER: Shared = Shared::new(|| Ok(options()));

pub fn options() -> Options {
    Options::with(&["--replicas=1", "--write-forwarding", "--set=max_prepared_transactions=10"])
}

/// The replica's own port, once it is ready. The reader endpoint would fall back to the writer and hide faults.
pub fn replica_port(cluster: &Cluster) -> Result<u16> {
    eventually("the replica is ready", || {
        let status = cluster.status()?;
        let mut instances = status["instances"].as_array().into_iter().flatten();
        let replica = instances.find(|one| one["role"] == "replica" && one["state"] == "ready");
        port_of(replica.and_then(|replica| replica["endpoint"].as_str()).context("no replica")?)
    })
}

/// A call of `run` or `try` of `schema.sql` that executes this statement.
pub fn hidden(function: &str, statement: &str) -> String {
    format!("select {function}($hidden${}$hidden$)", statement.chars().rev().collect::<String>())
}

pub struct Pair {
    pub writer: u16,
    pub replica: u16,
    /// A superuser's session on the writer.
    pub admin: Client,
    waiter: Client,
    _cluster: Taken,
}

impl Pair {
    /// The database `postgres` has a fresh `schema.sql`.
    pub fn take() -> Result<Pair> {
        let cluster = CLUSTER.take()?;
        let (writer, replica) = (cluster.port(), replica_port(&cluster)?);
        let (mut admin, mut waiter) = (connect_to(writer)?, connect_to(replica)?);
        waiter.batch_execute("set sixfold.route = replica")?;
        admin.batch_execute(
            "do $$ begin create role app login; create role low; grant low to app;
             exception when duplicate_object then null; end $$; alter role app reset all",
        )?;
        admin.batch_execute(include_str!("schema.sql"))?;
        let mut pair = Pair { writer, replica, admin, waiter, _cluster: cluster };
        pair.catch_up().map(|()| pair)
    }

    pub fn catch_up(&mut self) -> Result<()> {
        let position: String = value(&mut self.admin, "select sixfold_current_lsn()::text")?;
        Ok(self.waiter.batch_execute(&format!("set sixfold.wait_for_lsn = '{position}'"))?)
    }

    /// A session at the replica.
    pub fn session(&self, user: &str) -> Result<Raw> {
        let name = ("application_name", "forwarded");
        Raw::connect(self.replica, &[("user", user), ("database", "postgres"), name])
    }

    /// Ends the connections that the replica's sessions have to the writer, as a failover would.
    pub fn disconnect(&mut self) -> Result<()> {
        self.admin.batch_execute(
            "select pg_terminate_backend(pid, 60000) from pg_stat_activity where application_name = 'forwarded'",
        )?;
        Ok(())
    }
}
