//! The clusters under test, each with its ways in and the address that those are compared with.

use std::net::SocketAddr;
use std::path::Path;
use std::process::Command;

use anyhow::{Context as _, Result, ensure};
use serde_json::Value;
use tests::cluster::endpoints::Endpoint;
use tests::cluster::regions::Regions;
use tests::cluster::sixfold_binary;
use tests::cluster::systemd::eventually;
use tests::{Cluster, Options, PgBouncer};

use super::client::{Login, Outcome, Statement};
use super::servers::{Servers, data_directories};

/// No login is to fail because the pools have filled the server.
const MANY_CONNECTIONS: &str = "--set=max_connections=300";
const ONE_REPLICA: &str = "--replicas=1";

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    Direct,
    Pooled,
    /// The client logs in at a replica, and writes.
    ForwardedWrite,
    /// The same through the pooler.
    PooledWrite,
}

/// A way in.
pub struct Way {
    pub name: String,
    pub address: SocketAddr,
    pub kind: Kind,
    /// Its statements run on the replica.
    pub leads_to_replica: bool,
}

pub struct Site {
    pub servers: Servers,
    /// It leads to the writer, and decides who must be admitted.
    pub reference: SocketAddr,
    pub ways: Vec<Way>,
    /// The replica sometimes gets rules of its own.
    pub rules_diverge: bool,
    pub cluster: Cluster,
}

impl Way {
    pub fn attempt(&self, login: &Login) -> Outcome {
        let writes = matches!(self.kind, Kind::ForwardedWrite | Kind::PooledWrite);
        login.attempt(self.address, if writes { Statement::Write } else { Statement::Read })
    }
}

/// Runs a command, whose arguments have no spaces, on the development cluster or region in `dir`.
fn run(dir: &Path, words: &str) -> Result<Value> {
    let output = Command::new(sixfold_binary())
        .args(words.split(' '))
        .args(["--json", "--dir"])
        .arg(dir)
        .output()?;
    ensure!(output.status.success(), "{words}: {}", String::from_utf8_lossy(&output.stderr));
    Ok(serde_json::from_slice(&output.stdout)?)
}

/// These endpoints of a cluster, once each leads where its name says.
fn endpoints(dir: &Path, cluster: &str, names: &[&str]) -> Result<Vec<Way>> {
    let find = |name: &str| {
        let shown = run(dir, &format!("cluster show {cluster}"))?;
        let mut all = shown["endpoints"].as_array().into_iter().flatten();
        let found = all.find(|endpoint| endpoint["name"] == name);
        let address = found.and_then(|endpoint| endpoint["addresses"][0].as_str());
        let address = address.with_context(|| format!("no endpoint {name} in {shown}"))?.parse()?;
        let leads_to_replica = Endpoint(address).sql("select pg_is_in_recovery()")? == "t";
        ensure!(leads_to_replica == name.ends_with("reader"), "{name} leads to the other server");
        let kind = if name.starts_with("pooled") { Kind::Pooled } else { Kind::Direct };
        Ok(Way { name: name.to_owned(), address, kind, leads_to_replica })
    };
    names.iter().map(|name| eventually(|| find(name))).collect()
}

impl Site {
    /// Compares endpoints of the cluster `main` with its writer endpoint.
    fn of_main(cluster: Cluster, names: &[&str]) -> Result<Site> {
        let ways = endpoints(&cluster.data_dir(), "main", names)?;
        let servers = Servers::prepare(&data_directories(&cluster.data_dir())?)?;
        let reference = cluster.endpoint("main", "writer")?.0;
        Ok(Site { servers, reference, ways, rules_diverge: false, cluster })
    }

    pub fn pooled(pgbouncer: PgBouncer) -> Result<Site> {
        let cluster = Cluster::up(pgbouncer.options(&[ONE_REPLICA, MANY_CONNECTIONS]))?;
        cluster.run("cluster modify main --pooler on")?;
        Site::of_main(cluster, &["pooled-writer", "pooled-reader"])
    }

    /// Compares a router that hands sockets over, or else forwards bytes, with the writer's own port.
    pub fn routed(hands_off: bool) -> Result<Site> {
        let mut options = Options::with(&[ONE_REPLICA]);
        options.environment.push(("SIXFOLD_NO_HANDOFF".to_owned(), (!hands_off).to_string()));
        let cluster = Cluster::up(options)?;
        cluster.run("cluster set-endpoint main custom-reader --replicas-only")?;
        let mut site = Site::of_main(cluster, &["writer", "reader", "custom-reader"])?;
        let handoffs =
            tests::metrics::metric(&site.cluster, "router", "sixfold_router_handoffs_total")?;
        ensure!((handoffs > 0.0) == hands_off, "the router has made {handoffs} handoffs");
        site.reference = site.servers.all[0].address;
        Ok(site)
    }

    pub fn forwarding() -> Result<Site> {
        let cluster = Cluster::up(Options::with(&[ONE_REPLICA, "--write-forwarding"]))?;
        // The reader endpoint could lead a write straight to the writer.
        cluster.run("cluster set-endpoint main forwarding-reader --replicas-only")?;
        let mut site = Site::of_main(cluster, &["forwarding-reader"])?;
        let address = site.ways[0].address;
        site.ways.push(Way {
            name: "forwarded write".to_owned(),
            address,
            kind: Kind::ForwardedWrite,
            leads_to_replica: false,
        });
        site.rules_diverge = true;
        Ok(site)
    }

    /// Compares writes through a secondary region's `pooled-reader` with the primary's writer endpoint.
    pub fn pooled_forwarding(pgbouncer: PgBouncer) -> Result<Site> {
        let mut site = Site::of_west(
            pgbouncer,
            &[MANY_CONNECTIONS, "--write-forwarding"],
            &["pooled-reader"],
        )?;
        (site.ways[0].kind, site.ways[0].leads_to_replica) = (Kind::PooledWrite, false);
        Ok(site)
    }

    /// Compares green's endpoints with its writer's own port. Blue keeps rules that trust the router's address.
    pub fn green(pgbouncer: PgBouncer) -> Result<Site> {
        let cluster = Cluster::up(pgbouncer.options(&[
            ONE_REPLICA,
            MANY_CONNECTIONS,
            "--set=wal_level=logical",
        ]))?;
        let dir = cluster.data_dir();
        cluster.run("cluster modify main --pooler on")?;
        endpoints(&dir, "main", &["reader"])?;
        let blue = data_directories(&dir)?;
        cluster.run("blue-green create main")?;
        let ways =
            endpoints(&dir, "main-green", &["writer", "reader", "pooled-writer", "pooled-reader"])?;
        let mut green = data_directories(&dir)?;
        green.retain(|pgdata| !blue.contains(pgdata));
        let servers = Servers::prepare(&green)?;
        Ok(Site { reference: servers.all[0].address, servers, ways, rules_diverge: false, cluster })
    }

    /// Compares a secondary region's endpoints with the primary's writer endpoint.
    pub fn secondary_region(pgbouncer: PgBouncer) -> Result<Site> {
        Site::of_west(
            pgbouncer,
            &[MANY_CONNECTIONS],
            &["writer", "reader", "pooled-writer", "pooled-reader"],
        )
    }

    fn of_west(pgbouncer: PgBouncer, arguments: &[&str], names: &[&str]) -> Result<Site> {
        let regions = Regions::up(&["east", "west"], pgbouncer.options(arguments))?;
        let [east, west] = [0, 1].map(|region| regions.dir(region));
        run(&west, "cluster modify main --pooler on")?;
        let ways = endpoints(&west, "main", names)?;
        let servers =
            Servers::prepare(&[data_directories(&east)?, data_directories(&west)?].concat())?;
        let reference = regions.cluster.endpoint("main", "writer")?.0;
        Ok(Site { servers, reference, ways, rules_diverge: true, cluster: regions.cluster })
    }
}
