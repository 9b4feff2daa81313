//! Times a new cluster and the deletion of a writer's pod: `kubernetes BINARIES [ROUNDS]`. `make bench-kubernetes` runs it.

use std::time::Instant;

use anyhow::{Context as _, Result};
use tests::Ledger;
use tests::cluster::kubernetes::Nodes;
use tests::cluster::{PATIENCE, spread};

fn main() -> Result<()> {
    let binaries = std::env::args().nth(1).context("usage: kubernetes BINARIES [ROUNDS]")?;
    let rounds: i32 = std::env::args().nth(2).map_or(Ok(5), |text| text.parse())?;
    let nodes = Nodes::start(binaries.as_ref())?;
    nodes.install("")?;
    nodes.sh("kubectl -n sixfold wait pods --all --for condition=Ready --timeout 3m")?;
    nodes.inside(|| {
        let (mut starts, mut pauses) = (Vec::new(), Vec::new());
        for round in 1..=rounds {
            let (name, begun) = (&format!("shop{round}"), Instant::now());
            nodes.apply("Cluster", name, "instances: 3, deletionPolicy: Delete")?;
            nodes.sh(&format!("kubectl wait sfc/{name} --for condition=Ready --timeout 3m"))?;
            Ledger::create(&mut nodes.connect(name)?)?;
            let start = begun.elapsed();

            nodes.reconciled(name)?;
            let ledger = Ledger::connecting(&nodes.login(name)?, 0, 2);
            ledger.wait_for_progress(1000, PATIENCE)?;
            let (pause, ()) = ledger.longest_pause(|| nodes.delete_writer(name))?;
            ledger.stop().verify(&mut nodes.connect(name)?)?;
            nodes.sh(&format!("kubectl delete sfc/{name} --cascade=foreground"))?;
            eprintln!("round {round}: first query after {start:.2?}, writes paused {pause:.2?}");
            starts.push(start);
            pauses.push(pause);
        }
        println!("from kubectl apply to the first query: {}", spread(starts)?);
        println!("pause of writes when the writer's pod is deleted: {}", spread(pauses)?);
        Ok(())
    })
}
