//! How soon replicas are current after a statement that is slow to replay.

use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result};

use super::clients::{Ports, catch_up, login};
use super::stock;
use super::systems::Ours;
use super::{Arguments, ROUNDS, median};

/// What is slow to replay: a name, its preparation and the statement.
const SLOW: [[&str; 3]; 2] = [
    [
        "deleting 1,500 of 100,000 rows without a primary key",
        "CREATE OR REPLACE TABLE slow (id INT, v CHAR(32)) SELECT seq AS id, MD5(seq) AS v FROM seq_1_to_100000",
        "DELETE FROM slow WHERE id > 98500",
    ],
    [
        "rebuilding a million rows",
        "CREATE OR REPLACE TABLE slow (id INT PRIMARY KEY, v CHAR(32), KEY (v)) SELECT seq AS id, MD5(seq) AS v FROM seq_1_to_1000000",
        "ALTER TABLE slow MODIFY id BIGINT",
    ],
];

/// Seconds from a statement's end until new connections to each replica's own port see it; a reader endpoint would turn to
/// the writer. Meanwhile one client keeps reading through that endpoint, and another connects for each read; no read may fail.
fn time_to_current(
    ports: Ports,
    replicas: &[u16],
    [_, prepare, statement]: [&str; 3],
) -> Result<f64> {
    let mut writer = login(ports.0)?;
    writer.query(&format!("USE sbtest; {prepare}"))?;
    let all_caught_up =
        || replicas.iter().try_for_each(|replica| catch_up(Ports(ports.0, *replica)));
    all_caught_up()?;
    std::thread::sleep(Duration::from_secs(2));
    let stop = &AtomicBool::new(false);
    let read = |reconnects: bool| -> Result<()> {
        let mut session = login(ports.1)?;
        while !stop.load(Relaxed) {
            session.query("SELECT c FROM sbtest.sbtest1 WHERE id = 1")?;
            std::thread::sleep(Duration::from_millis(10));
            session = if reconnects { login(ports.1)? } else { session };
        }
        Ok(())
    };
    std::thread::scope(|scope| {
        let readers = [false, true].map(|reconnects| scope.spawn(move || read(reconnects)));
        let ended = writer.query(statement).map(|_| Instant::now()).map_err(Into::into);
        let seconds =
            ended.and_then(|ended| all_caught_up().map(|()| ended.elapsed().as_secs_f64()));
        std::thread::sleep(Duration::from_secs(2));
        stop.store(true, Relaxed);
        readers
            .into_iter()
            .try_for_each(|reader| reader.join().expect("no panic"))
            .context("a read failed")
            .and(seconds)
    })
}

/// Returns the lines of a table.
pub fn run(arguments: &Arguments, dir: &Path) -> Result<Vec<String>> {
    let (unsynced, _servers) = stock::start(dir, arguments, 10_000)?;
    let unsynced = unsynced.ports;
    let ours = Ours::up(dir.join("cluster"), arguments, 2, &[])?;
    [ours.ports, unsynced].into_iter().try_for_each(|ports| arguments.sysbench().prepare(ports))?;
    let mut lines = vec![format!("| | Sixfold | {} |\n|---|---|---|", arguments.server_name())];
    let replicas = ours.replica_ports()?;
    for slow @ [name, ..] in SLOW {
        eprintln!("{name} ...");
        let own = median(
            (0..ROUNDS)
                .map(|_| time_to_current(ours.ports, &replicas, slow))
                .collect::<Result<Vec<_>>>()?,
        );
        let stock = time_to_current(unsynced, &[unsynced.1], slow)?;
        lines.push(format!("| Replicas are current after {name}, s | {own:.1} | {stock:.1} |"));
    }
    Ok(lines)
}
