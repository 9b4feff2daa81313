//! A global database started by `sixfold dev up --regions`, with a network between its regions that can be cut.

use std::path::PathBuf;
use std::process::{Command, Output};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use postgres::Client;
use registry::{GlobalView, RegionState, RegionStatus};
use serde_json::Value;

use super::{Cluster, Options, connect_to, sixfold_binary};
use crate::faults::wan::{Wan, control_of, region_dir};

/// See the module's description. Regions are given by their index.
pub struct Regions {
    /// The first region, whose `dev up` runs them all.
    pub cluster: Cluster,
    /// The network between them.
    pub wan: std::sync::Arc<Wan>,
    /// Their names.
    pub names: Vec<&'static str>,
}

impl Regions {
    /// Starts these regions and waits until every one serves.
    ///
    /// # Errors
    /// As [`Cluster::up`].
    pub fn up(names: &[&'static str], options: Options) -> Result<Regions> {
        Regions::up_with(Wan::new(names)?, names, options)
    }

    /// The same for several global databases, which different nodes may serve. The network cannot be cut.
    ///
    /// # Errors
    /// As [`Cluster::up`].
    pub fn up_without_proxies(names: &[&'static str]) -> Result<Regions> {
        Regions::up_with(Wan::direct(names)?, names, Options::default())
    }

    fn up_with(wan: Wan, names: &[&'static str], mut options: Options) -> Result<Regions> {
        let wan = std::sync::Arc::new(wan);
        options.wan = Some(std::sync::Arc::clone(&wan));
        Ok(Regions { cluster: Cluster::up(options)?, wan, names: names.to_vec() })
    }

    /// A region's directory.
    #[must_use]
    pub fn dir(&self, region: usize) -> PathBuf {
        region_dir(&self.cluster.data_dir(), region, self.names[region])
    }

    /// The port of a region's global writer endpoint; its reader endpoint has the next.
    #[must_use]
    pub fn port(&self, region: usize) -> u16 {
        self.cluster.writer_port() + 100 * region as u16
    }

    /// A region's control plane.
    ///
    /// # Errors
    /// When it has no address.
    pub fn control(&self, region: usize) -> Result<registry::Client> {
        Ok(registry::Client::new(&control_of(&self.dir(region))?))
    }

    /// Runs `sixfold ARGUMENTS --dir DIR` on one region.
    ///
    /// # Errors
    /// When it cannot be run.
    pub fn try_sixfold(&self, region: usize, arguments: &[&str]) -> Result<Output> {
        Ok(Command::new(sixfold_binary())
            .args(arguments)
            .arg("--dir")
            .arg(self.dir(region))
            .output()?)
    }

    /// Runs `sixfold global ARGUMENTS --json`, which must succeed.
    ///
    /// # Errors
    /// With the command's own message.
    pub fn global(&self, arguments: &[&str]) -> Result<Value> {
        let printed = self.cluster.sixfold(&[&["global"], arguments, &["--json"]].concat())?;
        Ok(serde_json::from_str(&printed)?)
    }

    /// The global database as a region sees it.
    ///
    /// # Errors
    /// When it does not answer, or is no member.
    pub fn view(&self, region: usize) -> Result<GlobalView> {
        self.control(region)?.globals()?.pop().context("it is in no global database")
    }

    /// A region's own report.
    ///
    /// # Errors
    /// As [`Regions::view`].
    pub fn own(&self, region: usize) -> Result<RegionStatus> {
        self.view(region)?.status(self.names[region]).cloned().context("it is no member")
    }

    /// Waits until `look` finds something. Its errors count as not yet.
    ///
    /// # Errors
    /// When it does not for [`super::PATIENCE`], or longer outside `make test`.
    pub fn wait_for<T>(
        &self,
        what: &str,
        mut look: impl FnMut() -> Result<Option<T>>,
    ) -> Result<T> {
        let started = Instant::now();
        loop {
            let last = match look() {
                Ok(Some(found)) => return Ok(found),
                other => other.map(drop),
            };
            let status = || self.cluster.sixfold(&["global", "status"]).unwrap_or_default();
            ensure!(
                started.elapsed() < super::dev::patience(),
                "waited in vain until {what}: {last:?}\n{}",
                status()
            );
            std::thread::sleep(Duration::from_millis(100));
        }
    }

    /// Waits until a region's own report meets a condition.
    ///
    /// # Errors
    /// As [`Regions::wait_for`].
    pub fn wait_until(
        &self,
        region: usize,
        what: &str,
        condition: impl Fn(&RegionStatus) -> bool,
    ) -> Result<RegionStatus> {
        self.wait_for(what, || Ok(Some(self.own(region)?).filter(&condition)))
    }

    /// Waits until a region follows this term, has every commit from before this call, and has a replica.
    ///
    /// # Errors
    /// As [`Regions::wait_for`].
    pub fn wait_until_current(&self, region: usize, term: u64) -> Result<RegionStatus> {
        let begun = Instant::now();
        self.wait_for("the secondary is current", || {
            let waited = begun.elapsed().as_millis() as u64;
            Ok(Some(self.own(region)?).filter(|own| {
                let follows = own.state == RegionState::Secondary && own.term == term;
                follows
                    && own.connected
                    && own.replicas > 0
                    && own.rpo_ms.is_some_and(|ms| ms < waited)
            }))
        })
    }

    /// A connection to the primary's writer, through a region's global endpoint.
    ///
    /// # Errors
    /// As [`Regions::wait_for`].
    pub fn writer(&self, region: usize) -> Result<Client> {
        self.wait_for("the global endpoint leads to a writer", || {
            let mut client = connect_to(self.port(region))?;
            let is_replica: bool = client.query_one("select pg_is_in_recovery()", &[])?.get(0);
            Ok((!is_replica).then_some(client))
        })
    }

    /// A connection to a replica of this region. Its reader endpoint leads to the primary's writer while they all lag.
    ///
    /// # Errors
    /// As [`Regions::wait_for`].
    pub fn replica(&self, region: usize) -> Result<Client> {
        self.wait_for("the reader endpoint leads to a replica", || {
            let mut client = connect_to(self.port(region) + 1)?;
            let is_replica: bool = client.query_one("select pg_is_in_recovery()", &[])?.get(0);
            Ok(is_replica.then_some(client))
        })
    }

    /// Waits until a replica of this region answers a query with this text.
    ///
    /// # Errors
    /// As [`Regions::wait_for`].
    pub fn wait_for_replica(&self, region: usize, query: &str, expected: &str) -> Result<()> {
        self.wait_for(&format!("a replica answers `{query}` with `{expected}`"), || {
            let sql = format!("select ({query})::text where pg_is_in_recovery()");
            let found: Option<String> =
                connect_to(self.port(region) + 1)?.query_one(&sql, &[])?.get(0);
            ensure!(found.as_deref() == Some(expected), "it answers {found:?}");
            Ok(Some(()))
        })
    }
}
