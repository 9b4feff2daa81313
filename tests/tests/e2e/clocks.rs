//! Wall clocks that differ by hours and jump: nothing rests on them.

use anyhow::{Context, Result, ensure};
use tests::cluster::PATIENCE;
use tests::deployment::{CONTROLS, NODES};
use tests::{Clocks, Deployment, Instance, Ledger, ledger};

const HOUR: i64 = 3_600;

#[test]
fn clocks_that_differ_by_hours_and_jump_change_nothing() -> Result<()> {
    if !tests::installed::program("etcd") {
        return Ok(());
    }
    let Some(clocks) = Clocks::new()? else { return Ok(()) };
    let everybody = || CONTROLS.into_iter().chain(NODES).chain(["writer", "replica"]);
    for (at, name) in everybody().enumerate() {
        clocks.set(name, (at as i64 - 5) * HOUR)?;
    }
    let cluster = Deployment::start_by(Some(clocks))?;
    let start = |name| {
        let clock = cluster.environment(name)?;
        let started = Instance::with_control(&cluster.control(), name, "main", clock);
        started.with_context(|| cluster.logs())
    };
    let mut writer = start("writer")?;
    Ledger::create(&mut writer.connect()?)?;
    let replica = start("replica")?;
    let ready = |status: &serde_json::Value| {
        let all = status["instances"].as_array();
        all.is_some_and(|all| all.iter().filter(|one| one["state"] == "ready").count() == 2)
    };
    let before = cluster.wait_until("both are ready", ready)?["volume"]["epoch"].clone();
    let ports = [writer.port(), replica.port()];
    let ledger = Ledger::follow(&ports, 0, 4).paced();
    for hours in [1, -1, 24 * 365] {
        for (at, name) in everybody().enumerate() {
            cluster.set_clock(name, if at % 2 == 0 { hours * HOUR } else { -hours * HOUR })?;
        }
        // They notice within a second; whatever has a limit of seconds has time to run out.
        std::thread::sleep(std::time::Duration::from_secs(4));
        ledger.wait_for_progress(50, PATIENCE)?;
    }
    let status = cluster.wait_until("both are ready still", ready)?;
    ensure!(status["volume"]["epoch"] == before, "the writer was taken for lost: {status:#}");
    ensure!(ledger.errors() == 0, "{} errors", ledger.errors());
    writer.kill();
    ledger.wait_for_progress(50, PATIENCE).with_context(|| cluster.logs())?;
    ledger.stop().verify(&mut ledger::connect(&ports)?)?;
    Ok(())
}
