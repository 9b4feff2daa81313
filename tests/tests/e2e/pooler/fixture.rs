//! A cluster with a small pooler, which trusts every local client.

use std::path::PathBuf;

use anyhow::{Result, ensure};
use postgres::{Client, NoTls};
use tests::cluster::endpoints::Endpoint;
use tests::cluster::open_to_everyone;
use tests::cluster::pgbouncer::PgBouncer;
use tests::cluster::systemd::eventually;
use tests::{Cluster, Options};

pub const CONNECTIONS: usize = 4;

pub struct Fixture {
    pub release: PgBouncer,
    pub cluster: Cluster,
    pub direct: Endpoint,
    pub pooled: Endpoint,
    pub pgdata: PathBuf,
}

/// Options for a PgBouncer whose freed memory is overwritten, so that using it does not go unnoticed.
fn with_poisoned_memory(release: PgBouncer, arguments: &[&str]) -> Result<Options> {
    let programs = tempfile::tempdir()?;
    let script = programs.path().join("pgbouncer");
    let tunables = "GLIBC_TUNABLES=glibc.malloc.perturb=165:glibc.malloc.tcache_count=0";
    std::fs::write(
        &script,
        format!("#!/bin/sh\n{tunables} exec '{}' \"$@\"\n", release.program().display()),
    )?;
    [programs.path(), &script].into_iter().try_for_each(open_to_everyone)?;
    let environment = vec![("SIXFOLD_PGBOUNCER".to_owned(), script.display().to_string())];
    Ok(Options { environment, programs: Some(programs.into()), ..Options::with(arguments) })
}

impl Fixture {
    /// The server has room for little more than the pooler.
    pub fn start(release: PgBouncer) -> Result<Option<Fixture>> {
        if !release.is_installed() {
            return Ok(None);
        }
        let sizes = ["--set=max_connections=14", "--set=superuser_reserved_connections=5"];
        let cluster = Cluster::up(with_poisoned_memory(release, &sizes)?)?;
        cluster
            .run(&format!("cluster modify main --pooler on --pooler-connections {CONNECTIONS}"))?;
        let direct = cluster.endpoint("main", "writer")?;
        let pooled = cluster.endpoint("main", "pooled-writer")?;
        let pgdata = direct.sql("show data_directory")?.into();
        Ok(Some(Fixture { release, cluster, direct, pooled, pgdata }))
    }

    /// A pooled session that has run a statement.
    pub fn session(&self, role: &str, database: &str) -> Result<Client> {
        let mut session = self.pooled.config().user(role).dbname(database).connect(NoTls)?;
        session.batch_execute("select")?;
        Ok(session)
    }

    pub fn wait_until(&self, condition: &str) -> Result<()> {
        eventually(|| {
            ensure!(
                self.direct.sql(&format!("select {condition}"))? == "t",
                "not yet: {condition}"
            );
            Ok(())
        })
    }

    /// Waits until the endpoint's warnings have this text under `field`, and checks that `cluster show` and `doctor` print it.
    pub fn wait_for_warning(&self, field: &str, text: &str) -> Result<()> {
        eventually(|| {
            let shown = self.cluster.shown_endpoint("main", "pooled-writer")?;
            ensure!(shown["pool_warnings"][field].to_string().contains(text), "{shown}");
            Ok(())
        })?;
        for command in [&["cluster", "show", "main"][..], &["doctor"]] {
            let output = self.cluster.try_sixfold(command)?;
            let said = String::from_utf8([output.stdout, output.stderr].concat())?;
            ensure!(said.contains(text), "{command:?} lacks `{text}`: {said}");
        }
        Ok(())
    }

    pub fn wait_for_no_warning(&self) -> Result<()> {
        eventually(|| {
            let shown = self.cluster.shown_endpoint("main", "pooled-writer")?;
            ensure!(shown["pool_warnings"].is_null(), "{shown}");
            Ok(())
        })
    }
}
