//! How long the control plane's lock is held, with the real service and stand-ins that send heartbeats.

use anyhow::Result;
use control::Fleet;
use serde_json::json;

use crate::report::{Report, median};

const NODES: u32 = 300;
const VOLUMES: u32 = 1000;

type Work = fn(&mut Fleet) -> Result<()>;

const WORK: [(&str, Work); 5] = [
    ("Heartbeats of all nodes and writers", |fleet| fleet.heartbeats().map(drop)),
    ("Health, repair and balance", |fleet| {
        fleet.passes();
        Ok(())
    }),
    ("A change to one volume", |fleet| {
        fleet.change_small_volume(1).and_then(|()| fleet.heartbeats().map(drop))
    }),
    ("A node's loss", |fleet| fleet.lose_node().and_then(|_| fleet.heartbeats().map(drop))),
    ("The whole status, and a clone", |fleet| fleet.show_and_clone()),
];

pub(super) fn run(sizes: &[u32], rounds: u32, report: &mut Report) -> Result<String> {
    for groups in sizes {
        let mut locks = WORK.map(|_| Vec::new());
        for _ in 0..rounds {
            let dir = tempfile::tempdir()?;
            let mut fleet = Fleet::new(dir.path(), NODES, VOLUMES, *groups)?;
            while fleet.heartbeats()?.1 > 0 {}
            for ((_, work), locks) in WORK.iter().zip(&mut locks) {
                let (done, longest) = fleet.longest_lock(work);
                done?;
                locks.push(longest.as_secs_f64() * 1e3);
            }
        }
        let mut result = json!({"measure": "fleet control", "groups": groups});
        for ((name, _), locks) in WORK.iter().zip(locks) {
            result[*name] = median(locks).into();
        }
        report.add(result)?;
    }
    let title = "Longest lock, ms; groups of the largest volume";
    Ok(report.growth("fleet control", (title, "groups"), &WORK.map(|(name, _)| (name, name))))
}
