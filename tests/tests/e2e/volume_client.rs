//! The `volume` crate's example against real nodes, with no database server on its volume.

use std::process::Command;

use anyhow::{Result, ensure};
use tests::cluster::sixfold_binary;
use tests::{Cluster, Options};

#[test]
fn the_example_reads_back_what_it_and_its_earlier_run_committed() -> Result<()> {
    let cluster = Cluster::up(Options::default())?;
    let example = sixfold_binary().with_file_name("examples").join("put_and_get");
    for run in 1..=2 {
        let output = Command::new(&example).arg(cluster.control_address()?).output()?;
        ensure!(output.status.success(), "{output:?}");
        let printed = String::from_utf8(output.stdout)?;
        let read_back = format!("page: {run}\nlog: set counter to {run}\n");
        assert!(printed.ends_with(&read_back), "{printed}");
        cluster.kill(["a1", "b2"][run - 1], "KILL")?;
    }
    Ok(())
}
