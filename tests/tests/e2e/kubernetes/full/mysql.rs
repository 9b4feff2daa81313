//! Stock MySQL, which the user adds to the image of a running installation.

use std::net::SocketAddr;

use anyhow::{Result, ensure};
use tests::cluster::kubernetes::Nodes;
use tests::workloads::mysql_client::{MysqlClient, MysqlLedger};

use super::SIXFOLD;

const SERIES: [&str; 2] = ["8.4", "9.7"];
const TAG: &str = concat!(env!("CARGO_PKG_VERSION"), "-mysql");

#[test]
#[ignore = "needs root and builds the image; run `make test-kubernetes`"]
fn a_cluster_waits_for_an_image_with_its_server_and_outlives_its_writers_pod() -> Result<()> {
    let nodes = &super::start(&[])?;
    nodes.load_with_mysql(TAG, &SERIES)?;
    nodes.inside(|| {
        nodes.step("the chart", || nodes.install("").and_then(|()| super::installed(nodes)))?;
        nodes.step("an image without MySQL", || {
            apply(nodes, SERIES[0])?;
            nodes.shows("shop", "spec.version: the image lacks MySQL 8.4")?;
            nodes.until("kubectl get pods -o name", "")
        })?;
        nodes.step("the command line", || {
            let create = "cluster create other --engine mysql --engine-version 8.4";
            super::refused(nodes.sh(&format!("{SIXFOLD} {create}")), "MariaDB 11.8")
        })?;
        nodes.step("the new image", || {
            nodes.install(&format!("--set image.tag={TAG}"))?;
            super::installed(nodes)?;
            // The cluster has waited, and has not tried the earlier image while storage got the new one.
            let events = nodes.sh("kubectl get events -o 'jsonpath={.items[*].message}'")?;
            let earlier = concat!("localhost/sixfold:", env!("CARGO_PKG_VERSION"), "\"");
            ensure!(!events.contains(earlier), "{events}");
            Ok(())
        })?;
        nodes.step("too little memory", || {
            let spec = "engine: mysql, version: 8.4, resources: {limits: {memory: 1Gi}}";
            nodes.apply("Cluster", "small", spec)?;
            nodes.shows("small", "cannot fit the memory limit")?;
            nodes.sh("kubectl delete sfc/small").map(drop)
        })?;
        SERIES.iter().try_for_each(|series| nodes.step(series, || check_series(nodes, series)))
    })
}

fn apply(nodes: &Nodes, series: &str) -> Result<()> {
    let spec = format!(
        "engine: mysql, version: {series}, instances: 2, resources: {{limits: {{memory: 2Gi}}}}, deletionPolicy: Delete"
    );
    nodes.apply("Cluster", "shop", &spec).map(drop)
}

fn client(nodes: &Nodes, service: &str) -> Result<MysqlClient> {
    let host = nodes.get(&format!("service/{service}"), ".spec.clusterIP")?.parse()?;
    let address = SocketAddr::new(host, nodes.secret("shop-app", "port")?.parse()?);
    MysqlClient::new(vec![address], &nodes.secret("shop-app", "password")?)
}

fn check_series(nodes: &Nodes, series: &str) -> Result<()> {
    apply(nodes, series)?;
    nodes.reconciled("shop")?;
    ensure!(nodes.get("sfc/shop", ".status.engine")? == format!("MySQL {series}"));
    let (writer, reader) = (client(nodes, "shop-rw")?, client(nodes, "shop-ro")?);
    let version = writer.query("SELECT VERSION()")?;
    ensure!(version.starts_with(series), "the server is {version}");

    let ledger = MysqlLedger::start(&writer)?;
    ledger.wait_for_progress()?;
    nodes.delete_writer("shop")?;
    ledger.wait_for_progress()?;
    ledger.verify(&writer, &reader)?;

    apply(nodes, if series == "8.4" { "9.7" } else { "11.8" })?;
    nodes.shows("shop", "MySQL cannot be upgraded")?;
    nodes.sh("kubectl delete sfc/shop --cascade=foreground --timeout 3m").map(drop)
}
